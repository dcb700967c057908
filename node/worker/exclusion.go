package worker

import (
	"github.com/mortise-lock/mortise/node/raftgroup"
	"github.com/mortise-lock/mortise/placement/load"
	"go.etcd.io/raft/v3/raftpb"
)

// Followers turn the partial failure of a leader into a total one, which Raft handles. Safety does not depend on these
// rules, because they only drop messages. See docs/internals/handover.md.

// stuckTicks is how long a shard may make no progress before a replica stops trusting the probes. It allows for the
// replacement of a failed connection, and for a follower's report of a stalled disk.
const stuckTicks = 50

// tolerance exempts a node from exclusion until a tick.
type tolerance struct {
	node  NodeID
	until uint64
}

// excluded reports whether the voters would rather hold an election than be led from a node.
func (r *shardEnv) excluded(n NodeID) bool {
	if !r.peers.Suspected(uint64(n)) || n == r.tolerated.node && r.ticks < r.tolerated.until {
		return false
	}
	return r.peers.Excludes(uint64(n), r.voterNodes())
}

// voterNodes returns the nodes of the voters. The result is valid until the next call.
func (r *shardEnv) voterNodes() []uint64 {
	r.nodes = r.nodes[:0]
	for _, p := range r.group.Peers {
		if r.group.IsIncomingVoter(p.Replica) {
			r.nodes = append(r.nodes, uint64(p.Node))
		}
	}
	return r.nodes
}

// replaceable reports whether the other voters could commit without this leader, according to both probes and Raft.
func (l *leader) replaceable() bool {
	storesEntries := func(p Peer) bool { return l.impairmentOf(p.Node) < load.Stopping }
	return l.peers.Replaceable(uint64(l.cfg.Node), l.voterNodes()) && l.raft.Replaceable(storesEntries)
}

// ignores reports whether to drop a message because an excluded node would keep or win the leadership with it. That
// node remains a follower like any other.
func (r *replica) ignores(from NodeID, t raftpb.MessageType) bool {
	leads := t == raftpb.MsgApp || t == raftpb.MsgHeartbeat || t == raftpb.MsgPreVote
	if !leads || !r.excluded(from) {
		return false
	}
	if r.leaderlessTicks < stuckTicks {
		return true
	}
	// The other voters answer probes but cannot elect a leader, for example because one of them has no log yet.
	r.tolerated = tolerance{from, r.ticks + recoveryTicks}
	r.Log(raftgroup.LevelWarn, "no other leader was elected; accepting a late one", "leader", uint64(from))
	return false
}

// judgeLeader starts an early election if the leader is excluded. A quiescent shard without holds waits for its
// timeout instead, so that the elections that matter come first.
func (r *replica) judgeLeader(budget *raftgroup.Budget) {
	if r.group.Quiescence.Active() && r.m != nil && r.m.Stats().Holds == 0 {
		return
	}
	if n := r.remoteLeader(); n != 0 && r.excluded(n) && r.group.ReportDown(n, budget) {
		r.counters.LeadersExcluded++
		r.Log(raftgroup.LevelWarn, "the leader answers probes late; electing another",
			"leader", uint64(n))
	}
}

// stuckTimer counts the ticks for which a leader's applied index has not moved.
type stuckTimer struct {
	applied uint64
	ticks   int
}

// maybeResign ends a term in which the leader applies nothing, although a majority of other voters is timely. Followers
// cannot see this fault: appends, or a full backlog of the leader's own writes, can hang while heartbeats and probes
// pass. It must be called on every tick.
func (l *leader) maybeResign() {
	applied := l.sm.Applied()
	if applied != l.stuck.applied || applied == l.raft.LastIndex || l.raft.Resigned() || !l.replaceable() {
		l.stuck = stuckTimer{applied: applied}
		return
	}
	l.stuck.ticks++
	if l.stuck.ticks < stuckTicks {
		return
	}
	l.Log(raftgroup.LevelWarn, "the followers respond but no entry completes: giving up the leadership")
	l.recordFailure()
	if l.transfer.active() {
		l.transfer.abort(ErrTransferFailed)
	}
	l.raft.Resign()
}

// recordFailure keeps leaders away from this node, which has been excluded or has resigned.
func (e *env) recordFailure() {
	e.condition.failed, e.condition.recoveredAt = true, e.ticks+recoveryTicks
}
