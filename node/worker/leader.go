package worker

import (
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/share"
	"github.com/mortise-lock/mortise/node/fastlock"
	"github.com/mortise-lock/mortise/shard"
	"go.etcd.io/raft/v3/raftpb"
)

// leader holds the state of one term of leadership, and routes events between its components. It is created on election
// and dropped on step-down, so no field needs resetting. The meta shard uses only proposer, reads and handover.
//
// The struct still exists while the Ready that deposes it is handled. The group's Term may then already be the
// successor's.
type leader struct {
	termEnv
	transfer  *transfer
	quotas    *nameQuotas
	scheduler *readScheduler
	scheduled int // items in the scheduler
	handover  handover
	stuck     stuckTimer
	// These are the group's Term and replica.stored at the election.
	electedTerm      uint64
	storedAtElection *placementv1.Map
	// These are replica.lastLeader and replica.plannedTerm at the election.
	predecessor NodeID
	plannedTerm uint64

	proposer    proposer
	responder   responder
	leases      lessor
	checkpoints checkpointer
	reads       reader
	watches     watcher
	lists       lister
	source      migrationSource
	fast        fastServer
	fetch       fastFetch
	shares      stateShares
	sweep       limitSweep
	usage       limitUsage
	stats       loadStats
}

// becomeLeader creates the leader state. entries are those of the Ready that reported the election.
func (r *replica) becomeLeader(entries []*raftpb.Entry) {
	w, l, limits := r.w, new(leader), &r.cfg.Limits
	t := &l.termEnv
	r.leader = l
	*l = leader{
		termEnv: termEnv{shardEnv: &r.shardEnv, raft: r.group.BecomeLeader(entries),
			clock: leaderClock{base: r.sm.Time(), nodeTime: r.now}, transferActive: r.transfer.active},
		transfer:  &r.transfer,
		quotas:    &w.quotas,
		scheduler: &w.reads,

		electedTerm: r.group.Term, storedAtElection: r.stored, predecessor: r.lastLeader, plannedTerm: r.plannedTerm,

		proposer: proposer{termEnv: t, lastProposed: r.now, lastWait: r.now,
			budget: newQueueBudget(limits.PendingBytes)},
		responder: responder{termEnv: t, leases: &l.leases, shares: &l.shares, stats: &l.stats, closed: &w.closed,
			waiters: map[waitKey][]waiter{}, streams: map[shard.Registration]StreamID{}},
		leases: lessor{termEnv: t, proposer: &l.proposer, reads: &l.reads, responder: &l.responder, stats: &l.stats,
			renewals: &w.renewals, checkpoints: &l.checkpoints},
		checkpoints: checkpointer{termEnv: t, proposer: &l.proposer, obsolete: map[shard.Registration]bool{}},
		reads:       reader{termEnv: t, dispatch: l.dispatchRead, budget: newQueueBudget(limits.ReadBytes)},
		watches: watcher{termEnv: t, schedule: l.scheduleRead, budget: &w.watchBudget,
			byName: map[string]*watchedLock{}},
		lists: lister{termEnv: t},
		source: migrationSource{termEnv: t, proposer: &l.proposer, leases: &l.leases, lists: &l.lists,
			sweep: &l.sweep},
		sweep: limitSweep{termEnv: t, proposer: &l.proposer},
		fast: fastServer{termEnv: t, quotas: &w.quotas, budget: &w.fastBudget, fetch: &l.fetch, retired: &r.retired,
			table: fastlock.NewTable(&w.fastBudget)},
		fetch: fastFetch{termEnv: t, table: &l.fast.table, fetches: &w.fastFetches},
		shares: stateShares{termEnv: t, proposer: &l.proposer,
			minHolds: share.Pool[string]{Capacity: int64(limits.MinHolds)}},
		stats: loadStats{termEnv: t},
		usage: limitUsage{termEnv: t},
	}
	r.counters.LeaderChanges++
	if r.group.Term != r.plannedTerm {
		r.counters.UnplannedElections++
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
	if l.scheduled > 0 {
		l.scheduler.failAll(l)
	}
	r.transfer.steppedDown(l.proposer.queue)
	r.rejectQueued(l.proposer.internal)
	l.source.stop()
	l.fetch.stop()
	l.fast.stop(l.electedTerm)
}

// maybeBecomeReady starts serving if the applied entry e is the first of the term.
func (l *leader) maybeBecomeReady(e *raftpb.Entry) {
	if e.GetIndex() != l.raft.FirstIndex || e.GetTerm() != l.group.Term {
		return
	}
	l.ready = true
	if t := l.sm.Time(); t > l.leaderTime() {
		l.clock = leaderClock{base: t, nodeTime: l.now}
	}
	if l.servesLocks() {
		l.leases.start()
		l.source.resume()
		l.inheritFastLocks()
	}
}

// idle reports whether the leader needs raft only for heartbeats, which quiescence requires.
func (l *leader) idle() bool {
	return l.servesLocks() && l.sm.Applied() == l.raft.LastIndex && l.reads.queue.Idle() && !l.leaving() &&
		!l.source.busy()
}

// advance submits the proposals and the ReadIndex round that are due.
func (l *leader) advance() {
	l.leases.advance()
	l.transfer.advance()
	l.sweep.advance()
	l.source.advance()
	l.sm.propose(&l.proposer)
	l.reads.advance()
}

// nextDeadline returns the next time at which [leader.advance] has work without new input, or 0.
func (l *leader) nextDeadline() Time {
	if !l.servesLocks() {
		return 0
	}
	return earliest(l.leases.nextDeadline(), l.proposer.nextDeadline(), l.reads.queue.Deadline(),
		l.source.nextDeadline())
}

func (l *leader) tick() {
	l.fast.tick()
	l.fetch.tick()
	l.watches.tick()
	l.shares.tick()
	l.maybeResign()
	if l.ready {
		l.raft.MaybeLeaveJoint(l.sm.Applied())
	}
}

// applied responds to the commands of an applied lock shard entry and delivers its events.
func (l *leader) applied(e *raftpb.Entry, size int, out *shard.ApplyResult) {
	l.maybeBecomeReady(e)
	// A leader that is deposed before it is ready has no lease table to respond from, although its proposals
	// may apply in the same step. They fail as OUTCOME_UNKNOWN.
	var p proposal
	if l.ready {
		p = l.proposer.take(e)
	}
	commands := len(out.Results)
	if len(p.ops) > 0 && p.ops[0].kind == shard.KindRaiseToken {
		commands-- // a split would not divide that load
	}
	l.stats.recordEntry(commands, size)
	for i := range p.ops {
		l.complete(&p.ops[i], &out.Results[i], p.at)
	}
	for i := range out.Events {
		l.responder.notify(&out.Events[i], p.at)
	}
	l.watches.applied(p.ops, out)
}

// complete routes a command's result to the component or client that issued it.
func (l *leader) complete(o *op, res *shard.Result, proposed Time) {
	if res.State == shard.AcquireWaiting || o.kind == shard.KindActivate {
		l.proposer.waitApplied()
	}
	switch o.kind {
	case shard.KindRaiseToken:
	case shard.KindExpire:
		if res.Status != shard.StatusOK {
			l.leases.expiryFailed(o.reg)
		}
	case shard.KindWaitTimeout, shard.KindDropIdle, shard.KindEndLockDelay:
		l.proposer.timerApplied()
	case shard.KindApplyLimit:
		l.sweep.applied(res)
	case shard.KindCheckpoint:
		l.leases.checkpointApplied(res)
	case shard.KindFreeze, shard.KindPurge, shard.KindUnfreeze, shard.KindAssign:
		l.source.applied(o, res, proposed)
		l.fast.applied(o.kind)
		l.sweep.migrated(o.kind)
	case shard.KindBeginMigration, shard.KindImport, shard.KindRejectSpan, shard.KindActivate:
		l.fast.applied(o.kind)
		l.sweep.migrated(o.kind)
		l.out.complete(CallResult{ID: o.call, Step: new(*res)})
	default:
		l.responder.complete(o, res, proposed)
	}
}
