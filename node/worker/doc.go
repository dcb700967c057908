// Package worker is the loop of a node: many raft replicas, one per shard, as a
// function from what happened (Input) to what must be done (Output). It reads
// no clock, does no I/O, starts no goroutine, and uses no randomness but raft's
// own election jitter. The same code runs in production over a real disk and
// network, and in tests over modelled ones.
//
// # A step
//
// Messages are stepped first, then the responses of what became durable, then
// ticks, renewals and requests. After that every replica with work is run:
// proposals (one MsgProp per pass, many commands per entry), raft's Ready,
// applies inline, answers; until nothing is left. Everything to be written goes
// out in Output.Appends, everything to be sent in Output.Messages: messages
// leave before the local sync, responses to an append after it, by Synced.
//
// # Overload
//
// Raft messages, ticks, renewals and expiries are handled in every step. Requests beyond
// Limits.StepRequests wait in priority queues (admission.go), and an acquire that has
// waited for too long is rejected before it is proposed. See docs/design/overload.md.
//
// # Members
//
// The placement map says which replicas there are and where; the group's log says
// which of them are its members. A replica begins and ends with the map
// (Input.Placement), members change by the leader's proposal (Input.SetMembers).
// The map lists a replica before the group knows it, and drops it after the group
// did, so that every member can be found.
//
// A new replica has nothing and is a member of nothing. It answers its leader,
// which then sends a snapshot. A voter that is to go becomes a learner first, so
// that nobody needs its vote when its data goes. Where voters change, the group goes through a joint
// configuration. Its leader may be a voter that is to go, if the one before it
// died: it proposes nothing more, tells everybody of the last commit, leaves its
// office with the joint configuration, and asks the best voter to take over.
//
// A shard that begins later has one member at first, its founder, which comes with
// the first state and leads at once.
//
// # Migrations
//
// Names move to another shard by package shard's commands. The source's leader drives
// that (source.go, carry.go), for as long as Input.DriveMigration asks for it: it cuts what
// is to move into slices and carries one after the other. What it asks of the
// destination leaves as Output.MigrationSteps, one at a time, and comes in at the
// destination's leader as Input.MigrationSteps (steps.go). Between the Freeze and the
// Import nothing waits for a tick; timers are for answers that don't come. They know
// what the destination took to answer the Begin: one in another region has smaller
// slices, so that a name waits for two or three of its round trips, and more patience.
//
// Nobody else cares for a slice that is frozen: whoever leads its shard carries it on,
// asked or not. Everything that a request meets on the way is answered at once: FROZEN,
// ask again; MOVED, ask there. Those who wait in a queue that left are sent on.
//
// # Invariants
//
//	W1  The responses of an append are delivered after it and all earlier ones
//	    of its shard are durable, in order, and never otherwise.
//	W2  log holds every entry from the kept tail to the last one that raft handed
//	    out; it may lead the disk, and never lags behind what raft counts as
//	    stable.
//	W3  Reads and acknowledgements are given by a leader whose own term's first
//	    entry has applied, after a confirmation that began after they arrived.
//	W4  A renewal is acknowledged only in the order: deadline moved,
//	    confirmation begun, confirmed and its index applied, same office,
//	    registration live, no expiry of it proposed, no handover out.
//	W5  An Expire carries the epoch and term it was decided at; from its proposal
//	    on the registration gets no acknowledgement until it is known to have had
//	    no effect.
//	W6  From the proposal of a LeaseCheckpoint on no deadline moves, not even by a stall,
//	    and nothing is acknowledged, until a later entry of the same term has
//	    applied. From the proposal of a Freeze on the same, until it has applied.
//	W7  A new leader uses a LeaseCheckpoint only if its own first entry directly follows
//	    it; otherwise every registration gets a full TTL from then on.
//	W8  Every request that was admitted is answered: by its entry's apply, or
//	    with NOT_LEADER if it was never proposed, or with OUTCOME_UNKNOWN.
//	W9  No effect depends on the order of a map's iteration.
//	W10 The snapshot file named by the log's base exists: a superseded file is
//	    removed only after its successor's base is durable and nobody streams it.
//	W11 The stored commit index may lag behind what was committed, which raft
//	    allows: it is not worth a write of its own. It never lies before the base.
//	W12 Entries are stored together with the commit index that was known. So who
//	    stores a change of members knows for good that the one before it was
//	    committed, and after a restart counts votes by one of the last two
//	    configurations, whose majorities meet; an older one could elect a second
//	    leader.
//	W13 A replica without a state has no vote: it drops what asks for one. What it
//	    had answered to its leader is stored before.
//	W14 A base's ConfState is that of its index, not a later one: the changes behind
//	    it are applied again after a restart.
//	W15 A Freeze names what was left of deadlines when it was proposed, and is
//	    proposed only within a second, and the time that an answer takes, after a request
//	    was sent that its destination answered from its log.
//	W16 Unfreeze and Purge follow nothing but the destination's word: rejected, or
//	    imported.
//	W17 A migration is said to be over only after an entry has applied behind which no
//	    command can freeze anything for it.
//	W18 Behind each step that froze, returned, took or brought something of a
//	    registration, an acknowledgement covers nothing until its inventory was asked
//	    for. That leaves out what is frozen, and says where it goes.
//	W19 A replica that takes over the state of another one here begins in the step
//	    that destroys that one, which has heard and said nothing since its state was
//	    taken.
//	W20 Every registration with a hold or a wait has an armed deadline. An acquire
//	    raises a deadline only if it makes the registration non-empty, and no
//	    LeaseCheckpoint or Freeze in flight records that deadline.
//	W21 Commands of one registration and name are proposed in order of arrival.
//
// # Time
//
// Leases run on the node's monotonic clock. Leader time, which is data in the
// log, continues from the largest value there by what has passed on that clock.
// Both move when Step is called; Output.Next says when that must be.
package worker
