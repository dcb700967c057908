package worker

import (
	"io"

	"github.com/mortise-lock/mortise/internal/network/peertable"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/quota"
	"github.com/mortise-lock/mortise/node/logstore"
	"github.com/mortise-lock/mortise/node/raftgroup"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/load"
	"github.com/mortise-lock/mortise/shard"
	"go.etcd.io/raft/v3/raftpb"
)

// Time is the node's monotonic clock since an arbitrary start. The worker never reads a clock itself.
type Time = raftgroup.Time

// StreamID identifies a gateway stream on this node. IDs are non-zero and never reused.
type StreamID uint64

// NodeID identifies a node.
type NodeID = raftgroup.NodeID

// Peer is a replica and the node that hosts it.
type Peer = raftgroup.Peer

// Member is a leader's view of a replica.
type Member = raftgroup.Member

// Beat is a quiescent leader's heartbeat for one follower.
type Beat = raftgroup.Beat

// RaftMessage is a raft message with its envelope. From and To within Msg are
// replica ids.
type RaftMessage struct {
	Shard shard.ID
	// Peer is the sender of an inbound message or the recipient of an outbound one.
	Peer NodeID
	Msg  *raftpb.Message
	// Beats makes the message a round of beats (MsgHeartbeat) or the response to one (MsgHeartbeatResp). Msg.Index is
	// then the round's number, and Shard is unused: the host passes each beat to the worker of its own shard.
	Beats []Beat
	// WallMS is the sender's wall clock when it sent an inbound message, or 0. The transport sets it.
	WallMS int64
	// SnapshotFile is set on MsgSnap only. Outbound: the local file to stream.
	// Inbound: the received and verified local file, already durable.
	SnapshotFile string
	// An inbound MsgSnap must carry the state restored from SnapshotFile at the snapshot's index: Restored
	// for a lock shard, RestoredMap for the meta shard. Otherwise it is dropped and its file removed.
	Restored    *shard.Machine
	RestoredMap *placement.Machine
}

// Request is a command or read from a gateway stream. The host sends a Locate to every worker and merges
// their responses.
type Request struct {
	Stream StreamID
	Req    *nodev1.Request
}

// Renewals is a batch of session renewals from a gateway stream. A worker ignores the shards that it does not host.
type Renewals struct {
	Stream StreamID
	Batch  *nodev1.RenewBatch
}

// SnapshotWritten reports the result of a [WriteSnapshot].
type SnapshotWritten struct {
	Shard shard.ID
	File  string
	Index uint64
	Bytes int64
	Err   error
}

// SnapshotSent reports the end of streaming a snapshot to a peer.
type SnapshotSent struct {
	Shard   shard.ID
	Replica uint64
	Err     error
	// Damaged is set if the local file is corrupt.
	Damaged bool
}

// Placement is the part of the placement map that describes all of this worker's shards. Unlisted local replicas are
// destroyed, and missing learners are created. The host must persist the map first, so that a restart does not revert
// it. Old generations are ignored.
type Placement struct {
	Generation uint64
	// ClusterVersion determines the commands that leaders may propose.
	ClusterVersion uint32
	// TokenLead is that of the map.
	TokenLead uint64
	Shards    []PlacedShard
	// Drained lists the nodes that are draining or decommissioning.
	Drained []NodeID
	// Quotas are the cluster's quotas. Nil keeps the current ones.
	Quotas *quota.Table
	// PermitLimits must keep its table while the limits do not change.
	PermitLimits PermitLimits
}

// PlacedShard lists a shard's replicas, in map order.
type PlacedShard struct {
	Shard    shard.ID
	Replicas []Peer
	// Bootstrap is the bootstrap replica with its initial state, if it belongs on this node. It is created
	// unless it exists.
	Bootstrap *Replica
	// Assign is the ownership assignment that the map imposes on the shard, or nil. The leader proposes it
	// ahead of client commands.
	Assign *shard.Migration
	// StoredMap is as in Replica.
	StoredMap *placementv1.Map
}

// Call is a request of the control plane to a shard's leader. Output.Results gets one [CallResult] with its ID.
type Call struct {
	// ID must not be 0.
	ID    uint64
	Shard shard.ID

	// Exactly one of the remaining fields is set.

	// TransferTo is the node that should take over the leadership.
	TransferTo NodeID
	// Propose is a command for the meta shard.
	Propose placement.Command
	// SetMembers makes the leader propose the next conf change towards the requested members, unless one is pending.
	SetMembers *nodev1.SetMembersRequest
	// DriveMigration is a migration whose [placement.LeadingShard] is Shard. The leader keeps starting spans as long
	// as the call is repeated at least every 5 s.
	DriveMigration *placementv1.Migration
	// Step is a command of a migration's source for its destination; see IsMigrationStep. The source resends lost
	// steps.
	Step *shard.Command
}

// CallResult is the result of the [Call] with the same ID.
type CallResult struct {
	ID uint64
	// Err is one of this package's errors, or the *placement.RuleError that rejected a proposed command.
	Err error
	// Leader is the leader's node, if known. It is set with ErrNotLeader, and after a transfer.
	Leader NodeID
	// Map is the map after a proposed command has applied.
	Map *placementv1.Map
	// These are set for the corresponding calls, unless Err is.
	Members   *nodev1.SetMembersResponse
	Migration *nodev1.DriveMigrationResponse
	Step      *shard.Result
}

// Input holds the events since the last step. The caller may reuse the slices after Step, but not the values
// that their elements point to.
type Input struct {
	Now Time
	// WallMS is the Unix time in milliseconds. Leases do not depend on it.
	WallMS int64
	// Ticks is how many raft ticks (100 ms) have passed since the last step;
	// the caller keeps it below the election timeout.
	Ticks int
	// ProcessPause is the length of a detected process pause, in nanoseconds. Lease deadlines are extended by it.
	ProcessPause  int64
	Messages      []RaftMessage
	Requests      []Request
	Renewals      []Renewals
	StreamsClosed []StreamID
	// Synced are the writes from Output.Appends that became durable, in order.
	Synced           []logstore.Append
	SnapshotsWritten []SnapshotWritten
	SnapshotsSent    []SnapshotSent
	// Unreachable are peers to which a message was dropped.
	Unreachable []NodeID
	// PeersDown are nodes whose connection just failed. Followers of leaders on them campaign early.
	PeersDown []NodeID
	Calls     []Call
	// StepResults are the results of Output.MigrationSteps.
	StepResults []CallResult
	// Placement is nil when there is no newer map.
	Placement *Placement
	// Draining makes the worker transfer all leaderships away. It must be set in every step of a drain.
	Draining bool
	// DiskStalled is set while a file operation on this node hangs.
	DiskStalled bool
	// Impairment is the reason, other than those two, for which the node should not lead.
	Impairment load.Impairment
	// LowOnSpace is set while this node's disk is nearly full, which makes its leaders reject new locks.
	LowOnSpace bool
	// Peers has the states of this node and of those that it hears.
	Peers peertable.View
}

// Reply is a message for one gateway stream.
type Reply struct {
	Stream StreamID
	// Exactly one of these is set.
	Response *nodev1.Response
	Renewed  *nodev1.Renewed
	Hint     *nodev1.LossHint
	// Account is that of the request, for a renewal or the result of a read.
	Account string
}

// WriteSnapshot instructs the host to write a snapshot to File atomically and durably, in the background, and
// to report SnapshotWritten. SnapshotPolicy.Concurrent bounds the writes in progress.
type WriteSnapshot struct {
	Shard shard.ID
	File  string
	Index uint64
	// Snapshot may be used from another goroutine. The host must close it.
	Snapshot MachineSnapshot
}

// MachineSnapshot is the state of a shard at one index.
type MachineSnapshot interface {
	io.WriterTo
	StateView
}

// LeaderChange reports a replica's new view of its shard's leader.
type LeaderChange struct {
	Shard shard.ID
	Term  uint64
	// Leader is 0 when unknown.
	Leader NodeID
	// Ready is set if this node is the leader and has applied the first entry of its term.
	Ready bool
	// Gone is set if the local replica was destroyed. Only Shard is valid then.
	Gone bool
}

// Log is one structured log line about a state change.
type Log struct {
	Level   int // slog levels
	Message string
	Shard   shard.ID
	Args    []any
}

// Output holds the work that a step leaves to the caller. The caller submits Appends to the log store and sends
// Messages without waiting for the disk. The next Step reuses the slices, but never modifies the values that their
// elements point to.
type Output struct {
	Appends     []logstore.Append
	Messages    []RaftMessage
	Replies     []Reply
	Snapshots   []WriteSnapshot
	RemoveFiles []string
	Leaders     []LeaderChange
	Results     []CallResult
	// MigrationSteps must be delivered to the leaders of their shards, which may be on this node. Their IDs are unique
	// among the steps of this worker since its start.
	MigrationSteps []Call
	// Losses are the expiries in the shards led here, and what admins ended in all shards.
	Losses []Loss
	// Waits are the waits that ended in those shards.
	Waits []EndedWait
	// Map is set when a newer placement map was applied (meta shard).
	Map  *placementv1.Map
	Logs []Log
	// Next is the latest time for the next Step, or 0 if the next tick suffices.
	Next Time
	// Impairment is what the node must tell its peers. It outlasts that of the input.
	Impairment load.Impairment
	// Drained is set during a drain once no transferable leadership remains.
	Drained bool
	// Fatal requires the node to stop immediately, for example after corruption or an unknown command. If it
	// wraps logstore.ErrCorrupt, the node must not restart on the same storage.
	Fatal error
}

func (o *Output) reset() {
	*o = Output{
		Appends: emptied(o.Appends), Messages: emptied(o.Messages), Replies: emptied(o.Replies),
		Snapshots: emptied(o.Snapshots), Results: emptied(o.Results), MigrationSteps: emptied(o.MigrationSteps),
		Losses: emptied(o.Losses), Waits: emptied(o.Waits),
		RemoveFiles: o.RemoveFiles[:0], Leaders: o.Leaders[:0], Logs: o.Logs[:0],
	}
}

func (o *Output) complete(r CallResult) { o.Results = append(o.Results, r) }

// emptied truncates s for reuse and drops the references of its elements.
func emptied[T any](s []T) []T {
	clear(s)
	return s[:0]
}
