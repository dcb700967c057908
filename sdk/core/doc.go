// Package core is the state machine of an SDK session. It implements docs/reference/client-protocol.md, whose rules
// H1 to H19 it cites, over session streams. It knows tags, but neither shards nor migrations.
//
// It is exported only for the simulator (ops/test/sim) and has no compatibility guarantee.
//
// The package uses no clock, goroutine or I/O, and its randomness is injected. The caller (package sdk or the
// simulator) passes the current time to each method and performs the actions appended to an [Output].
// The application is the code that acquires locks through that caller. A grant is "delivered" once it has been
// reported to the application.
//
// # Structure
//
//   - failover.go, renewal.go: the gateway of each request, and the times of renewals and their hedges.
//   - stream.go: the streams to the gateways.
//   - call.go, window.go: the repetition of a call until it has a result, and the limits of calls in flight.
//   - acquire.go, hold.go, fast.go: the calls that the application causes, and the life of a hold.
//   - lease.go, keepalive.go: the acquires by tag, and the requests that renew them.
//   - suspension.go: the holds that outlive their deadline.
//   - timing.go: the other intervals, with their reasons.
//
// # Invariants
//
//   - K1: A lease counts from a time before its request was handed to the stream.
//   - K2: Expired timers fire before any input is handled. After a process pause, holds are reported lost
//     or suspended before buffered replies are read.
//   - K3: A loss is final. If the server may still have the hold, it is released after its lock-delay. Neither
//     Release nor Close frees its lock sooner.
//   - K4: An acquire that may hold or wait without the application's knowledge is cancelled until that is acknowledged.
//   - K5: A seq is never reused.
//   - K6: A hold's lease is extended only by a response about that hold, or by a renewal of its tag.
//   - K7: No renewal waits for a call: renewals share no window with calls, and a late one goes to other streams.
//   - K8: No output depends on map iteration order.
//   - K9: A suspended hold resumes only by a renewal of its tag that was sent after its deadline. It is never named,
//     because that would also find a hold that a recovery has revived.
package core
