// Package core is the state machine of an SDK session. It schedules renewals, computes lease deadlines,
// detects lost holds, resends operations after a reconnect and fails over between gateways.
//
// It is exported only for the simulator (ops/test/sim) and has no compatibility guarantee.
//
// The package uses no clock, goroutine or I/O, and its randomness is injected. The caller (package sdk or the
// simulator) passes the current time to each method and performs the actions appended to an [Output].
// The application is the code that acquires locks through that caller. A grant is "delivered" once it has been
// reported to the application.
//
// # Lease deadlines
//
// A hold's lease ends at the later of two times:
//
//   - the acquire's first send time plus the lease time that remained when the leader proposed the grant;
//   - the send time of the newest renewal that the hold's shard acknowledged, plus one TTL.
//
// The deadline that the application sees is earlier by a margin: Config.DriftPPM of the TTL for clock drift, plus the
// larger of 20 ms and 0.5% of the TTL for scheduling delay. docs/internals/stream-leases.md describes which
// registrations a renewal lists.
//
// # Latency
//
// The stream timeout, dial timeout and renewal interval adapt to the measured ack latency and gateway RTT.
// Holds survive, without a failover, the loss of every second renewal or a link stall of most of a second. An
// unresponsive stream is replaced only after the new gateway has responded, since both streams may share a
// stalled link.
//
// # Migration
//
// Locks migrate between shards with their holds and waits, and the session learns of it from inventories. A
// hold belongs to the last registration whose inventory listed its seq and token. It keeps its lease, and all
// renewal acks of the new registration extend it, even acks of renewals sent before it arrived. A hold that
// is missing from an inventory with moved_to_shards is detached: no renewal extends its lease, and the
// session polls inventories until one lists it or the lease ends. While both shards list a hold, it stays with
// the source. Waits keep their seq and therefore their queue position.
//
// This is safe for the following reasons:
//
//   - A registration never expires before a lease that it acknowledged.
//   - The source extends a hold's lease until it purges the span. The destination does not expire the hold
//     before it has adopted the later of its own deadline and the source's. A listed hold is therefore protected
//     by every ack that its registration has issued so far.
//   - Each departure raises the registration's epoch and is reported as events_dropped, which
//     defers later acks until the next inventory (invariant K6).
//   - A stale inventory of the source can temporarily reattach a hold there, but then applies only acks
//     issued before the hold left. Later acks were applied only after a newer inventory, which makes the
//     session ignore the stale one (invariant K11).
//
// During a migration of many spans, every ack may need an inventory of its epoch or a later one. The ack includes
// it unless many of the session's holds have moved. Inventory requests are at least min(1 s, TTL/8) apart, and an ack
// may need two. A lease is thus extended within (1/3 + 2/8) TTL plus network latency: with a TTL of 2 s, after 1.2 s
// of the usable 1.9 s. With a TTL of 4 s or more, the leader may delay each inventory by 200 ms to batch it with
// renewals.
//
// # Invariants
//
//   - K1: Send times are recorded before an operation reaches the stream, so a lease never starts after the
//     actual send.
//   - K2: Expired timers fire before any input is handled. After a process pause, holds are reported lost
//     before buffered acks are read.
//   - K3: A loss is final. If the server may still have the hold, a cancel is sent after the lock-delay, if
//     any, and retried until acknowledged. With a minimum hold, a release takes the place of the cancel.
//   - K4: A sent acquire is removed only after the server confirms that it has no hold or wait. The expiry of
//     a wait's registration is no confirmation, since the wait may have migrated; nor is the failure of a seq
//     that was sent twice. Both require a cancel. first_incomplete_seq passes only removed or delivered
//     acquires.
//   - K5: A seq is never reused. A resend keeps the seq; a retry after a failure takes a new one.
//   - K6: A registration's known epoch advances only by applying events or an inventory. An ack with dropped
//     events extends leases only after an inventory of at least its epoch.
//   - K7: The stream generation increases by one with every resume.
//   - K8: With a stream, a renewal is due within TTL/3. Without one, a dial is in flight or due within a
//     second; an idle session may defer its first dial until its next renewal.
//   - K9: No output depends on map iteration order.
//   - K10: A hold's lease is extended only by the registration that granted or last listed it, and not at all
//     while the hold is detached.
//   - K11: A grant or an inventory that is older than the registration's last inventory is requested again. The
//     hold may have left in between: a new leader's ack, with its inventory, can overtake an old leader's response.
package core
