package raftgroup

import (
	"slices"
	"time"

	"github.com/mortise-lock/mortise/node/logstore"
	"github.com/mortise-lock/mortise/shard"
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
)

// Time is a reading of the node's monotonic clock, or the difference of two.
type Time = time.Duration

// NodeID identifies a node. Zero means none or unknown.
type NodeID uint64

// Peer is a replica and the node that hosts it, which never changes.
type Peer struct {
	Replica uint64
	Node    NodeID
	// Learner is the role in the placement map or in a membership request. The group's applied configuration determines
	// the actual one.
	Learner bool
}

// Host supplies a Group with the time and performs its disk writes, sends and logging.
type Host interface {
	Now() Time
	// NodeDown reports whether a node is excluded, or the connection to it failed recently.
	NodeDown(NodeID) bool
	// Persist queues a write. The host passes writes to Group.Synced, in order, once they are durable.
	Persist(logstore.Append)
	// Send queues a message for a node, which is 0 if the recipient is not in Group.Peers.
	Send(NodeID, *raftpb.Message)
	// Wake signals that the group may have a Ready.
	Wake()
	Log(level int, msg string, args ...any)
}

// Config holds the settings of a Group.
type Config struct {
	// Tick is the interval between calls of Group.Tick. ElectionTick and HeartbeatTick are as in raft.Config.
	Tick                        time.Duration
	ElectionTick, HeartbeatTick int
	// DebugLog enables raft's info and debug messages.
	DebugLog bool
}

// Group is the local member of a Raft group.
type Group struct {
	ID uint64
	// Peers maps replicas to nodes; messages to or from other replicas are dropped. The host keeps it
	// current, in the same order on all members.
	Peers []Peer
	// Raft must not be given proposals directly: Leader tracks their indexes.
	Raft *raft.RawNode
	Log  *Log
	// Quiescence determines whether raft's clock runs.
	Quiescence Quiescence

	// Term, Lead and State are as of the last Ready. Raft itself may be ahead.
	Term, Lead uint64
	State      raft.StateType

	cfg    Config
	host   Host
	shard  shard.ID
	leader *Leader            // non-nil from BecomeLeader to StepDown
	stored logstore.HardState // last submitted; its commit index may lag (W11)
	// durableTerm is the term of the last synced write, and unsyncedBytes the size of the entries in later writes.
	durableTerm   uint64
	unsyncedBytes int64
	ticks         uint64 // calls of Tick
	// leaderSilence counts the ticks since the last message from a leader, or since quiescence ended.
	leaderSilence int
	early         earlyCampaign
	voteSettles   Time   // see awaitsWinner
	nextInPlace   Time   // the earliest time of another campaignInPlace
	yielded       bool   // in the current PreVote; see breakTie
	yieldedTerm   uint64 // the last term for which this member yielded
	lastRead      readPosition
	lastReadID    uint64 // last ReadIndex context; not reused across terms
}

// New starts a member from its stored state. The caller's state machine must be at state.Base.Index.
func New(cfg Config, host Host, state *logstore.ReplicaState, peers []Peer) (g *Group, err error) {
	g = &Group{ID: state.Replica, Peers: slices.Clone(peers), Log: newLog(state), Term: state.HardState.Term,
		cfg: cfg, host: host, shard: state.Shard, durableTerm: state.HardState.Term}
	g.Quiescence.g = g
	g.Raft, err = raft.NewRawNode(&raft.Config{
		ID:                        g.ID,
		ElectionTick:              cfg.ElectionTick,
		HeartbeatTick:             cfg.HeartbeatTick,
		Storage:                   g.Log,
		Applied:                   state.Base.Index,
		AsyncStorageWrites:        true,
		MaxSizePerMsg:             1 << 20,
		MaxCommittedSizePerReady:  64 << 10, // a follower that is catching up can yield only between Readys
		MaxUncommittedEntriesSize: 64 << 20, // above the worker's admission limits
		MaxInflightMsgs:           256,
		MaxInflightBytes:          8 << 20,
		CheckQuorum:               true,
		PreVote:                   true,
		ReadOnlyOption:            raft.ReadOnlySafe,
		Logger:                    raftLogger{g},
		DisableProposalForwarding: true,
		StepDownOnRemoval:         true,
	})
	return g, err
}

// Initialized reports whether the member has a snapshot. Until then it has no log, configuration or vote (W13).
func (g *Group) Initialized() bool { return g.Log.Base.Index != 0 }

// ElectionTimeout returns the lower bound of the randomized election timeout.
func (g *Group) ElectionTimeout() Time { return Time(g.cfg.ElectionTick) * g.cfg.Tick }

// LeaderNode returns the node of the leader, or 0 if it is unknown.
func (g *Group) LeaderNode() NodeID { return g.node(g.Lead) }

// node returns the node of a replica, or 0 if it is not in Peers.
func (g *Group) node(replica uint64) NodeID {
	for _, p := range g.Peers {
		if p.Replica == replica {
			return p.Node
		}
	}
	return 0
}

// Ready returns raft's next Ready and updates Term, Lead, State and Log.Hard from it. The caller applies the
// committed entries and passes the other messages to Append or Send.
func (g *Group) Ready() raft.Ready {
	rd := g.Raft.Ready()
	if rd.HardState.GetTerm() > g.Term {
		rd.Messages = withholdVoteRequests(rd.Messages)
	}
	if !raft.IsEmptyHardState(rd.HardState) {
		g.Term = rd.HardState.GetTerm()
		g.Log.Hard = logstore.HardState{Term: g.Term, Vote: rd.HardState.GetVote(), Commit: rd.HardState.GetCommit()}
	}
	if rd.SoftState != nil {
		g.Lead, g.State = rd.SoftState.Lead, rd.SoftState.RaftState
	}
	if g.Lead != raft.None {
		g.voteSettles = 0
	}
	return rd
}
