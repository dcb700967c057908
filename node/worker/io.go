package worker

import (
	"io"

	"github.com/mortise-lock/mortise/node/logstore"
	"github.com/mortise-lock/mortise/node/raftgroup"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/quota"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/shard"
	"go.etcd.io/raft/v3/raftpb"
)

// Time is the node's monotonic clock in nanoseconds since an arbitrary start;
// the worker never reads a clock itself.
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

// Renewals is a batch of session heartbeats from a gateway stream. A worker ignores the shards that it does not host.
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

// Transfer requests a leadership transfer. ID must not be 0. The result is reported in Output.Transfers.
type Transfer struct {
	ID    uint64
	Shard shard.ID
	To    NodeID
}

// TransferDone is the result of a Transfer. Err is nil if the target became the leader.
type TransferDone struct {
	ID     uint64
	Leader NodeID
	Err    error
}

// Placement is the part of the placement map that describes all of this worker's shards. Unlisted local replicas are
// destroyed, and missing learners are created. The host must persist the map first, so that a restart does not revert
// it. Old generations are ignored.
type Placement struct {
	Generation uint64
	// ClusterVersion determines the commands that leaders may propose.
	ClusterVersion uint32
	Shards         []PlacedShard
	// Quotas are the cluster's quotas. Nil keeps the current ones.
	Quotas *quota.Table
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
}

// SetMembers requests a membership for a shard. The leader proposes the next conf change towards it, unless
// one is pending, and reports the current members in Output.MembersSet. Repeat the request until [MembersSet.Settled]
// is set.
type SetMembers struct {
	ID      uint64
	Shard   shard.ID
	Members []Peer
	// Configuration is the fingerprint from the response on which Members is based. A request with a stale
	// fingerprint changes nothing.
	Configuration uint64
}

// MembersSet is the response to a SetMembers. It describes the applied configuration.
type MembersSet struct {
	ID uint64
	// Err is ErrNotLeader, or ErrOverloaded; then only Leader and Term are set.
	Err     error
	Leader  NodeID
	Term    uint64
	Members []Member
	// Joint is set in a joint configuration, which the group leaves automatically.
	Joint bool
	// Settled is set if the members are as requested and no conf change is pending.
	Settled bool
	// Rejected is the reason why the leader declined to propose the change, or empty.
	Rejected string
	// Configuration is a fingerprint of the members and their roles.
	Configuration uint64
}

// DriveMigration requests that a shard migrate names to another shard. The leader keeps starting spans as
// long as the request is repeated at least every 5 s. It reports progress in Output.MigrationProgress after a
// ReadIndex round.
type DriveMigration struct {
	ID    uint64
	Shard shard.ID
	// Migration is the migration's ID. A shard takes part in one migration at a time, so its migrations with lower IDs
	// are completed.
	Migration uint64
	To        shard.ID // the destination
	// Remote is set if the destination is in another region.
	Remote bool
	// Names must be disjoint.
	Names []shard.Selector
	// Stop completes the migration without starting further spans.
	Stop bool
	// Abandon completes the migration without To, which has lost its quorum and serves no name until this shard has
	// responded. Shard may then be the destination. It keeps the names that it owns, including frozen ones.
	Abandon bool
}

// MigrationProgress is the response to a DriveMigration.
type MigrationProgress struct {
	ID uint64
	// Err is ErrNotLeader or ErrOverloaded; then only Leader and Term are set.
	Err    error
	Leader NodeID
	Term   uint64
	// Moved is the subset of the requested names that the shard no longer owns.
	Moved []shard.Selector
	// Completed is set once no span of the migration is frozen and no delayed command can freeze one.
	Completed bool
	// NamesMoved counts the locks that this leader has migrated. NamesTotal estimates that count at completion.
	NamesMoved, NamesTotal uint64
	// BlockedReason describes why the migration is blocked, or is empty.
	BlockedReason string
	// ExceededLimit is the limit of the destination that rejected the latest span, or empty.
	ExceededLimit string
}

// MigrationStep is a Begin, Import or Reject command for a migration's destination. The host delivers it from
// the source leader's Output to the Input of the destination's leader. The source resends lost steps.
type MigrationStep struct {
	// ID is unique among the steps of one worker since its start.
	ID        uint64
	Shard     shard.ID
	Kind      shard.Kind
	Migration *shard.Migration
}

// MigrationStepDone is the response to a MigrationStep.
type MigrationStepDone struct {
	ID uint64
	// Err is ErrNotLeader (with Leader, if known) or ErrOverloaded if the step was not proposed, and
	// ErrOutcomeUnknown if it may have applied. If Err is nil, Result and Result.Migration are set.
	Err    error
	Leader NodeID
	Result shard.Result
}

// MapProposal proposes a change of the placement map (meta shard only).
type MapProposal struct {
	ID uint64
	// Data is a placement command, encoded by package placement.
	Data []byte
}

// MapProposed is the result of a MapProposal. After ErrOutcomeUnknown, check the map before retrying.
type MapProposed struct {
	ID  uint64
	Map *placementv1.Map
	Err error
}

// Input holds the events since the last step. The caller may reuse the slices after Step, but not the values
// that their elements point to.
type Input struct {
	Now Time
	// WallMS is the Unix time in milliseconds. It is used for display only.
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
	PeersDown      []NodeID
	Transfers      []Transfer
	MapProposals   []MapProposal
	SetMembers     []SetMembers
	DriveMigration []DriveMigration
	// MigrationSteps are requests to local destination shards. MigrationStepsDone are the responses to
	// Output.MigrationSteps.
	MigrationSteps     []MigrationStep
	MigrationStepsDone []MigrationStepDone
	// Placement is nil when there is no newer map.
	Placement *Placement
	// Draining makes the worker transfer all leaderships away. It must be set in every step of a drain.
	Draining bool
	// DiskStalled is set while a file operation on this node hangs. All leaders resign, including idle ones.
	DiskStalled bool
}

// Reply is a message for one gateway stream.
type Reply struct {
	Stream StreamID
	// Exactly one of these is set.
	Response *nodev1.Response
	Renewed  *nodev1.Renewed
	Push     *nodev1.Push
}

// WriteSnapshot instructs the host to write a snapshot to File atomically and durably, in the background, and
// to report SnapshotWritten. SnapshotPolicy.Concurrent bounds the writes in progress.
type WriteSnapshot struct {
	Shard shard.ID
	File  string
	Index uint64
	// Snapshot may be used from another goroutine. The host must close it.
	Snapshot interface {
		WriteSnapshot(w io.Writer) (int64, error)
		Close()
	}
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
	Appends           []logstore.Append
	Messages          []RaftMessage
	Replies           []Reply
	Snapshots         []WriteSnapshot
	RemoveFiles       []string
	Leaders           []LeaderChange
	Transfers         []TransferDone
	MapProposed       []MapProposed
	MembersSet        []MembersSet
	MigrationProgress []MigrationProgress
	// MigrationSteps must be delivered to the leaders of their shards, which may be on this node.
	// MigrationStepsDone are the responses to Input.MigrationSteps.
	MigrationSteps     []MigrationStep
	MigrationStepsDone []MigrationStepDone
	// Losses are the holds that expired or that an admin ended, in the shards led here. Their time is not set.
	Losses []*placementv1.Loss
	// Map is set when a newer placement map was applied (meta shard).
	Map  *placementv1.Map
	Logs []Log
	// Next is the latest time for the next Step, or 0 if the next tick suffices.
	Next Time
	// Drained is set during a drain once no transferable leadership remains.
	Drained bool
	// Fatal requires the node to stop immediately, for example after corruption or an unknown command. If it
	// wraps logstore.ErrCorrupt, the node must not restart on the same storage.
	Fatal error
}

func (o *Output) reset() {
	*o = Output{
		Appends: emptied(o.Appends), Messages: emptied(o.Messages), Replies: emptied(o.Replies),
		Snapshots: emptied(o.Snapshots), MapProposed: emptied(o.MapProposed), MembersSet: emptied(o.MembersSet),
		MigrationProgress: emptied(o.MigrationProgress), MigrationSteps: emptied(o.MigrationSteps),
		MigrationStepsDone: emptied(o.MigrationStepsDone), Losses: emptied(o.Losses),
		RemoveFiles: o.RemoveFiles[:0], Leaders: o.Leaders[:0], Transfers: o.Transfers[:0], Logs: o.Logs[:0],
	}
}

// emptied truncates s for reuse and drops the references of its elements.
func emptied[T any](s []T) []T {
	clear(s)
	return s[:0]
}
