// Package connlimit keeps one caller from using up a listener's connections, the memory in which their requests and
// responses are buffered, or the process's CPU time. Limits in request handlers cannot protect those resources, because
// a client can open connections and send nothing, send requests and never read the responses, or send data that never
// reaches a handler, such as pings.
//
// A new connection is unidentified, and is charged to its source address. Once the server knows the caller, the server
// names the connection's account with [Identify]. Package share determines how many connections and bytes an account
// may use; an account that is alone on the listener may use four fifths of each limit. When an account exceeds its
// share, the [Limiter] closes a connection of whichever account uses the most. Closing is the only remedy, because
// neither gRPC nor net/http can drop a queued response.
//
// CPU time is divided among the same accounts by a [Gate], which delays reads and closes nothing. [Verify] separately
// divides the CPU time for verifying signatures, because a verification costs far more than reading the signature's
// bytes.
//
// # Invariants
//
//   - Unidentified connections never cause an identified connection to be closed, so a caller without credentials
//     cannot displace other callers. Unidentified connections have a separate budget of bytes, and can use only the
//     part of the connection limit that identified connections leave free.
//   - A connection that buffers at most freeBytes is never closed for its buffers, and counting those bytes takes no
//     shared lock.
//   - A request does not outlast the charge for its connection. Closing a connection ends the contexts of its
//     requests, and their waits at the Gate.
//   - Whatever a peer makes the server buffer is charged before the server reads more, and stays charged until it has
//     been consumed or written. Charges are estimates, so the heap can be a small multiple of the charged bytes.
package connlimit
