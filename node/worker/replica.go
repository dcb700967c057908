package worker

import (
	"fmt"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/fastlock"
	"github.com/mortise-lock/mortise/node/logstore"
	"github.com/mortise-lock/mortise/node/raftgroup"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/proto/indexheap"
	"github.com/mortise-lock/mortise/shard"
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
)

// replica binds a raft group to a shard's state machine. It holds the state that outlives a term of
// leadership, and implements raftgroup.Host.
type replica struct {
	shardEnv
	w *Worker
	// leader is nil unless this replica is the leader. handleReady may replace it.
	leader *leader

	snapshots snapshotter
	transfer  transfer
	retired   retiredFastLocks
	incoming  *RaftMessage // the MsgSnap being stepped
	// postponed are the requests for transfers that wait for the end of the leader's fetch.
	postponed []Call

	// stored is the node's last stored map if this is the meta shard, whose log must reproduce that map.
	stored *placementv1.Map
	// stopped is set if the log has not. The replica then ignores all messages and handles no Ready.
	stopped bool

	dirty  bool // in Worker.dirty
	wakeAt Time // 0 unless in Worker.timers
	indexheap.Slot

	reported LeaderChange
	// lastLeader is the node of the latest known leader, or 0.
	lastLeader NodeID
	// plannedTerm is the latest term that this replica knows to have begun with a transfer or a bootstrap.
	plannedTerm               uint64
	leaderlessTicks           int
	drainAttempts, drainTicks int
	failovers                 failoverLog
	commits                   commitHistory
	captures                  []*Capture
}

func newReplica(w *Worker, c *Replica) (r *replica, err error) {
	r = &replica{w: w, stored: c.StoredMap}
	r.shardEnv = shardEnv{env: &w.env, waker: r, shard: c.Shard}
	switch {
	case c.State.Base.Index != 0:
		r.setMachine(c.Machine, c.Meta)
	case c.Shard == 0: // an uninitialized replica has an empty state until its first snapshot
		r.setMachine(nil, new(placement.Machine))
	default:
		r.setMachine(shard.New(shard.Config{ID: c.Shard}), nil)
	}
	cfg := raftgroup.Config{
		Tick: w.cfg.Tick, ElectionTick: w.cfg.ElectionTick, HeartbeatTick: w.cfg.HeartbeatTick,
		DebugLog: w.cfg.DebugLog,
	}
	r.group, err = raftgroup.New(cfg, r, &c.State, c.Peers)
	if err != nil {
		return nil, err
	}
	r.snapshots = snapshotter{shardEnv: &r.shardEnv, logBytes: r.group.Log.Bytes}
	r.transfer = transfer{shardEnv: &r.shardEnv}
	r.retired = retiredFastLocks{shardEnv: &r.shardEnv, table: fastlock.NewTable(&w.fastBudget)}
	return r, nil
}

// Wake schedules [replica.run] for this step, or for the next one if no step is running.
func (r *replica) Wake() {
	if !r.dirty {
		r.dirty = true
		r.w.dirty = append(r.w.dirty, r)
	}
}

// yield schedules [replica.run] for the next step, to continue long-running work.
func (r *replica) yield() { r.w.yielded = append(r.w.yielded, r) }

func (r *replica) Persist(a logstore.Append) {
	r.out.Appends = append(r.out.Appends, a)
}

func (r *replica) Send(to NodeID, m *raftpb.Message) {
	r.failovers.observeMessage(m)
	out := RaftMessage{Shard: r.shard, Peer: to, Msg: m}
	if to == 0 {
		r.counters.Misdirected++
	} else if m.GetType() != raftpb.MsgSnap || r.snapshots.attachFile(&out) {
		r.out.Messages = append(r.out.Messages, out)
	}
}

// receive steps an inbound raft message. It returns false if the message was invalid or ignored.
func (w *Worker) receive(m *RaftMessage) bool {
	r := w.byShard[m.Shard]
	if r != nil && r.m != nil && isFastMessage(m.Msg) {
		r.receiveFast(m.Peer, m.Msg)
		return true
	}
	if r == nil || r.stopped || m.Msg == nil || !r.group.Valid(m.Peer, m.Msg) ||
		m.Msg.GetType() == raftpb.MsgSnap && !m.hasRestoredState() {
		w.counters.Misdirected++
		if m.SnapshotFile != "" {
			w.out.RemoveFiles = append(w.out.RemoveFiles, m.SnapshotFile)
		}
		return false
	}
	if err := r.group.Log.Verify(m.Msg); err != nil {
		w.fatal(fmt.Errorf("%w: shard %d, led by node %d: %w", logstore.ErrCorrupt, r.shard, m.Peer, err))
		return false
	}
	delete(w.downUntil, m.Peer)
	if r.ignores(m.Peer, m.Msg.GetType()) {
		return false
	}
	r.failovers.observeMessage(m.Msg)
	switch m.Msg.GetType() {
	case raftpb.MsgSnap:
		r.receiveSnapshot(m)
	case raftpb.MsgTimeoutNow:
		// Raft ignores this message while a committed conf change is unapplied.
		if !r.drainReady() {
			return false
		}
		r.plannedTerm = max(r.plannedTerm, m.Msg.GetTerm()+1)
		r.group.Step(m.Msg)
	default:
		if m.Msg.GetType() == raftpb.MsgVote && len(m.Msg.GetContext()) > 0 { // from the target of a transfer
			r.plannedTerm = max(r.plannedTerm, m.Msg.GetTerm())
		}
		r.group.Step(m.Msg)
	}
	r.Wake()
	return true
}

// quiescentPollTicks is the interval at which a quiescent replica samples its commit index and retries a snapshot.
const quiescentPollTicks = 10

// tick advances the replica by one raft tick.
func (r *replica) tick(budget *raftgroup.Budget) {
	if r.stopped {
		r.leaderlessTicks++
		return
	}
	r.group.Tick(budget)
	if r.group.Quiescence.TimedOut() && r.m != nil && r.m.Stats().Holds > 0 {
		r.group.Expedite() // leases cannot be renewed without a leader
	}
	r.judgeLeader(budget)
	r.retired.tick()
	if r.excluded(r.cfg.Node) {
		r.recordFailure()
	}
	r.leaderlessTicks++
	if r.group.Lead != raft.None {
		r.leaderlessTicks = 0
	}
	if r.leader != nil {
		r.leader.tick()
	}
	if r.group.Quiescence.Active() && r.ticks%quiescentPollTicks != 0 {
		return
	}
	r.commits.observe(r.now, r.group.Log.Hard.Commit)
	if !r.dirty && (r.snapshots.due() || r.group.Raft.HasReady()) {
		r.Wake()
	}
}

// run proposes and handles Readys until raft is idle, then does one step's share of long-running work.
func (r *replica) run() {
	if r.stopped {
		return
	}
	rn := r.group.Raft
	for {
		r.resumeTransfers()
		switch {
		case r.group.Joint() && rn.HasReady():
			// Propose nothing yet. Raft may have proposed to leave the joint configuration, so the index of the next
			// proposal is unknown until this Ready has been handled.
		case r.leader != nil:
			r.leader.advance()
		default:
			r.transfer.advance()
		}
		if !rn.HasReady() {
			break
		}
		r.handleReady()
		if r.failed || r.stopped {
			return
		}
		if r.workLeft <= 0 && r.leader == nil && rn.HasReady() {
			// Continue in the next step, because a follower may have any number of entries to apply. A leader need not
			// yield: admission control bounds its backlog.
			r.yield()
			break
		}
	}
	wakeAt := r.transfer.deadline
	if l := r.leader; l != nil {
		l.source.scan()
		wakeAt = earliest(wakeAt, l.nextDeadline())
		if q := &r.group.Quiescence; q.Active() && !l.idle() {
			q.Wake()
		}
	}
	if !r.unchecked() {
		r.snapshots.maybeWrite()
	}
	if wakeAt != 0 && wakeAt <= r.now {
		wakeAt = r.now + blockedRetryInterval
	}
	r.setTimer(wakeAt)
}

// drainReady handles all pending Readys. It returns false if the worker has failed or the replica has stopped.
func (r *replica) drainReady() bool {
	for r.group.Raft.HasReady() && !r.failed && !r.stopped {
		r.handleReady()
	}
	return !r.failed && !r.stopped
}

func (r *replica) handleReady() {
	g := r.group
	rd := g.Ready()
	// A transfer from an earlier term must finish before this replica can start a new term.
	r.transfer.observeLeader()
	if r.leader == nil && g.State == raft.StateLeader {
		r.becomeLeader(rd.Entries)
	}
	for _, m := range rd.Messages {
		switch m.GetTo() {
		case raft.LocalAppendThread:
			if !raft.IsEmptySnap(m.GetSnapshot()) {
				r.installSnapshot(m.GetSnapshot().GetMetadata())
			}
			r.snapshots.appended(m.GetEntries())
			g.Append(m)
		case raft.LocalApplyThread:
			r.apply(m)
		default:
			g.Send(m)
		}
		if r.failed {
			return
		}
	}
	switch {
	case r.leader == nil:
	case g.State != raft.StateLeader:
		// Step down after applying, so that proposals committed in this Ready still get their results.
		r.stepDown()
	default:
		r.leader.reads.confirm(rd.ReadStates)
	}
	r.reportLeader()
}

// readyLeader reports whether this replica is the leader and has applied the first entry of its term.
func (r *replica) readyLeader() bool { return r.leader != nil && r.leader.ready }

// reportLeader emits a LeaderChange if the term, the leader or its readiness has changed.
func (r *replica) reportLeader() {
	now := LeaderChange{Shard: r.shard, Term: r.group.Term, Leader: r.group.LeaderNode(), Ready: r.readyLeader()}
	// An uninitialized replica may not be a member yet, so its lack of a leader means nothing.
	if now == r.reported || !r.group.Initialized() {
		return
	}
	if r.reported.Leader != now.Leader || r.reported.Term != now.Term {
		r.Log(raftgroup.LevelInfo, "leader changed", "term", now.Term, "leader", uint64(now.Leader),
			"replica", r.group.ID)
	}
	if now.Leader != 0 {
		r.lastLeader = now.Leader
		r.failovers.observeLeader(r.now, now.Term)
	}
	r.reported = now
	r.out.Leaders = append(r.out.Leaders, now)
}
