// Package shard implements the replicated state machine of a lock shard, and the routing of lock names to
// shards (Selector, Router). It is deterministic: it uses no clock, I/O or goroutines, and no randomness
// other than the key of its indexes (invariant 9). Its only time is the leader time in log entries.
//
// # Files
//
//	machine.go, command.go, types.go  Apply, with its inputs and outputs
//	acquire*.go, release.go           lock commands
//	acquire_options.go, version.go    a hold's options; the cluster versions of options and commands
//	mode.go                           lock modes and their compatibility
//	lock_table.go, queue_index.go     holders and wait queues
//	delay.go                          lock-delays and minimum holds
//	set_limit.go                      changing the limit of a counted lock
//	dedup.go                          cached results
//	registration*.go                  the lifecycle of a session in the shard
//	limits.go, retention.go           resource limits and retention periods
//	timeouts.go, gc.go                time-driven commands, garbage collection
//	read*.go                          queries
//	migration*.go                     moving names between shards
//	recovery.go, assignment.go        ownership changes after permanent loss
//	state.go, codec.go, snapshot*.go  memory layout and encodings
//	selectors.go, routing.go          sets of names and their owners
//
// # Model
//
// A registration is a session's record in the shard. Each of its acquires has an AcquireID and is a hold, a
// wait or a cached result. A retry returns the acquire's current state; a rejection is final for its ID,
// unless a limit caused it. A free lock has no record. The Kind constants describe the commands.
//
// A client's command names its session, and an acquire, cancel or close registers that if necessary. To shorten the
// entry, the leader may name the session's live registration instead.
//
// To bound the cost of an entry, some records are deleted logically and freed later. This garbage consists of
// the uncontended holds and cached results of ended registrations, expired cached results and tombstones, and
// elapsed delays without waiters.
//
// Records are stored in slabs and addressed by uint32 handles. A registration's handle is called its slot.
//
// # Invariants
//
// Tests run Machine.Check after every entry.
//
//  1. An exclusive hold is the only hold of its lock.
//  2. Shared and counted acquires never mix. All acquires of a counted lock have the same
//     limit, and the permits held do not exceed it. After KindSetLimit, only the latter
//     holds, and only for new grants.
//  3. Each grant takes the next value of the shard's token counter, which never decreases.
//     A lock's holds are in token order.
//  4. Queues are in log order, and the first waiter of a queue is never grantable.
//  5. A lock has an extension record unless it has one exclusive hold and no waiters.
//     A hold is contended if and only if it is shared or counted or its lock has waiters.
//  6. Every hold and wait belongs to a live registration, except garbage and those
//     retained under invariant 13.
//  7. There is at most one acquire per registration, AcquireID and lock name. Only a
//     force-released hold has a cached result below the first incomplete seq.
//  8. No limit is exceeded, except that imported results are evicted later. A registration's
//     contended holds and waits together stay within ContendedPerRegistration.
//  9. Results, events, reads, hashes and snapshot contents do not depend on GC progress,
//     handles or index layout. Code either collects garbage first (findLiveLock,
//     evictResults) or skips it (findAcquire, logicalLock).
//  10. A page shared with an open snapshot is never written.
//  11. A session has at most one tombstone, which precedes its live registration.
//  12. Owned selectors are disjoint. Frozen spans are disjoint and fully owned.
//  13. A frozen span is immutable. If a registration ends, its holds and waits in the span
//     are retained, and end when the span is unfrozen or activated. No expiry ends a hold
//     or wait in an incoming span.
//  14. Each transition of a span applies once, and is recorded until the migration
//     completes. A new transition must carry the shard's current generation.
//  15. A hold leaves a live registration, and a wait migrates, only together with a rise of
//     the registration's epoch. The exception is the holder's own release under the
//     acquire's ID, or its cancel under the seq.
//  16. No acquire or confirmation returns a hold from before a recovery, even after a
//     migration. Lost entries may have ended that hold and granted a higher token.
//
// # Migrations
//
// A migration moves names from a source to a destination in spans of about 5,000 locks (see Splitter). For
// each span, the source's leader takes these steps:
//
//  1. Send KindBeginMigration to the destination. A response to it, or to an import, shows
//     that the destination can commit.
//  2. Propose KindFreeze, but only if that request was sent within the last second, plus
//     network latency. Renewals at the source still cover the span.
//  3. Export the span and send the KindImport commands in order. MigrationResult gives the
//     next chunk, and the generation to retry with after StatusWrongGeneration. After the
//     last chunk the destination owns the span, but keeps it frozen: the span is incoming.
//  4. If that takes more than a second, send KindRejectSpan. Propose KindUnfreeze if the
//     destination reports SpanRejected.
//  5. Propose KindPurge once the destination reports SpanImported. From then on, renewals
//     at the source exclude the span.
//  6. Send KindActivate, with the lease times that remained when the purge applied.
//
// The source never unfreezes or purges without such a response. All commands are idempotent, so a new leader
// resumes an outgoing span at step 3 or 4, and repeats step 6 without lease times for the last purged span. A
// migration is complete when neither shard has a frozen span after the last command.
//
// Callers have these obligations:
//
//   - Retry StatusFrozen after a backoff, and StatusMoved at Result.Shard, with the same AcquireID.
//   - Close a session on all shards of MovedTo and FrozenTo before acknowledging the close. Imported holds and
//     waits of a closed or revoked session end at the activation. Their locks stay unavailable for
//     the lease that remained at the source and, after a revocation, the lock-delay.
//   - On EventImported, extend the lease to at least Event.LeaseRemaining from now. A registration created by
//     the import gets only that time, until a new leader grants it a full TTL.
//   - On EventMoved, resend waits to Event.Shard.
//   - Call Locate with every read, and delay the read while the name is frozen. Validate listings with
//     Listable.
//
// An import that carries only cached results for a session creates a dormant registration. It has no lease
// and is invisible to reads and events until the session registers.
//
// # Cost
//
// Acquire, release and cancel take constant time, except for the O(log n) heap of wait timeouts and search for a queue
// position. A wait that leaves the middle of its queue also copies 8 bytes per waiter on its shorter side. Ending a
// registration is linear in its waits, contended holds and frozen acquires, plus at most MaxLostListed lost
// holds. A freeze or an import scans all lock records, at about 10 ms per million. Import and purge also take about
// 1 µs per hold.
package shard
