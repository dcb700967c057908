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
func (r *shardEnv) excluded(n NodeID) bool { return !r.tolerates(n) && r.probesExclude(n) }

func (r *shardEnv) tolerates(n NodeID) bool {
	return n == r.tolerated.node && r.ticks < r.tolerated.until
}

func (r *shardEnv) probesExclude(n NodeID) bool {
	if !r.peers.Suspected(uint64(n)) {
		return false
	}
	return r.peers.Excludes(uint64(n), r.voterNodes())
}

func (r *shardEnv) voterNodes() []uint64 {
	voters := make([]uint64, 0, 8)
	for _, p := range r.group.Peers {
		if r.group.IsIncomingVoter(p.Replica) {
			voters = append(voters, uint64(p.Node))
		}
	}
	return voters
}

// replaceable reports whether the other voters below an impairment could commit without this leader.
func (l *leader) replaceable(limit load.Impairment) bool {
	return l.raft.Replaceable(func(p Peer) bool {
		return l.impairmentOf(p.Node) < limit && !l.peers.Waits(uint64(p.Node))
	})
}

// ignores reports whether to drop a message because an excluded node would keep or win the leadership with it. That
// node remains a follower like any other.
func (r *replica) ignores(from NodeID, t raftpb.MessageType) bool {
	leads := t == raftpb.MsgApp || t == raftpb.MsgHeartbeat || t == raftpb.MsgPreVote
	if !leads || !r.excluded(from) {
		return t == raftpb.MsgPreVote && r.refusesReelection(from)
	}
	if r.leaderlessTicks < stuckTicks {
		return true
	}
	// The other voters answer probes but cannot elect a leader, for example because one of them has no log yet.
	r.tolerated = tolerance{from, r.ticks + stuckTicks}
	r.Log(raftgroup.LevelWarn, "no other leader was elected; accepting a late one", "leader", uint64(from))
	return false
}

// refusesReelection reports whether a candidate is the last leader, and the other voters can elect a successor. A
// leader campaigns only after it has failed, which is evidence about its Raft streams that the probes may lack.
func (r *replica) refusesReelection(n NodeID) bool {
	return n == r.lastLeader && r.leaderlessTicks < 3*r.cfg.ElectionTick && !r.tolerates(n) &&
		r.peers.Replaceable(uint64(n), r.voterNodes())
}

// judgeLeader starts an early election if the leader is excluded. It must be called on every tick.
func (r *replica) judgeLeader(budget *raftgroup.Budget) {
	switch n := r.remoteLeader(); {
	case n == 0 || !r.probesExclude(n):
	case r.tolerates(n):
		r.tolerated.until = r.ticks + stuckTicks // another attempt would only repeat the outage
	case r.group.Quiescence.Active() && r.m != nil && r.m.Stats().Holds == 0:
		// The shard waits for its timeout, so that the elections that matter come first.
	case r.group.ReportDown(n, budget):
		r.counters.LeadersExcluded++
		r.Log(raftgroup.LevelWarn, "the leader is late or stalled; electing another", "leader", uint64(n))
	}
}

// stuckTimer counts the ticks for which a leader's applied index has not moved.
type stuckTimer struct {
	applied uint64
	ticks   int
}

// maybeResign ends a term in which the leader applies nothing, although a majority of other voters responds. Followers
// cannot see this fault: appends, or a full backlog of the leader's own writes, can hang while heartbeats and probes
// pass. It must be called on every tick.
func (l *leader) maybeResign() {
	applied := l.sm.Applied()
	if applied != l.stuck.applied || applied == l.raft.LastIndex || l.raft.Resigned() ||
		!l.replaceable(load.Rejecting) {
		l.stuck = stuckTimer{applied: applied}
		return
	}
	l.stuck.ticks++
	if l.stuck.ticks < stuckTicks {
		return
	}
	l.Log(raftgroup.LevelWarn, "the followers respond but no entry completes: giving up the leadership")
	// If appends hang on all links, this impairment keeps the successor from resigning in turn.
	l.condition.resignedUntil = l.ticks + recoveryTicks
	l.recordFailure()
	if l.transfer.active() {
		l.transfer.abort(ErrTransferFailed)
	}
	l.raft.Resign()
}

// recordFailure keeps leaders away from this node, which has been excluded or has resigned.
func (e *env) recordFailure() {
	e.condition.unfitTicks++
	e.condition.recoveredAt = e.ticks + recoveryTicks
}
