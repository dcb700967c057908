// Package core decides everything that a gateway decides: where a request
// goes, when it is sent again, when a session is registered, attached, renewed
// and closed, and what a caller is told.
//
// It is a function of its inputs and of the time that comes with each: no
// clock, no goroutine, no I/O; randomness is handed in. Core.Step takes one
// Input and appends what must be done to an Output. The shell around it
// (package gateway) owns the streams and the timer.
//
// # How a request travels
//
// Each outstanding request is in the list of its shard, in the order in which
// it was accepted. A request is in flight at one node at most (request.node),
// or parked. A shard sends while its leader is known, that leader's stream is
// up and no backoff is running. When a leader becomes known, everything in the
// shard's list that is not in flight there is sent there, in list order, under
// fresh ids; answers to earlier ids are ignored. All requests are idempotent,
// so sending again is always safe, and the order of one session's operations
// in one shard is that of its client.
//
// # Names that move
//
// Names move between shards while they are held and waited for (moves.go). The
// shards alone know where a name is; the map follows them.
//
//   - FROZEN: the name is on its way, and nothing was done. The request rests for
//     10 ms and is asked again, whatever the rest of the shard does. A stream's session
//     is registered where the name goes meanwhile (Core.goAhead).
//   - MOVED: the operation goes to the shard that the answer names, with the same
//     identity, under the session's registration there. A wait that moved keeps its
//     place: asked for there, it is found.
//   - The session follows (Core.follow) wherever a push, an inventory or the end of
//     a registration says that something of it is. The client compares what the
//     inventory there lists with what it has.
//   - To close a session is to close it there, too (closeThere, closer).
//   - An acknowledgement with events_dropped may say nothing of some holds. Clients
//     of streams compare by themselves.
//   - Unary sessions find migrated holds with each sweep (docs/design/unary-sessions.md).
//
// # Distance
//
// The shell measures the round trip to each node (Input.RoundTrip). Whatever waits for a
// node gets a time that suits one nearby and four round trips more (node.patience), so
// that nothing is given up or sent again while its answer is on its way. A registration
// costs a far round trip of its own: an acquire must name the registration that it acts
// under, or a late copy of it could act for a session that has ended since.
//
// Names of this region wait for no other one, nor does readiness. After a resume the
// heartbeat goes at once to the shards that the client names, without waiting for
// their Register commands; a client whose
// leases are renewed far away hears at once that its gateway is there.
//
// # Invariants
//
//	G1  A request is in Core.byID exactly while request.node != 0, and in the
//	    list of its shard exactly while it is outstanding.
//	G2  A unary call is answered exactly once; after Output.Answers names it,
//	    Core.calls does not hold it (background cancels carry no answer).
//	G3  Nothing of a session stream is sent to a shard before that stream's
//	    attachment is in force there (Register was answered), but
//	    heartbeats, which act for no stream.
//	G4  At most one Register per (session, shard) is outstanding;
//	    what comes meanwhile queues in order behind it.
//	G5  The leader cache of a shard never goes back to a lower term.
//	G6  A renewal is forwarded only within TTL/3 of its arrival (a sweep: at least 1 s).
//	G7  The end of a client stream cancels nothing; it only forgets.
//	G8  A unary acquire under a request id of the gateway's, whose caller was
//	    not told "granted", leaves behind a Cancel that is repeated until it
//	    is acknowledged, or its registration is gone, or two TTLs and a minute
//	    passed. Under a request id of the caller's nothing is ever cancelled
//	    but by the caller: a repetition at another gateway may have been
//	    granted meanwhile, and a Cancel would take that grant away.
//	G9  No effect depends on the order of a map's iteration.
//	G10 A session of unary calls is registered in one more shard only after its
//	    home accepted the link (home.go), or to follow a migration, or to close it.
//	G11 What rests because its name is on its way is passed by nothing that the
//	    same session asks about that name in that shard.
//	G12 An operation changes its shard only by the word of a shard that did
//	    nothing for it (MOVED, NOT_OWNER), or if the map alone took its name from
//	    a shard that was lost, and never its identity.
//	G13 What is in flight at a node is not sent there again before it was answered,
//	    but for a client that asks again.
package core
