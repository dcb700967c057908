// Package logstore defines the durable storage of a node's Raft logs. A node has replicas of many shards, and a
// separate sync for each replica would limit the node's throughput. The replicas therefore share one [Store], in which
// one sync covers the appends of all shards (group commit).
//
// For each replica, the store has the log entries, the [HardState], and the [Base], which names the snapshot file from
// which the log continues. A node loads this state once, when it starts, and then serves entries from memory. It
// submits each change as an [Append], and the store calls back when the change is durable.
//
// Package disk implements the store on Pebble. Package mem is a deterministic model for tests and the simulator.
package logstore

import (
	"errors"

	"github.com/mortise-lock/mortise/shard"
	"go.etcd.io/raft/v3/raftpb"
)

// ErrCorrupt reports a checksum mismatch, a gap or inconsistent stored state. The node must stop, and rejoin
// under a new ID with an empty directory.
var ErrCorrupt = errors.New("log store is corrupt")

// ErrInvalid reports an append that would leave inconsistent state. This is a caller bug; the append is not
// stored.
var ErrInvalid = errors.New("invalid log store append")

// HardState is Raft's persistent state. It is written atomically.
type HardState struct {
	Term, Vote, Commit uint64
}

// Base identifies the snapshot that a replica's log continues from. It is zero for an uninitialized replica,
// which awaits its first snapshot.
type Base struct {
	Index, Term uint64
	ConfState   *raftpb.ConfState
	// Snapshot is the file name within the node's snapshot directory.
	Snapshot string
}

// Append is an atomic update of one replica's durable state. Appends become durable in submission order.
type Append struct {
	Shard   shard.ID
	Replica uint64
	// Entries replace everything stored from Entries[0].Index on.
	Entries []*raftpb.Entry
	// HardState is nil when unchanged.
	HardState *HardState
	// Base is nil when unchanged. ResetLog drops all stored entries, for a received snapshot. TruncateTo
	// drops the entries up to and including that index, which must not exceed Base.Index.
	Base       *Base
	ResetLog   bool
	TruncateTo uint64
	// Destroy deletes the replica and leaves a tombstone that rejects this and all lower replica IDs of the
	// shard. It cannot be combined with other changes.
	Destroy bool
	// NeedSync requests a sync. Without it, the append becomes durable with a later one.
	NeedSync bool
	// Responses are Raft messages to deliver once the append is durable. They are opaque to the store.
	Responses []*raftpb.Message
}

// ReplicaState is the stored state of one replica.
type ReplicaState struct {
	Shard     shard.ID
	Replica   uint64
	HardState HardState
	Base      Base
	// Entries are contiguous. They may start at or below Base.Index, because compaction keeps some for
	// lagging followers.
	Entries []*raftpb.Entry
}

// Store keeps the logs of all replicas of a node.
type Store interface {
	// Load returns every replica's state. Call it once, before Submit. If the error wraps ErrCorrupt, the
	// node must not start.
	Load() ([]ReplicaState, error)
	// Submit queues appends without blocking on the disk. Once they are durable, the store passes them to its
	// sync callback, in submission order and from one goroutine. A crash preserves a prefix of the appends. A
	// Destroy and a directly following append to the same shard survive together or not at all, so that shard
	// recovery can replace a replica atomically.
	Submit(appends []Append)
	// Destroyed reports whether this replica of the shard, or one with a higher ID, was destroyed in this
	// store. The destruction may not be durable yet. Call it only after Load.
	Destroyed(s shard.ID, replica uint64) bool
	// Close syncs all submitted appends and closes the store.
	Close() error
}
