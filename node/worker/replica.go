package worker

import (
	"fmt"

	"github.com/mortise-lock/mortise/node/logstore"
	"github.com/mortise-lock/mortise/node/raftgroup"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/shard"
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
)

// replica binds a raft group to a shard's state machine. It holds the state that outlives a term of
// leadership, and implements raftgroup.Host.
type replica struct {
	w     *Worker
	shard shard.ID
	group *raftgroup.Group
	// Installing a snapshot replaces sm and m, so they must not be cached.
	sm stateMachine
	m  *shard.Machine // the lock table behind sm; nil for the meta shard
	// leader is nil unless this replica is the leader. handleReady may replace it.
	leader *leader

	snapshots snapshotter
	transfer  transfer
	// checkpoint is the last lease checkpoint applied.
	checkpoint leaseCheckpoint
	// assign is the placement map's assignment for this shard, which the leader of any term must propose.
	assign *shard.Migration

	dirty    bool // in Worker.dirty
	wakeAt   Time // 0 unless in Worker.timers
	timerPos int

	reported LeaderChange
	// plannedTerm is the latest term for which this replica campaigned because of a transfer or a bootstrap.
	plannedTerm     uint64
	leaderlessTicks int
	commits         commitHistory
	captures        []*Capture
}

func newReplica(w *Worker, c *Replica) (r *replica, err error) {
	r = &replica{w: w, shard: c.Shard}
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
	if r.group, err = raftgroup.New(cfg, r, &c.State, c.Peers); err != nil {
		return nil, err
	}
	r.snapshots, r.transfer = snapshotter{w: w, r: r, logBytes: r.group.Log.Bytes}, transfer{w: w, r: r}
	return r, nil
}

func (r *replica) Now() Time { return r.w.now }

func (r *replica) NodeDown(n NodeID) bool { return r.w.downUntil[n] != 0 }

// Wake schedules [replica.run] for this step, or for the next one if no step is running.
func (r *replica) Wake() {
	if !r.dirty {
		r.dirty = true
		r.w.dirty = append(r.w.dirty, r)
	}
}

// yield schedules [replica.run] for the next step, to continue long-running work.
func (r *replica) yield() { r.w.yielded = append(r.w.yielded, r) }

func (r *replica) Log(level int, msg string, args ...any) {
	r.w.logs = append(r.w.logs, Log{Level: level, Shard: r.shard, Message: msg, Args: args})
}

func (r *replica) Persist(a logstore.Append) {
	r.w.out.Appends = append(r.w.out.Appends, a)
}

func (r *replica) Send(to NodeID, m *raftpb.Message) {
	out := RaftMessage{Shard: r.shard, Peer: to, Msg: m}
	if to == 0 {
		r.w.counters.Misdirected++
	} else if m.GetType() != raftpb.MsgSnap || r.snapshots.attachFile(&out) {
		r.w.out.Messages = append(r.w.out.Messages, out)
	}
}

// receive steps an inbound raft message. Invalid messages are counted and dropped, and yield false.
func (w *Worker) receive(m *RaftMessage) bool {
	r := w.byShard[m.Shard]
	if r == nil || m.Msg == nil || !r.group.Valid(m.Peer, m.Msg) ||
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
	switch m.Msg.GetType() {
	case raftpb.MsgSnap:
		r.snapshots.receive(m)
	case raftpb.MsgTimeoutNow:
		// Raft ignores this message while a committed conf change is unapplied.
		if !r.drainReady() {
			return false
		}
		r.plannedTerm = max(r.plannedTerm, m.Msg.GetTerm()+1)
		r.group.Step(m.Msg)
	default:
		r.group.Step(m.Msg)
	}
	r.Wake()
	return true
}

// quiescentPollTicks is the interval at which a quiescent replica samples its commit index and retries a snapshot.
const quiescentPollTicks = 10

// tick advances the replica by one raft tick.
func (r *replica) tick(budget *raftgroup.Budget) {
	r.group.Tick(budget)
	if r.group.Quiescence.TimedOut() && r.m != nil && r.m.Stats().Holds > 0 {
		r.group.Expedite() // leases cannot be renewed without a leader
	}
	if r.leaderlessTicks++; r.group.Lead != raft.None {
		r.leaderlessTicks = 0
	}
	if r.leader != nil {
		r.leader.tick()
	}
	if r.group.Quiescence.Active() && r.w.ticks%quiescentPollTicks != 0 {
		return
	}
	r.commits.observe(r.w.now, r.group.Log.Hard.Commit)
	if !r.dirty && (r.snapshots.due() || r.group.Raft.HasReady()) {
		r.Wake()
	}
}

// run proposes and handles Readys until raft is idle, then does one step's share of long-running work.
func (r *replica) run() {
	rn := r.group.Raft
	for {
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
		if r.handleReady(); r.w.failed {
			return
		}
		if r.w.budget <= 0 && r.leader == nil && rn.HasReady() {
			// Continue in the next step, because a follower may have any number of entries to apply. A leader need not
			// yield: admission control bounds its backlog.
			r.yield()
			break
		}
	}
	wakeAt := r.transfer.deadline
	if l := r.leader; l != nil {
		l.reads.serveInventories()
		l.lists.scan()
		l.source.scan()
		wakeAt = earliest(wakeAt, l.nextDeadline())
		if q := &r.group.Quiescence; q.Active() && !l.idle() {
			q.Wake()
		}
	}
	r.snapshots.maybeWrite()
	if wakeAt != 0 && wakeAt <= r.w.now {
		wakeAt = r.w.now + blockedRetryInterval
	}
	r.w.timers.set(r, wakeAt)
}

// drainReady handles all pending Readys. It returns false if the worker has failed.
func (r *replica) drainReady() bool {
	for r.group.Raft.HasReady() && !r.w.failed {
		r.handleReady()
	}
	return !r.w.failed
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
			r.snapshots.beforeAppend(m)
			g.Append(m)
		case raft.LocalApplyThread:
			r.apply(m)
		default:
			g.Send(m)
		}
		if r.w.failed {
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
	r.reported = now
	r.w.out.Leaders = append(r.w.out.Leaders, now)
}
