// Package worker makes the decisions of a node. A [Worker] drives many Raft replicas on one thread, at most one per
// shard. For the shards that it leads, it also serves the gateways' requests and keeps the leases.
//
// [Worker.Step] turns events ([Input]) into writes, messages and replies ([Output]), which its caller, the host,
// carries out. The package reads no clock, does no I/O, starts no goroutine, and uses no randomness except raft's
// election jitter, so the same code runs in production and in simulation.
//
// For example, an acquire arrives in Input.Requests. The leader proposes the acquire, and the step returns the new
// entry in Output.Appends for the disk and in Output.Messages for the followers. Later steps receive the completed
// write in Input.Synced and the acknowledgements in Input.Messages. The step that completes a quorum applies the entry,
// and returns the grant in Output.Replies.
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
//	    retiredFastLocks a former leader's fast locks, for its successor
//	    leader           created on election, dropped on step-down
//	      proposer         command queues and entries in flight
//	      responder        waiters and loss hints
//	      lessor           renewals and expiries
//	      checkpointer     lease checkpoints
//	      reader, lister   linearizable reads
//	      migrationSource  outbound migrations
//	      limitSweep       gives counted locks the limits of the settings
//	      fastServer       the fast tier's locks
//	      fastFetch        copies the predecessor's fast locks
//	      stateShares      each account's share of the state's limits
//	      loadStats        load reports
//
// Worker, replica and leader route events to the components below them. Each of the three keeps the state that its
// components share in one struct: env, shardEnv and termEnv respectively. A component embeds one of these structs, and
// is given the other components that it needs. A component calls the methods of other components but never touches
// their fields. TestComponentsKeepTheirState checks this rule.
//
// # Steps
//
// A step handles a new placement map, raft messages, completed writes, ticks, renewals and requests, in that order.
// Each replica that has work then proposes, handles raft's Ready, applies the committed entries and responds. The reads
// for which a quorum has confirmed the leadership are served last.
//
// A step never waits for the disk. A leader sends entries to its followers while its own write is in progress, and
// applies them once any quorum has synced them. Acknowledgements, votes and vote requests are held back until
// Input.Synced reports that the corresponding write is durable, because the recipients of those messages rely on that
// write.
//
// An acquire that can only join a lock's queue gains nothing from a commit of its own, so it waits briefly for the next
// proposal. The cost is that a waiter learns its queue position later.
//
// # Leases
//
// A client must never extend a hold that the shard has ended. The rules that start with T are in
// docs/internals/sessions.md. Suppose that hold h has the tag of registration R at epoch e, and that the leader reports
// this tag as renewed.
//
//  1. The tag states that h was in R at epoch e (T3). That stays true, because registration numbers are never reused.
//  2. The epoch is still e, so h is still in R, or the client has ended it itself (T4). A client stops acting as holder
//     before it sends a release or a cancel (H10).
//  3. The leader moved R's deadline after the client sent the renewal, so that deadline is later than the client's
//     (W4).
//  4. Nothing shortens the deadline. A new leader gives R a full TTL or the time until R's checkpoint, and no response
//     has promised a lease beyond that checkpoint (W6). A migration carries the remaining time to the destination
//     (W15).
//
// A late or reordered response can only give h an old tag, which the next renewal reports as changed. Clients therefore
// need not order their responses. The weak point is step 2: one code path that removes a hold without raising the epoch
// would allow two holders. In tests, shard.Machine.Check therefore compares every registration with its state at the
// previous check, and Spin checks a model of the rules (ops/test/model).
//
// An idle registration has no deadline, so its next acquire must start a new lease that the next leader honours:
//
//   - An acquire that makes a registration non-empty raises its deadline to the proposal time plus one TTL (W20). The
//     commit proves the leadership after the acquire was sent, as a heartbeat does for a renewal. Further grants get
//     only the lease that remains.
//   - A grant reports no lease while an Expire for its registration is in flight, because an expiry cannot be
//     withdrawn.
//   - The leader clears the checkpoint when an acquire makes the registration non-empty, because the client is alive,
//     and when the registration becomes idle, because it has no lock that must expire.
//   - A hold that arrives by migration ends the idleness once its span is activated. Otherwise a dead client's hold
//     would never expire.
//   - A new leader gives empty registrations a full TTL too. A client applies a tag's renewal to holds that get the
//     same tag later, so it may rely on a lease that the old leader gave to an empty registration.
//
// # Blocking Describe
//
// Some clients need to know who holds a lock without acquiring it. Polling is either slow or expensive, and a stream of
// events would need a history that survives failovers and migrations, although a free lock does not even have a record.
// A Describe therefore blocks in the leader's memory while the lock has the version that the client has seen
// (watcher.go). The version is computed from the lock's record, so it is the same on every replica, and watchers cost
// no log entries. A migration changes only the version of a reserved lock, which includes the reservation's end. The
// cost is that a client sees states and not events, and can miss a brief hold. A client whose blocking call is rejected
// for lack of memory must read the lock without blocking, so that it does not miss changes.
//
// A FindFree blocks in the same way, while its names have the number of free names that the gateway has seen
// (watcher_find.go). It also wakes if a name passes to another holder, so that its caller can queue there.
//
// # Overload
//
// Every step handles raft messages, ticks, renewals and expiries, because leadership and leases depend on them. A step
// handles only Limits.StepRequests other requests, and the rest wait in priority queues (admission.go). The tiers share
// those queues, which the gateways' limits keep short. A worker rejects a command only for lack of room.
// Every queue is divided among accounts, so that one caller cannot fill it (budget.go). See docs/internals/overload.md.
//
// # Membership
//
// The placement map (Input.Placement) determines which replicas exist and on which nodes. The Raft log determines which
// of those replicas are members of the group, and Input.SetMembers asks the leader to change the members. The map lists
// a replica before the replica joins its group, and drops the replica only after it has left, so every member has an
// address.
//
// A new shard starts from a bootstrap replica, which has the initial state and is the only voter. A replica that is
// added later is uninitialized until the leader sends it a snapshot.
//
// Voters change through a joint configuration, and are demoted to learners before their removal. An election during
// such a change can be won by a voter that is about to be demoted. That leader proposes no commands, announces commits
// immediately, and steps down when the joint configuration ends. It then makes the most up-to-date voter campaign,
// which saves an election timeout.
//
// # Migrations
//
// The source shard's leader drives a migration for as long as the placement driver repeats Input.DriveMigration
// (docs/internals/migration.md). The leader splits the names into spans, and freezes, exports, purges and activates one
// span at a time. The host delivers the source's commands to the destination's leader (Output.MigrationSteps), one at a
// time. Each result triggers the next command, so a frozen span never waits for a tick. The latency of the first
// command, Begin, serves as an estimate of the round-trip time (RTT). A remote destination gets longer timeouts and
// smaller spans, which keeps a name frozen for only two or three RTTs.
//
// A leader finishes or unfreezes the spans that its shard has frozen even without DriveMigration, so that a failure of
// the driver leaves no name unavailable. A worker does not queue requests for migrating names. It responds with FROZEN,
// which the gateway retries, or with MOVED, which the gateway follows. The waiters of a migrated lock get MOVED too.
//
// # Invariants
//
// Comments cite these invariants by number. A log's base is the snapshot from which the log continues. A ReadIndex
// round is an exchange of heartbeats by which a quorum confirms the leadership. A checkpoint is a registration's
// deadline in the replicated state, in leader time.
//
//	W1  The votes and acknowledgements that depend on a write are delivered in order, and only after that write
//	    and all earlier writes of its shard are durable. A crash therefore loses nothing that a peer has counted.
//	W2  The in-memory log keeps every entry that raft has emitted until the entry is compacted, so raft never
//	    reads the disk. The in-memory log is never behind the index that raft considers stable. The in-memory log,
//	    the stable index and the applied index may all be ahead of the disk. The log store receives an entry
//	    before it receives a base or a commit index that refers to the entry.
//	W3  A leader serves a read or acknowledges a renewal only after the first entry of its term has applied, so
//	    that its state includes all earlier commits. The leader also awaits a ReadIndex round that started after
//	    the request arrived. That round shows that the leader had not been deposed when the request arrived.
//	W4  A renewal is acknowledged only after these events, in this order: the leader moves the deadline; a
//	    ReadIndex round starts; the round completes and its index applies in the same term; the leader finds the
//	    registration live, with no Expire in flight. Any later leader thus starts its leases after the renewal was
//	    sent. If the renewal waits for an entry that clears the registration's checkpoint, the commit of that
//	    entry takes the place of the ReadIndex round, both here and in W3.
//	W5  An Expire carries the epoch and term in which it was decided, and has no effect in any other epoch or
//	    term. A proposal cannot be withdrawn, so after proposing an Expire the leader acknowledges no renewal of
//	    that registration, unless it learns that the Expire had no effect.
//	W6  From the proposal of a checkpoint until an entry that clears the checkpoint has applied, no response
//	    promises a lease that ends after the checkpoint. A renewal waits until the clearing entry has applied, and
//	    a grant reports a lease that ends by the checkpoint. Leader time runs no faster than the leaders' clocks,
//	    so no later leader reaches the checkpoint before the promised leases end.
//	W7  A new leader gives a registration a full TTL, or the time until its checkpoint if that time is shorter.
//	    After timeEntryInterval, the leader writes checkpoints for the registrations that it has not heard from.
//	    Before a planned transfer, it writes checkpoints for the registrations whose renewals are late. It writes
//	    no other checkpoints, so late renewals do not add to the load of a slow shard.
//	W8  Every admitted request gets a response. If the leader steps down before it has the result, the response
//	    is NOT_LEADER for a request that was never proposed, and OUTCOME_UNKNOWN for a request that may still
//	    commit.
//	W9  No output depends on map iteration order.
//	W10 The snapshot file of the log's base exists, because a restart needs that file. An older file is removed
//	    only after the newer base is durable, and not while it is being sent to a follower.
//	W11 If only the commit index has changed, nothing is written, so the stored commit index may lag. Raft allows
//	    such a lag. The stored commit index is never below the base.
//	W12 Entries are stored together with the current commit index. A replica that stores a conf change has thus
//	    also stored that the previous conf change is committed. The replica therefore restarts in one of the last
//	    two configurations, whose quorums intersect. An older configuration could elect a second leader.
//	W13 An uninitialized replica has no log or configuration, and drops vote requests. It persists its state
//	    before it responds to a leader.
//	W14 A base records the membership (ConfState) as of the base's own index, not the latest membership, because
//	    later conf changes are applied again after a restart.
//	W15 A migration never shortens a lease. The source renews a frozen hold until the Purge applies, and the
//	    Activate carries the lease times that remain at that moment. Until it has received those times, the
//	    destination expires no incoming hold.
//	W16 The source freezes a span only if the destination has committed a step that was sent at most one second
//	    plus one RTT ago. Otherwise the source could freeze names for a destination that is already down. The span
//	    is unfrozen only after the destination has rejected it, purged only after the destination has imported it,
//	    and activated only after the purge. Two shards thus never serve the same name.
//	W17 A migration is reported as completed only after its last span is active, and an entry has applied that
//	    makes any later Freeze of that migration fail. A delayed command thus moves no names after the report.
//	W18 A tag is reported as renewed only if it has its registration's current epoch. A Purge and an Activate
//	    raise the epoch, so a shard never reports a hold as renewed after it has moved away.
//	W19 A recovery replaces a surviving replica with a new replica. The survivor exchanges no messages after its
//	    state was read, so that the state that was read is final. One step destroys the survivor and creates the new
//	    replica, so that the log store commits both changes or neither.
//	W20 A registration expires at its deadline if it has a hold or a wait outside incoming spans. An acquire
//	    raises the deadline in only two cases: the acquire gives the registration its first hold or wait outside
//	    incoming spans, or the acquire is queued and the registration has no holds.
//	W21 When a registration loses a hold, the leader sends a hint on the gateway stream that last served the
//	    registration. The leader remembers that stream only while the stream is open and the registration is live.
//	    Losing a hint is harmless, because the next renewal reports the loss too.
//	W22 The two tiers share no locks. A fast operation proposes nothing, and asks the state machine only whether
//	    the shard owns its name. No strict request reads the table of fast locks.
//	W23 An idle leader sends beats instead of raft's heartbeats (docs/internals/quiescence.md). A round of beats
//	    counts as a ReadIndex round once a majority of the voters has accepted that round or a later round.
//	    Counting beats in this way is safe because a replica accepts a beat only in the beat's term, and wakes
//	    before any input that can change its term.
//	W24 A vote request is sent only after the candidate's term and log are durable, so a replica requests the
//	    votes of each term at most once. Otherwise the replica could crash, and lead the same term again with
//	    other entries.
//	W25 A leader inherits fast locks only from the term of the entry that precedes its own first entry, and only
//	    after the leader of that term has stepped down. Any later leader that had served would have committed an
//	    entry, so the inherited table is the latest. Until its fetch has ended, a leader serves only the names that
//	    it has imported, and it imports each chunk at most once.
//	W26 A blocked FindFree wakes by the next tick after one of its names has become free or busy, or has left the
//	    shard. That includes a delay that ends without an entry, and an entry that does not name the lock.
//	W27 A counted acquire carries the setting that the leader's map has when the entry is encoded. The shard rejects
//	    the stamp of a leader whose map lacks a change that the shard has applied, so no limit returns to an
//	    earlier value.
//	W28 A sweep is settled only if the shard has applied the generation of the leader's limits, and every counted
//	    lock has those limits, including frozen locks. A leader freezes no span unless its sweep is settled.
//
// # Time
//
// Leases use the node's monotonic clock, whose readings mean nothing on another node. The state machine therefore uses
// leader time, which the leader writes into each entry. A new leader continues the leader time from the largest value
// in the log, at the rate of its own clock. Both the monotonic time and the leader time advance only in Step, so the
// host must call Step again by Output.Next.
//
// Leader time never advances faster than a clock, so no fault shortens a checkpoint or a minimum hold. A new leader
// takes its base from an entry that was proposed before its election, and counts from the election or later. An entry
// with a lower stamp than its predecessor takes the predecessor's time. A snapshot contains the shard's time, so a
// restart counts no downtime. The destination of a migration counts the time that remained at the export from its
// import entry, which was proposed later.
package worker
