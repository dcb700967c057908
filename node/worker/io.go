package worker

import (
	"github.com/mortise-lock/mortise/node/logstore"
	"github.com/mortise-lock/mortise/placement"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/shard"
	"go.etcd.io/raft/v3/raftpb"
)

// Time is the node's monotonic clock in nanoseconds since an arbitrary start;
// the worker never reads a clock itself.
type Time int64

// StreamID names one gateway stream of this node; never reused.
type StreamID uint64

// NodeID names a node.
type NodeID uint64

// RaftMessage is a raft message with its envelope. From and To within Msg are
// replica ids.
type RaftMessage struct {
	Shard shard.ID
	// Peer is the node it came from, or goes to.
	Peer NodeID
	Msg  *raftpb.Message
	// SnapshotFile is set on MsgSnap only. Outbound: the local file to stream.
	// Inbound: the received and verified local file, already durable.
	SnapshotFile string
	// Inbound MsgSnap only: the state restored from SnapshotFile, its Applied
	// equal to the snapshot's index. Restored for a lock shard, RestoredMap for
	// the meta shard. A message without it is dropped and its file removed.
	Restored    *shard.Machine
	RestoredMap *placement.Machine
}

// Request is one command or read that came by a gateway stream. Locate goes to
// every worker of the node: each answers for its own shards, and the host joins
// the answers.
type Request struct {
	Stream StreamID
	Req    *nodev1.Request
}

// Renewals are heartbeats that came by a gateway stream. Every worker of the
// node gets every batch and picks the sessions it knows.
type Renewals struct {
	Stream StreamID
	Batch  *nodev1.RenewBatch
}

// SnapshotWritten reports the end of a WriteSnapshot effect.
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
	// Damaged: nothing was sent, because our file is not what was written.
	Damaged bool
}

// Transfer asks for a planned leader transfer. Done is called (through
// Output.Transfers) when it ended.
type Transfer struct {
	ID    uint64
	Shard shard.ID
	To    NodeID
}

// TransferDone ends a Transfer; Err is nil once this replica saw the target
// lead.
type TransferDone struct {
	ID     uint64
	Leader NodeID
	Err    error
}

// Placement is what a newer placement map says of this worker's shards, of all
// of them: a replica on this node that is not listed is destroyed, one that is
// listed as a learner and not here begins, without state. The map must be
// durable on this node before, so that a restart goes on from it. Older ones than
// the last are ignored.
type Placement struct {
	Generation uint64
	Shards     []PlacedShard
}

// PlacedShard lists a shard's replicas, in map order.
type PlacedShard struct {
	Shard    shard.ID
	Replicas []Peer
	// Founder is the replica that begins the group alone, with its first state, if
	// that is to live on this node. It is made unless it is here.
	Founder *Replica
	// Assign is the command by which the shard owns what the map says; nil: it does. Its
	// leader proposes it before it serves anything else.
	Assign *shard.Migration
}

// SetMembers says who the members of a shard's group shall be. The leader
// proposes the one change that leads there, if none is under way, and answers
// with what is (through Output.MembersSet). Ask again until it is settled.
type SetMembers struct {
	ID      uint64
	Shard   shard.ID
	Members []Peer
	// Configuration is that of the answer from which Members follow: what comes late
	// changes nothing.
	Configuration uint64
}

// MembersSet answers a SetMembers with the configuration that has applied.
type MembersSet struct {
	ID uint64
	// Err is ErrNotLeader, or ErrOverloaded; then only Leader and Term are set.
	Err     error
	Leader  NodeID
	Term    uint64
	Members []Member
	// Joint: the group is between two configurations, and leaves that by itself.
	Joint bool
	// Settled: the members are those wished for, and no change is under way.
	Settled bool
	// Rejected says why nothing was proposed although something is to be changed
	// and nothing is under way.
	Rejected string
	// Configuration stands for who votes and who learns.
	Configuration uint64
}

// Member is a member of a group as its leader sees it. While the group is joint,
// a voter that becomes a learner is both.
type Member struct {
	Peer
	Voter bool
	// Replicating: it takes the log as it comes. Active: it was heard within an
	// election timeout. NeedsSnapshot: the log does not reach back to what it has.
	Replicating, Active, NeedsSnapshot bool
	// Match is the last index known to be in its log, Lag how many follow here.
	Match, Lag uint64
}

// DriveMigration asks a shard to hand names over to another shard, slice by slice. Its
// leader goes on by itself for as long as it is asked again every few seconds, and
// answers with how far it is (through Output.NamesMoved) once it is sure to lead.
type DriveMigration struct {
	ID    uint64
	Shard shard.ID
	// Migration is the migration's id, To its destination. A shard takes part in one
	// migration at a time, so all with lower ids that this one took part in are over.
	Migration uint64
	To        shard.ID
	// Names share no name.
	Names []shard.Selector
	// Stop: no more slices begin.
	Stop bool
}

// NamesMoved answers a DriveMigration.
type NamesMoved struct {
	ID uint64
	// Err is ErrNotLeader or ErrOverloaded; then only Leader and Term are set.
	Err    error
	Leader NodeID
	Term   uint64
	// Moved is what of the names the shard does not own any more. Over: nothing of
	// the migration is frozen, and nothing will be, whatever arrives late.
	Moved []shard.Selector
	Over  bool
	// NamesMoved and Names count those in use that this leader moved, and found when
	// it began.
	NamesMoved, Names uint64
	// Waits says in words what it waits for; empty: it goes on.
	Waits string
}

// MigrationStep is a command of a migration for its destination: Begin, Import or
// Reject. It comes out of the source's leader (Output.MigrationSteps), and the host
// takes it to the leader of Shard, trying one replica after the other; there it goes
// in (Input.MigrationSteps). Lost ones are sent again.
type MigrationStep struct {
	// ID is unique among the steps of one worker since its start.
	ID        uint64
	Shard     shard.ID
	Kind      shard.Kind
	Migration *shard.Migration
}

// MigrationStepDone answers a MigrationStep.
type MigrationStepDone struct {
	ID uint64
	// Err: ErrNotLeader (Leader says who is, if known), ErrOverloaded: not proposed.
	// ErrOutcomeUnknown: ask again. Else the step applied with this result, or was
	// rejected as StatusInvalid. Its Migration is never nil.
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

// MapProposed ends a MapProposal. OutcomeUnknown: look before asking again.
type MapProposed struct {
	ID  uint64
	Map *placementv1.Map
	Err error
}

// Input is everything that happened since the last step. Slices may be empty;
// the worker keeps none of them but keeps what they point to.
type Input struct {
	Now Time
	// WallMS is the wall clock, for people only.
	WallMS int64
	// Ticks is how many raft ticks (100 ms) have passed since the last step;
	// the caller caps it at the election timeout.
	Ticks int
	// Stalled is how long the whole process was found to have stood still (a
	// pause, a suspended host): leases are moved later by it.
	Stalled       int64
	Messages      []RaftMessage
	Requests      []Request
	Renewals      []Renewals
	StreamsClosed []StreamID
	// Synced are steps that became durable, in order.
	Synced           []logstore.Append
	SnapshotsWritten []SnapshotWritten
	SnapshotsSent    []SnapshotSent
	// Unreachable are peers to which a message was dropped.
	Unreachable []NodeID
	// PeersDown are nodes whose connection was rejected or reset just now: a
	// hint that lets followers of leaders there campaign early.
	PeersDown      []NodeID
	Transfers      []Transfer
	MapProposals   []MapProposal
	SetMembers     []SetMembers
	DriveMigration []DriveMigration
	// MigrationSteps are those of other workers, or of this one, for shards that are
	// led here; MigrationStepsDone answer this worker's own.
	MigrationSteps     []MigrationStep
	MigrationStepsDone []MigrationStepDone
	// Placement is nil when there is no newer map.
	Placement *Placement
	// Draining: the node is about to stop; hand every leadership over.
	Draining bool
	// DiskStalled: some file operation of this node has not come back for long.
	// Leaders hand their office over, also those for which nothing waits yet.
	DiskStalled bool
}

// Reply goes to one gateway stream.
type Reply struct {
	Stream StreamID
	// Exactly one of these is set.
	Response *nodev1.Response
	Renewed  *nodev1.Renewed
	Push     *nodev1.Push
}

// WriteSnapshot asks the host to write a snapshot to File (temporary name,
// sync, rename, sync of the folder) on a goroutine of its own and to report
// SnapshotWritten. At most a few run at once.
type WriteSnapshot struct {
	Shard shard.ID
	File  string
	Index uint64
	// Write streams the content; safe to call from another goroutine.
	Snapshot interface {
		WriteSnapshot(w Writer) (int64, error)
		Close()
	}
}

// Writer is io.Writer, named so that this file needs no io.
type Writer interface{ Write(p []byte) (int, error) }

// LeaderChange reports what a replica now believes about its shard.
type LeaderChange struct {
	Shard shard.ID
	Term  uint64
	// Leader is 0 when unknown.
	Leader NodeID
	// Ready: this node leads and the first entry of its term has applied.
	Ready bool
	// Gone: this node has no replica of the shard any more; nothing else is set.
	Gone bool
}

// Log is one structured log line about a state change.
type Log struct {
	Level   int // slog levels
	Message string
	Shard   shard.ID
	Args    []any
}

// Output is everything to be done after a step. The caller submits Appends to
// the log store and sends Messages without waiting for the disk. The next Step
// with the same Output reuses its slices: who keeps one copies it. What the
// elements point to is not touched again.
type Output struct {
	Appends     []logstore.Append
	Messages    []RaftMessage
	Replies     []Reply
	Snapshots   []WriteSnapshot
	RemoveFiles []string
	Leaders     []LeaderChange
	Transfers   []TransferDone
	MapProposed []MapProposed
	MembersSet  []MembersSet
	NamesMoved  []NamesMoved
	// MigrationSteps are to be taken to the leaders of their shards, which may be on
	// this node; MigrationStepsDone answer those of Input.
	MigrationSteps     []MigrationStep
	MigrationStepsDone []MigrationStepDone
	// Map is set when a newer placement map was applied (meta shard).
	Map  *placementv1.Map
	Logs []Log
	// Next is when Step must be called again at the latest; 0: with the next
	// tick.
	Next Time
	// Drained: no leadership is left here, or none can be handed over.
	Drained bool
	// Fatal: the node must stop at once with this message (corruption, an
	// unknown command). If it wraps logstore.ErrCorrupt, the node must not restart
	// on the same storage.
	Fatal error
}
