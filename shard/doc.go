// Package shard is the state machine of one lock shard: commands in, results
// and events out. It is pure: a function of (state, command), without clock,
// randomness, I/O or goroutines. Every replica of a shard applies the same
// bytes and gets the same state. It also holds what decides which shard a name
// belongs to (Selector, Router).
//
// # Model
//
// A registration is a session's presence in the shard. It has acquires, each
// named by an AcquireID: a hold, a wait, or a remembered outcome. A name is
// held, waited for, delayed, or free; a free name needs no memory.
//
// Time is leader time, which is data in the entries. Wall time is only shown
// to people.
//
// # What commands do
//
//   - Register finds or makes the session's registration. A session whose last
//     registration here was closed or revoked, or expired unless it has a stream,
//     is rejected for as long as that is remembered (ended.go).
//     Every command with an attachment above the one in force raises it;
//     below it (and not 0) it is rejected.
//   - Acquire grants, queues or rejects. A duplicate answers the present truth
//     of its acquire. A rejection is final for that AcquireID: whoever wants to
//     try again asks under a new one.
//   - WaitOver ends a wait or an uncollected grant (poll.go). Cancel makes sure that an acquire
//     holds nothing now and later. Release frees the hold with that token.
//   - Expire, Close and Leave end a registration with all that it has. A
//     lock-delay follows an expiry and a revocation, not a close or release.
//   - Wake ends a lock-delay. ForceRelease ends holds for an operator.
//   - UpdateLinks records in a unary session's home registration which shards it uses (links.go).
//   - LeaseCheckpoint changes nothing; its content is reported to the host.
//   - Begin, Freeze, Import, Purge, Reject and Unfreeze move names from one shard
//     to another; see Migrations.
//   - Assign lets the shard own what the placement map says, after another region was
//     lost for good.
//
// A hold that ends otherwise than by the session's own act raises its
// registration's epoch and is kept as a numbered event. The session's own acts
// are Release and Cancel with registration, AcquireID and exactly the
// attachment in force.
//
// # Invariants
//
// Check (in tests) verifies them after every step.
//
//  1. At most one exclusive hold per name, and no other hold beside it.
//  2. Shared and counted holds are never mixed; the permits in use of a
//     counted name do not exceed its limit, which all its holds and waits
//     share.
//  3. Tokens rise: each grant's is the shard's next_token, which only grows;
//     the holds of a name are in order of token.
//  4. The first waiter of a name does not fit: what can be granted has been.
//     A queue is in the order in which its acquires applied.
//  5. A name has an extra record exactly if it is not simply held exclusively
//     without waiters; an exclusive hold is in its registration's contended
//     list exactly if its name has waiters, shared and counted ones always.
//  6. Every hold and wait belongs to a live registration, except uncontended
//     exclusive holds of registrations that have ended, which are free by
//     rule, and what 13 keeps.
//  7. An AcquireID of a registration is, for one name, at most one of hold, wait,
//     outcome. An outcome of a seq below first_incomplete_seq is that of a hold that others ended.
//  8. No limit is exceeded: contended holds and waits of one registration
//     together stay within ContendedPerRegistration.
//  9. Results, events, reads, hashes and snapshots do not depend on how much of
//     what is over by rule (holds and outcomes of ended registrations, outcomes
//     and ends whose time is over, lock-delays whose time is over and that
//     nobody waits for) has been removed, nor on handles, slots or the layout of
//     indexes.
//     What would depend on it removes the leftovers concerned first (touch,
//     rememberedBy) or leaves them out (findAcquire, look).
//  10. A page that an open snapshot shows is never written.
//  11. Of each session at most one end is remembered, that of a registration
//     before its live one.
//  12. The selectors that the shard owns share no name. Each frozen slice is owned
//     as a whole, and no two of them share a name.
//  13. Nothing in a frozen slice changes until it is unfrozen or purged. Holds and
//     waits there of a registration that ends meanwhile are kept, marked, and end
//     when the slice is served again, here or at its destination.
//  14. Each step of a slice is taken once and recorded until the migration is over;
//     a step that is new needs the present generation.
//
// # Migrations
//
// A migration moves names from a source shard to a destination shard in slices, each
// a Selector of its own (Cutting makes them; 5,000 names in use are a good size). What the leaders and the driver do:
//
//  1. Begin at the destination, and again while the migration lasts. Its answer, or
//     that to an Import, shows that the destination can commit.
//  2. Freeze at the source, only if such an answer belongs to a request that was
//     sent less than a second ago, beside the time of the way. From proposing it on, the source's leader covers
//     nothing in the selector with acknowledgements. Left names the registrations
//     that it has not heard from within a third of their TTL.
//  3. Export at the source, and propose each command at the destination, in order.
//     After StatusGeneration, propose the same with the generation of the answer.
//     MigrationResult says which chunk is next.
//  4. Purge at the source once the destination says SliceImported.
//  5. If that takes more than a second, Reject at the destination. Its answer
//     decides: SliceRejected allows Unfreeze, SliceImported asks for Purge. Unfreeze
//     and Purge follow nothing but such an answer.
//
// Whoever finds something in FrozenSlices that nobody cares for goes on with 3 or
// 5. Begin needs no generation; all commands may be repeated at any time. Below is
// the oldest migration that is not over: one is over when its source, asked after
// its last command, has nothing frozen for it.
//
// What else the hosts of both shards must do:
//
//   - StatusFrozen: try again shortly, here or at Result.Shard; StatusMoved: there.
//     Under the registration that the session has there, with the same AcquireID.
//   - A Close with Result.Elsewhere is answered only when the session is closed at
//     those shards, too, or the slice in question was unfrozen. What arrives for a
//     session that was closed or revoked here ends at once.
//   - EventImported: the registration's deadline is the later one of its own and
//     Left from now on. A fresh one has EventRegistered with a Shard first, and
//     nothing but Left. A new leader gives a full TTL, as always.
//   - EventMoved: the session's gateway resends its waits to Event.Shard and renews
//     there. MovedTo tells the same to those who ask within ten minutes.
//   - Reads ask Where together with the state, and wait while the name is Frozen.
//     Lists ask Listable with the Generation at which they began.
//
// A session of which nothing but outcomes came has a dormant registration: no read
// or event shows it, and it needs no renewal, until the session registers.
//
// # Cost
//
// Acquire, release and cancel take constant time in locks, sessions and queue
// length, apart from the heap of wait limits, which is logarithmic in the waits
// of the shard. Ending a registration costs its waits and contended holds,
// which limits bound, and the names of its losses, of which MaxLostNamed are
// kept; its other holds are removed a few per entry. What a registration has in
// frozen slices costs its end some time, too.
//
// Freeze looks at each name's record once (about 10 ms per million) and at what is
// in the slice; Import and Purge cost about a microsecond per hold of the slice.
package shard
