// Package worker is the event loop of a node. It drives many Raft replicas, at most one per shard, as a
// function from events (Input) to writes, messages and replies (Output), which its caller, the host, carries out. It
// reads no clock, does no I/O, starts no goroutine, and uses no randomness except raft's election jitter, so the same
// code runs in production and in simulation.
//
// # Structure
//
//	Worker               routes input, admits requests, schedules replicas
//	  admission          queues the requests that exceed a step's budget
//	  heartbeats         one message per node for all quiescent groups
//	  readScheduler      serves confirmed reads, fairly among accounts
//	  replica            one shard
//	    raftgroup.Group  RawNode, log, elections, conf changes, quiescence
//	    stateMachine     the lock table, or the meta shard's placement map
//	    snapshotter      snapshot files and log compaction
//	    transfer         planned leadership transfers
//	    leader           created on election, dropped on step-down
//	      proposer         command queues and entries in flight
//	      responder        waiters and loss hints
//	      lessor           renewals, expiries, lease checkpoints
//	      reader, lister   linearizable reads
//	      migrationSource  outbound migrations
//	      fastServer       the fast tier's locks
//	      stateShares      each account's share of the state's limits
//	      loadStats        load reports
//
// Worker, replica and leader route events. Each has a context for its components: env, shardEnv and termEnv. A
// component embeds one of these, and is given the other components that it needs. It uses only their methods, which
// TestComponentsKeepTheirState checks.
//
// # Steps
//
// A step handles a new placement map, raft messages, completed writes, ticks, renewals and requests, in that
// order. Each replica with work then proposes, handles raft's Ready, applies committed entries inline and
// responds, until it is idle. Confirmed reads are served last. A leader's appends are sent before the local sync, and
// apply once any quorum has synced them. Acknowledgements, votes and vote requests wait for Input.Synced.
//
// # Overload
//
// Raft messages, ticks, renewals and expiries are handled in every step. Requests beyond Limits.StepRequests
// wait in priority queues (admission.go), and an acquire that has waited for too long is rejected before it
// is proposed. Every queue is divided among the accounts of its requests (budget.go). See docs/internals/overload.md.
//
// # Membership
//
// The placement map (Input.Placement) determines which replicas exist and on which nodes. The Raft log
// determines which of them are members (Input.SetMembers). The map lists a replica before it joins and drops
// it after it leaves, so every member has an address.
//
// A new replica is uninitialized until the leader sends it a snapshot. Voters change through a joint
// configuration and are demoted to learners before their removal. After a failover, the leader may be an
// outgoing voter. It then stops proposing, announces commits immediately, steps down when the joint
// configuration ends, and makes the most up-to-date voter campaign.
//
// A new shard starts from a bootstrap replica, which has the initial state and is the only voter.
//
// # Migrations
//
// The source shard's leader drives a migration while Input.DriveMigration is repeated. It splits the names
// into spans, and freezes, exports, purges and activates one span at a time. Commands for the destination travel as
// MigrationSteps, one in flight at a time. Timers serve only for retries and timeouts, so a span never waits
// for a tick. The latency of the Begin step estimates the RTT: a remote destination gets longer timeouts and
// smaller spans, which keeps a name frozen for only two or three RTTs.
//
// Every leader resolves the frozen spans of its shard, even without a request. Requests for migrating names
// fail immediately with FROZEN (retry) or MOVED (redirect), and waiters of migrated locks get MOVED.
//
// # Invariants
//
// Comments cite these by number. A log's base is the snapshot that the log starts from.
//
//	W1  The votes and acknowledgements of a write are delivered in order, and only after
//	    it and all earlier writes of its shard are durable.
//	W2  The in-memory log holds every uncompacted entry that raft has emitted. It is
//	    never behind raft's stable index. Both, and the applied index, may be ahead of
//	    the disk. The log store receives a base or a commit index after its entry.
//	W3  A leader serves a read or acks a renewal only after the first entry of its term
//	    has applied, and after a ReadIndex round that started after the request arrived.
//	W4  A renewal ack requires, in order: the deadline moves; a ReadIndex round starts;
//	    it completes and its index applies in the same term; the registration is live,
//	    with no expiry or lease checkpoint in flight.
//	W5  An Expire carries the epoch and term in which it was decided. Once it is proposed,
//	    the registration gets no ack unless the Expire is known to have had no effect.
//	W6  After a LeaseCheckpoint is proposed, no renewal or process pause moves a deadline
//	    and no renewal is acked, until a later entry of the same term has applied.
//	W7  A new leader uses a LeaseCheckpoint only if it directly precedes the first entry
//	    of its term. Otherwise every registration gets a full TTL.
//	W8  Every admitted request gets a response: its result, NOT_LEADER if it was never
//	    proposed, or OUTCOME_UNKNOWN.
//	W9  No output depends on map iteration order.
//	W10 The snapshot file of the log's base exists. A superseded file is removed only
//	    after its successor's base is durable, and not while it is being sent.
//	W11 The stored commit index may lag, which raft allows and which saves a write.
//	    It is never below the base.
//	W12 Entries are stored together with the current commit index. A replica that stores
//	    a conf change has thus stored that the previous one committed, and restarts in
//	    one of the last two configurations, whose quorums intersect. An older
//	    configuration could elect a second leader.
//	W13 An uninitialized replica drops vote requests. It persists its state before it
//	    responds to a leader.
//	W14 A base has the ConfState at its own index, because later conf changes are
//	    applied again after a restart.
//	W15 The source renews a frozen hold until the Purge applies, and the Activate carries
//	    the lease times that remain then. The destination expires no incoming hold.
//	W16 A span is frozen only within one second plus one RTT of sending a step that the
//	    destination committed. It is unfrozen only after the destination has rejected it,
//	    purged only after the destination has imported it, and activated only after that.
//	W17 A migration is reported as completed only after its last span is active, and an
//	    entry has applied that makes any later Freeze of that migration fail.
//	W18 A tag is reported as renewed only at its registration's current epoch, which a
//	    Purge and an Activate raise.
//	W19 A recovered replica is created in the step that destroys the survivor, which has
//	    exchanged no messages since its state was read.
//	W20 Every registration with a hold or a wait that is not incoming expires at its
//	    deadline. An acquire raises a deadline only if it is the first of those, or waits
//	    in a registration without holds, and only if no LeaseCheckpoint in flight
//	    records that deadline.
//	W21 A loss hint goes to the stream that last served the registration. Only live
//	    registrations and open streams are recorded for that, and no lease depends on it.
//	W22 A fast operation proposes nothing, and reads only the ownership of its name from
//	    the state machine. No strict request reads the table of fast locks.
//	W23 A round of beats counts as a ReadIndex round once a majority of the voters has
//	    accepted it or a later one. A replica accepts a beat only in the beat's term, and
//	    wakes before any input that can change its term (docs/internals/quiescence.md).
//	W24 A vote request is sent only after the candidate's term and log are durable, so a
//	    replica requests the votes of each term at most once.
//
// # Time
//
// Leases use the node's monotonic clock. Leader time, which is written into entries, continues from the
// largest value in the log at the rate of that clock. Both advance only in Step; Output.Next is the deadline
// for the next call.
package worker
