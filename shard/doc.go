// Package shard implements the replicated state machine of a lock shard ([Machine]), and the routing of lock names to
// shards ([Selector], [Router]).
//
// Each replica passes the committed entries of its Raft log to [Machine.Apply]. An entry is a batch of commands, which
// the Kind constants describe. Apply returns a result for each command, and events for the command's further effects.
// For example, if A holds a lock and B waits for it, then A's release yields a result for A and an EventGranted for B.
//
// All replicas must reach the same state, so the package uses no clock, I/O or goroutines. The only randomness is the
// key of the hash indexes, which affects no output (invariant 9). The only source of time is the leader time that is
// written in each entry. Lease deadlines are not part of the state: the leader (package worker) keeps the deadlines in
// memory, and proposes a KindExpire when a deadline passes. The leader logs a deadline only for a session that has not
// renewed, and only shortly before or after a change of the leader ([Checkpoint]).
//
// # Files
//
//	machine.go, command.go, types.go  Apply, with its inputs and outputs
//	acquire*.go, release.go           lock commands
//	acquire_options.go, version.go    a hold's options; the cluster versions of options and commands
//	mode.go                           lock modes and their compatibility
//	lock_table.go, queue_index.go     holders and wait queues
//	delay.go                          lock-delays and minimum holds
//	reservation.go                    minimum holds that other sessions can claim, and their take-over
//	permit_limit.go                   the limit of a counted lock, and the settings that change it
//	dedup.go                          cached results
//	nonce.go                          copies of a client
//	registration*.go                  the lifecycle of a session in the shard
//	checkpoint.go                     lease deadlines that outlast a leader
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
// A registration is a session's record in the shard (docs/internals/sessions.md). A client's command names its session,
// and an acquire, cancel or close creates the registration if there is none. To shorten the entry, the leader may
// replace the session with the number of the session's live registration.
//
// Each acquire has an AcquireID, and is stored as a hold while it is granted, as a wait while it is queued, and as a
// cached result after it has ended. A retry with the same ID returns the stored state, so an acquire is never granted
// twice. A rejection is cached too. The exception is a rejection that a limit caused, so that a retry can succeed once
// there is room. A free lock has no record.
//
// One entry can end thousands of holds, and freeing them all at once would stall the replica. Records on which no
// waiter depends are therefore only treated as absent, and are freed later. Such records are called garbage. They are
// the uncontended holds and cached results of ended registrations, the cached results and tombstones that have expired,
// and the delays that have elapsed and have no waiters.
//
// Records are stored in slabs, which are arrays divided into pages, and refer to each other by uint32 indexes, called
// handles. A registration's handle is called its slot.
//
// # Invariants
//
// Comments cite these invariants by number. Tests run [Machine.Check] after every entry.
//
//  1. An exclusive hold is the only hold of its lock.
//  2. A lock never has both shared and counted acquires. No grant takes the permits in use of a counted lock above its
//     limit, and no wait needs more than a limit that is not 0. A change of the limit evicts no holder, so the permits
//     in use may exceed a lowered limit. No command applies a stamp of a lower generation than an earlier command did.
//  3. Each grant and each take-over takes the next value of the shard's token counter, which never decreases. A lock's
//     holds are listed in token order.
//  4. Queues are in log order. The first waiter of a queue is never grantable, because the entry that makes a waiter
//     grantable also grants the lock to that waiter.
//  5. A lock with one exclusive hold and no waiters is the common case, and needs only a small record. Every other lock
//     also has an extension record. A hold is contended if and only if it is shared or counted or its lock has waiters.
//  6. Every hold and wait belongs to a live registration, unless it is garbage or is retained under invariant 13.
//  7. There is at most one acquire per registration, AcquireID and lock name. A client retries no acquire below its
//     first incomplete seq, so results below that seq need not stay cached. Below that seq, only the results of
//     force-released holds stay cached.
//  8. The state stays within its Limits, except that an import may bring too many cached results, which are evicted
//     later. ContendedPerRegistration bounds the sum of a registration's contended holds and waits, and thus the work
//     of ending the registration.
//  9. Results, events, reads, hashes and snapshot contents do not depend on the progress of garbage collection, on
//     handles or on the layout of indexes, all of which differ between replicas. Code that can encounter garbage either
//     frees the garbage first (findLiveLock, evictResults) or skips it (findAcquire, logicalLock).
//  10. A page that an open snapshot shares is copied before it is written, so that another goroutine can encode the
//     snapshot while entries apply.
//  11. A session has at most one tombstone, which records how an earlier registration ended. If the session also has a
//     live registration, the live registration has the higher number.
//  12. The selectors that the shard owns are disjoint. The shard's frozen spans are disjoint too, and the shard owns
//     all names in those spans.
//  13. A frozen span does not change, because the destination's copy must equal the source's. If a registration ends,
//     its holds and waits in the span are therefore retained, and end when the span is unfrozen or activated. An expiry
//     ends no hold or wait in an incoming span, because the source may still be renewing that hold or wait.
//  14. Each transition of a span is recorded until the migration completes, so that a repeated command applies only
//     once. A new transition must carry the shard's current generation, a counter of its migration steps, so that a
//     delayed command fails.
//  15. Whenever a hold leaves a live registration or a wait migrates, the registration's epoch rises. The client learns
//     of the change from the new epoch at its next renewal. The epoch does not rise if the holder itself releases the
//     hold under the acquire's ID, or cancels the acquire under its seq, because the client already knows of those
//     changes.
//  16. No acquire or confirmation returns a hold from before a recovery, even after a migration. The entries that the
//     recovery lost may have ended that hold and granted a higher token.
//  17. Only a live registration has a checkpoint. An import into the registration clears the checkpoint, and so does a
//     recovery. In both cases, another leader may have promised the client a longer lease, of which this shard's log
//     has no record.
//  18. While a reservation runs, its lock is granted only to claims that have its token, key and owner, if it has an
//     owner. No other claim is ever granted. Neither the start nor the end of a claim changes the reservation's end or
//     the lock's queue, except that a forced release ends the reservation. A take-over replaces the reservation, ends
//     the hold under it, and leaves the queue unchanged.
//  19. If a registration has a nonce, none of its holds and waits has another nonce. If a migration merges different
//     nonces, no acquire with a nonce succeeds until all those holds and waits have ended.
//
// # Migrations
//
// A migration moves names from a source shard to a destination shard in spans of up to about 5,000 locks (see
// [Splitter]). docs/internals/migration.md has an example and the reasons. For each span, the source's leader takes
// these steps:
//
//  1. Send KindBeginMigration to the destination. A response to that command, or to an import, shows that the
//     destination can commit.
//  2. Propose KindFreeze, but only if the destination has answered a request that was sent within the last second, plus
//     network latency. The source still renews the span's holds.
//  3. Export the span, and send the KindImport commands in order. Each MigrationResult names the next chunk, and the
//     generation with which to retry after StatusWrongGeneration. After the last chunk the span is incoming: the
//     destination owns it, but keeps it frozen.
//  4. If the import takes more than a second, plus network latency, send KindRejectSpan. Propose KindUnfreeze if the
//     destination reports SpanRejected.
//  5. Propose KindPurge once the destination reports SpanImported. The source then no longer renews the span's holds.
//  6. Send KindActivate, with the lease times that remained when the purge applied.
//
// The source never unfreezes or purges a span without the destination's report, because the names could otherwise end
// up owned by both shards or by neither. All commands are idempotent, so a new leader resumes a frozen span at step 3
// or 4. The new leader also repeats step 6 for the last purged span, but without the lease times, which only its
// predecessor knew. A migration is complete when neither shard has a frozen span after the last command.
//
// The workers and gateways that use this package have these obligations:
//
//   - Retry a command after a backoff if it gets StatusFrozen, and at Result.Shard if it gets StatusMoved. Keep the
//     command's AcquireID, by which the destination recognizes an imported acquire.
//   - Before acknowledging a close, close the session on all shards that MovedTo and FrozenTo return, because those
//     shards may have copies of the session's holds. The imported holds and waits of a closed or revoked session end at
//     the activation. The locks of those holds stay unavailable for the lease that remained at the source and, after a
//     revocation, for the lock-delay.
//   - On EventImported, extend the lease to at least Event.LeaseRemaining from now. A registration that the import
//     created gets only that remaining time, unless the client renews it or a new leader gives it a full TTL.
//   - On EventMoved, resend the waiting acquires to Event.Shard, which will report their grants.
//   - Call Locate with every read, and delay the read while the name is frozen. Check with Listable that no migration
//     has made a listing incomplete.
//
// A span may contain cached results of a session that has no hold or wait in the span. If that session has no
// registration at the destination, the import stores the results in a dormant registration. A dormant registration has
// no lease, and is invisible to reads and events until the session registers.
//
// # Cost
//
// Acquire, release and cancel take constant time, except that updating the heap of wait timeouts and finding a position
// in a queue take O(log n). A wait that leaves the middle of its queue also copies 8 bytes for each waiter between its
// position and the nearer end of the queue. Ending a registration is linear in its waits, contended holds and frozen
// acquires, plus at most maxLostScanned lost holds. A freeze or an import scans all lock records, at about 10 ms per
// million. An import and a purge also take about 1 µs per hold.
//
// A lock that outlasts about a thousand newer locks is inserted into the order of names, in O(log n). [Listing] has the
// cost of reading that order.
package shard
