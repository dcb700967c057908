// Package model checks a Promela model of the lease, migration and recovery protocols with Spin. README.md has the
// commands.
//
// # Scope
//
// A session holds one lock, which migrates between two shards. A shard is an atomic state machine. Expiries, new
// registrations, idle timeouts, aborts, leader changes, forced releases and revocations can happen between any two
// steps.
//
// The model also has fencing tokens, a rival client that can take the free lock, releases by token, promotions and
// cache misses. One result of a KeepAlive, for a tag or a named hold, can be delayed and overtaken by any number of
// others. The session can lose its hold of a second lock, which changes the tag without affecting the first hold.
//
// There is no clock. The search picks an arbitrary time T, and a run ends before T + TTL. A deadline is then one bit:
// whether it is T + TTL or later. A renewal sent at T or later sets the bit, and a registration without the bit can
// expire at any time. This covers every renewal and every TTL.
//
// # Properties
//
//   - EXCLUSION: if the client has extended a hold's lease to T + TTL, the lock has not been granted to the rival since
//     that hold began (P1, P7).
//   - RESUMPTION: when a suspended hold resumes, the rival has not had the lock since the hold was granted or last
//     named. No forced release, recovery or promotion is exempt.
//   - TOKENS: each grant's token exceeds all earlier tokens (P2).
//   - SINGLE_OWNER: two shards never serve the name.
//   - MAP_OWNER: outside a migration, the map's owner serves the name and the other shard does not have it.
//
// EXCLUSION exempts a lease that was running at a forced release, a release by token, a promotion, the revocation of
// the registration that had acknowledged it, or a recovery whose survivor had missed the grant or its collection. It
// does not exempt a later renewal.
//
// # Switches
//
// All features together have too many states, so TestProtocol searches combinations of these switches:
//
//   - SPANS is the number of Freezes or promotions. Two Freezes cover a retry after an abort, and a move back.
//   - GRANTS is the number of grants to the session. The second grant follows a release, an expiry or another loss. It
//     can be an orphan, or remain uncollected.
//   - RECOVERY lets LOSSES shards lose their quorum. A survivor can lag by any amount.
//   - BY_NAME selects a client that only names its hold.
//   - SUSPEND lets the hold's deadline pass at any time. It adds a promotion whose old region restarts in isolation,
//     after the wait that the recovery guide requires. The other searches cover the lease that follows a resumption,
//     because they accept a renewal however late it is.
//   - COMPACT allows any number of registrations, but assumes that the tag of an ended registration is never confirmed
//     again. The other configurations check that, with two registrations per shard plus those that imports create.
//
// # Lease checkpoints
//
// The switch CHECKPOINTS selects a separate model, checkpoint.pml, which has a clock. It follows one registration with
// a TTL of four ticks through any number of renewals, grants, process pauses, leader changes, imports and recoveries.
// One entry can be in flight, and may commit or be lost when its leader fails. That model has these properties:
//
//   - EXCLUSION: the registration does not expire while its client relies on a lease (P1, P7). The main model assumes
//     this of a restored checkpoint.
//   - EXPIRY: after the last renewal, import or recovery, leaders work for at most two TTLs, plus one tick per
//     failover, before the registration expires (P4).
//
// # Limits
//
// The main model omits:
//
//   - Raft, ReadIndex, clock drift and process pauses.
//   - Waits, shared locks, the length of a lock-delay, and closing a session.
//   - Seqs, deduplication, the sums that find orphans, and a KeepAlive with only a session ID.
//   - Import chunks and a third shard.
//   - The search for a migration's destination: a client can always ask either shard.
//   - A promotion during a migration or a recovery, and recovery of the meta shard.
//   - An old region that grants locks after a promotion, and a token mark from a wrong clock.
//   - Liveness and timing: whether a migration ends, a dead client's hold expires, or a failover fits in a lease.
package model
