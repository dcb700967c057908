// Package connlimit divides the connections of a listener, and the memory that their requests and responses occupy,
// among its callers.
//
// A connection is charged to its source address until [Identify] names its account. Both resources follow the rule of
// package share. When an account exceeds its share, a connection of the largest account is closed, which is that
// account or a greedier one. Closing is the only remedy, because neither gRPC nor net/http can drop a queued response.
//
// Invariants:
//
//   - Unidentified connections have a byte budget of their own, and only the slots that identified ones leave free.
//     They never cause an identified connection to be closed.
//   - A connection that buffers at most freeBytes is never closed for memory, and takes no shared lock.
//   - Every byte that a peer can make the server keep is charged before the next is read, and until it has been
//     consumed or written. Charges are estimates; the heap can be a small multiple of them.
package connlimit
