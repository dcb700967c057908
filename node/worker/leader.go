package worker

import (
	"time"

	"github.com/mortise-lock/mortise/node/fastlock"
	"github.com/mortise-lock/mortise/node/raftgroup"
	"github.com/mortise-lock/mortise/shard"
	"go.etcd.io/raft/v3/raftpb"
)

// leader holds the state of one term of leadership. It is created on election and dropped on step-down, so no
// field needs resetting. The meta shard uses only the fields raft, ready, proposer and reads.
//
// The struct still exists while the Ready that deposes it is handled. The group's Term may then already be the
// successor's.
type leader struct {
	w    *Worker
	r    *replica
	raft *raftgroup.Leader
	// ready is set once the term's first entry has applied, and with it all entries of earlier terms (W3).
	ready bool
	clock leaderClock

	proposer  proposer
	responder responder
	leases    lessor
	reads     reader
	watches   watcher
	lists     lister
	source    migrationSource
	fast      fastServer
	stats     loadStats
}

// owners links a component of a leader to the objects that contain it.
type owners struct {
	w *Worker
	r *replica
	l *leader
}

// leaderClock maps the node's clock to leader time. It holds simultaneous readings of the two.
type leaderClock struct {
	base     shard.LeaderTime
	nodeTime Time
}

// leaderTime returns the current leader time, which continues from the largest time in the log.
func (l *leader) leaderTime() shard.LeaderTime {
	return l.clock.base + shard.LeaderTime(l.w.now-l.clock.nodeTime)
}

// becomeLeader creates the leader state. entries are those of the Ready that reported the election.
func (r *replica) becomeLeader(entries []*raftpb.Entry) {
	r.leader = new(leader)
	o := owners{r.w, r, r.leader}
	*r.leader = leader{
		w:         r.w,
		r:         r,
		raft:      r.group.BecomeLeader(entries),
		clock:     leaderClock{base: r.sm.Time(), nodeTime: r.w.now},
		proposer:  proposer{owners: o, lastProposed: r.w.now},
		responder: responder{owners: o, waiters: map[waitKey][]waiter{}, streams: map[shard.Registration]StreamID{}},
		leases:    lessor{owners: o},
		reads:     reader{owners: o},
		watches:   watcher{owners: o, byName: map[string]*watchedLock{}},
		lists:     lister{owners: o},
		source:    migrationSource{owners: o},
		fast:      fastServer{owners: o, table: fastlock.NewTable(&r.w.fastBudget)},
	}
	r.w.counters.LeaderChanges++
	if r.group.Term != r.plannedTerm {
		r.w.counters.UnplannedElections++
	}
}

// stepDown drops the leader state and fails all requests that depend on it (W8).
func (r *replica) stepDown() {
	l := r.leader
	r.leader = nil
	r.group.StepDown()
	for i := range l.proposer.inflight {
		r.failProposal(&l.proposer.inflight[i])
	}
	l.responder.failWaiters()
	l.reads.failAll()
	l.watches.failAll()
	l.lists.failAll()
	r.transfer.steppedDown(l.proposer.queue)
	r.rejectQueued(l.proposer.internal)
	l.source.span.closeExport()
	l.fast.table.Clear()
}

// maybeBecomeReady starts serving if the applied entry e is the first of the term.
func (l *leader) maybeBecomeReady(e *raftpb.Entry) {
	if e.GetIndex() != l.raft.FirstIndex || e.GetTerm() != l.r.group.Term {
		return
	}
	l.ready = true
	if t := l.r.sm.Time(); t > l.leaderTime() {
		l.clock = leaderClock{base: t, nodeTime: l.w.now}
	}
	if l.servesLocks() {
		l.leases.start()
		l.source.resume()
	}
}

// servesLocks reports whether this is the ready leader of a lock shard.
func (l *leader) servesLocks() bool { return l.ready && l.r.m != nil }

// leaving reports whether the leader is giving up leadership. It then proposes no commands: raft drops
// proposals during a transfer, and a lease checkpoint must remain the last entry.
func (l *leader) leaving() bool {
	return l.r.transfer.active() || l.raft.Resigning() || l.raft.Outgoing()
}

// idle reports whether the leader needs raft only for heartbeats, which quiescence requires.
func (l *leader) idle() bool {
	return l.servesLocks() && l.r.sm.Applied() == l.raft.LastIndex && l.reads.queue.Idle() && !l.leaving() &&
		!l.source.busy()
}

// advance submits the proposals and the ReadIndex round that are due.
func (l *leader) advance() {
	l.leases.expire()
	l.r.transfer.advance()
	l.source.advance()
	l.r.sm.propose(&l.proposer)
	// Raft would postpone a ReadIndex until the term's first entry has committed.
	if l.ready && l.reads.queue.Start(l.r.group) {
		l.w.counters.ReadIndexRounds++
	}
}

// nextDeadline returns the next time at which [leader.advance] has work without new input, or 0.
func (l *leader) nextDeadline() Time {
	if !l.servesLocks() {
		return 0
	}
	expiry, _ := l.leases.table.Next()
	return earliest(Time(expiry), l.proposer.nextDeadline(), l.reads.queue.Deadline(), l.source.nextDeadline())
}

func (l *leader) tick() {
	l.fast.tick()
	l.watches.tick()
	l.checkDisk()
	if l.ready {
		l.raft.MaybeLeaveJoint(l.r.sm.Applied())
	}
}

// checkDisk resigns while the local disk is stalled. Followers could still commit entries, but this leader
// could not apply them or respond.
func (l *leader) checkDisk() {
	delay := time.Duration(l.r.group.SyncDelay())
	if delay < l.w.cfg.DiskStall && !l.w.in.DiskStalled {
		l.raft.CancelResign()
		return
	}
	if !l.raft.Resigning() {
		l.w.counters.DiskStalls++
		l.r.Log(raftgroup.LevelWarn, "disk is slow: giving up the leadership", "stalled_ms", delay.Milliseconds())
		if l.r.transfer.active() {
			l.r.transfer.abort(ErrTransferFailed)
		}
	}
	l.r.group.Quiescence.Wake()
	l.raft.Resign()
}

// applied responds to the commands of an applied lock shard entry and delivers its events.
func (l *leader) applied(e *raftpb.Entry, size int, out *shard.ApplyResult) {
	l.stats.Commands += uint64(len(out.Results))
	l.stats.Bytes += uint64(size)
	l.maybeBecomeReady(e)
	// A leader that is deposed before it is ready has no lease table to respond from, although its proposals
	// may apply in the same step. They fail as OUTCOME_UNKNOWN.
	var p proposal
	if l.ready {
		p = l.proposer.take(e)
	}
	for i := range p.ops {
		l.complete(&p.ops[i], &out.Results[i], p.at)
	}
	for i := range out.Events {
		l.responder.notify(&out.Events[i], p.at)
		l.reportLosses(&out.Events[i])
	}
	l.watches.applied(p.ops, out)
	l.leases.maybeUnblock(e)
}

// complete routes a command's result to the component or client that issued it.
func (l *leader) complete(o *op, res *shard.Result, proposed Time) {
	switch o.kind {
	case shard.KindExpire:
		if res.Status != shard.StatusOK {
			l.leases.table.CancelExpiry(o.reg) // retried if the deadline is still in the past
		}
	case shard.KindWaitTimeout, shard.KindDropIdle, shard.KindEndLockDelay:
		l.proposer.pendingTimers--
	case shard.KindLeaseCheckpoint:
	case shard.KindFreeze, shard.KindPurge, shard.KindUnfreeze, shard.KindAssign:
		l.source.applied(o, res, proposed)
		l.fast.applied(o.kind)
	case shard.KindBeginMigration, shard.KindImport, shard.KindRejectSpan, shard.KindActivate:
		l.fast.applied(o.kind)
		l.w.out.MigrationStepsDone = append(l.w.out.MigrationStepsDone, MigrationStepDone{ID: o.id, Result: *res})
	default:
		l.responder.respond(o, res, proposed)
	}
}
