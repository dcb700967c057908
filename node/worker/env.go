package worker

import (
	"github.com/mortise-lock/mortise/internal/network/peertable"
	"github.com/mortise-lock/mortise/node/raftgroup"
	"github.com/mortise-lock/mortise/shard"
)

// env is the context of a step, which all components of a worker share. Only the Worker writes it, except for
// stepOutput.
type env struct {
	cfg            Config
	now            Time
	ticks          uint64
	in             *Input       // nil between steps
	clusterVersion uint32       // of the last Placement
	tokenLead      uint64       // of the last Placement
	mapGeneration  uint64       // of the last Placement
	permitLimits   PermitLimits // of the last Placement
	clocks         peerClocks
	numReplicas    int
	condition      condition
	peers          peertable.View // Input.Peers
	draining       bool
	downUntil      map[NodeID]uint64 // tick until which a node counts as down
	failed         bool

	stepOutput
}

// stepOutput is the part of env that every component may write.
type stepOutput struct {
	out *Output // nil between steps
	// logs buffers Output.Logs, because raft also logs outside Step, in New.
	logs     []Log
	counters Counters
	// workLeft is the rest of this step's budget, counted in applied commands and in records that reads visit.
	workLeft       int
	snapshotWrites int    // in progress
	lastStepID     uint64 // of the last migration step sent

	// Buffers that are reused between calls.
	applyResult shard.ApplyResult
	scratch     []byte
	commands    []shard.Command
	expired     []shard.Registration
}

// fatal stops the worker permanently, because continuing could make replicas diverge.
func (e *env) fatal(err error) {
	if !e.failed {
		e.failed = true
		e.out.Fatal = err
	}
}

// enabled reports whether every replica can decode the command. A stale cluster version errs on the safe side.
func (e *env) enabled(c *shard.Command) bool { return c.ClusterVersion() <= max(1, e.clusterVersion) }

// shardEnv is the context that the components of a replica share.
type shardEnv struct {
	*env
	waker
	shard shard.ID
	group *raftgroup.Group
	// Installing a snapshot replaces sm and m, so they must not be cached.
	sm stateMachine
	m  *shard.Machine // the lock table behind sm; nil for the meta shard
	// assign is the placement map's assignment for this shard, which the leader of any term must propose.
	assign *shard.Migration
	// tolerated is the node that may lead although the voters exclude it; see replica.ignores.
	tolerated tolerance
}

// waker schedules a replica: Wake for this step, and yield for the next one.
type waker interface {
	Wake()
	yield()
}

func (r *shardEnv) Now() Time { return r.now }

func (r *shardEnv) NodeDown(n NodeID) bool { return r.downUntil[n] != 0 || r.excluded(n) }

func (r *shardEnv) Log(level int, msg string, args ...any) {
	r.logs = append(r.logs, Log{Level: level, Shard: r.shard, Message: msg, Args: args})
}

// awaitsAssignment reports whether the map has an assignment for the lock shard that has not applied yet.
func (r *shardEnv) awaitsAssignment() bool {
	return r.assign != nil && r.m.CompletedBelow() <= r.assign.ID
}

// setAssignment replaces the pending assignment. a is nil if there is none.
func (r *shardEnv) setAssignment(a *shard.Migration) { r.assign = a }

// termEnv is the context that the components of a leader share.
type termEnv struct {
	*shardEnv
	raft *raftgroup.Leader
	// ready is set once the term's first entry has applied, and with it all entries of earlier terms (W3).
	ready bool
	clock leaderClock
	// transferActive reports whether a planned leadership transfer is in progress.
	transferActive func() bool
	// finds belongs to the watcher. Every description of a lock shows the pools that wait for it.
	finds blockedFinds
}

// leaderClock maps the node's clock to leader time. It holds simultaneous readings of the two.
type leaderClock struct {
	base     shard.LeaderTime
	nodeTime Time
}

// leaderTime returns the current leader time, which continues from the largest time in the log.
func (t *termEnv) leaderTime() shard.LeaderTime {
	return t.clock.base + shard.LeaderTime(t.now-t.clock.nodeTime)
}

// servesLocks reports whether this is the ready leader of a lock shard.
func (t *termEnv) servesLocks() bool { return t.ready && t.m != nil }

// leaving reports whether the leader is giving up leadership. It then proposes no commands: raft drops
// proposals during a transfer, and its target must catch up.
func (t *termEnv) leaving() bool {
	return t.transferActive() || t.raft.Resigned() || t.raft.Outgoing()
}
