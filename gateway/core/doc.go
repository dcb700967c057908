// Package core is the deterministic logic of a gateway. It routes client requests to shard leaders, and registers,
// renews and closes sessions.
//
// It uses no clock, goroutines or I/O, and takes randomness from its Config. Core.Step handles one Input and appends
// the effects to an Output. Package gateway owns the streams and the timer.
//
// # Structure
//
//   - internal/route: leader cache, retries, redirects and congestion. It keeps no session state.
//   - accounts.go: the resources that callers share.
//   - admission.go: the rate of new sessions.
//   - op.go: acquires, cancels and releases, as far as both kinds of session share them.
//   - session.go, stream*.go: stream sessions (docs/internals/stream-leases.md).
//   - call*.go: the lifetime of unary calls, and the calls that need no session state in this gateway: reads, listings,
//     forced releases, and closing or revoking a session.
//   - unary*.go: unary sessions, of which a gateway keeps no state between calls (docs/internals/unary-sessions.md).
//   - fast*.go: the fast tier, which uses no session state (docs/internals/fast-tier.md).
//
// # Migrations
//
// Locks migrate between shards together with their holds and waits. A redirected operation keeps its seq or request ID
// and runs under the session's registration in the destination shard.
//
// A stream session registers in every destination that a push, an inventory or the end of a registration names
// (stream.follow), and its client resyncs against the inventory from there. A unary client names the holds whose tags
// have changed. Closing a session of either kind also closes it in all destinations.
//
// # Remote regions
//
// A stream's first operation in a shard costs an extra round trip for Register, which installs its stream generation.
//
// Neither readiness nor requests for local names depend on other regions. After a resume, the renewal is forwarded to
// the shards that the client lists without waiting for their Register responses.
//
// # Invariants
//
//	G1  A request is indexed by attempt ID exactly while it is in flight, and is
//	    in its shard's list exactly while it is outstanding.
//	G2  A unary call gets exactly one response, and then leaves the call table.
//	G3  A stream sends no operation to a shard before a successful Register has
//	    installed its stream generation there. Renewals are exempt.
//	G4  At most one Register per (session, shard) is outstanding. Operations
//	    queue behind it in order.
//	G5  The term of a shard's cached leader never decreases.
//	G6  A renewal is forwarded only within TTL/3 of its arrival (for a unary
//	    one, at least 1 s), so retries cannot keep a dead client's lease alive. Time
//	    that it may have spent in a paused gateway is subtracted from a unary
//	    lease, and a renewal is discarded if that time exceeds TTL/3.
//	G7  The end of a client stream drops gateway state but cancels nothing.
//	G8  If a unary acquire has a gateway-generated request ID and may hold or
//	    wait without its caller knowing, the gateway retries a Cancel until it
//	    succeeds, the session ends, or two TTLs and a minute have passed.
//	    It never cancels under a caller's seq or request ID: a retry through
//	    another gateway may have been granted, and Cancel would release it.
//	G9  No effect depends on map iteration order.
//	G10 A tag or a named hold is reported as renewed only if its shard's leader has
//	    acknowledged a renewal that was sent after the KeepAlive arrived.
//	G11 Requests stay FIFO per (session, lock, shard) while one backs off after
//	    FROZEN.
//	G12 An operation changes shards only after a rejection without effect (MOVED,
//	    NOT_OWNER), or when a new map gives its name to another shard. It
//	    never changes its seq or request ID.
//	G13 A request in flight at a node is not resent to that node before it
//	    responds, unless the client repeats the request.
//	G14 Whatever a client can accumulate is charged to its account in a pool, and
//	    refunded exactly once.
//	G15 Overload delays or sheds only the requests of the accounts that cause it.
package core
