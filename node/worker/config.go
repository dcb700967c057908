package worker

import (
	"fmt"
	"math"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/logstore"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/shard"
)

// Config configures a Worker. Zero values select the defaults.
type Config struct {
	// MemoryBytes, if set, is the worker's part of the node's memory limit. It lowers Limits and Snapshots so that the
	// logs and the ended minimum holds take at most an eighth of it each, and the fast locks a sixteenth.
	MemoryBytes int64
	Node        NodeID
	// Replicas are the initial replicas, in any order and at most one per shard.
	Replicas []Replica
	// ClusterVersion and TokenLead apply until the first Placement.
	ClusterVersion uint32
	TokenLead      uint64

	// Tick is the length of a raft tick. Default: 100 ms.
	Tick time.Duration
	// ElectionTick and HeartbeatTick count ticks. Default: 10 and 2. The election
	// timeout is drawn from [ElectionTick, 2*ElectionTick).
	ElectionTick, HeartbeatTick int
	// DebugLog adds raft's info and debug messages to Output.Logs, at debug level.
	DebugLog bool

	Limits    Limits
	Snapshots SnapshotPolicy
}

// Replica is the restored state of a local replica.
type Replica struct {
	Shard   shard.ID
	Replica uint64
	// Peers are the shard's replicas, including this one, in the order of the placement map.
	Peers []Peer
	// State is the state loaded from the log store.
	State logstore.ReplicaState
	// Machine (lock shards) or Meta (shard 0) is restored from State.Base.Snapshot. Both are nil if there is
	// no snapshot yet. The worker takes ownership.
	Machine *shard.Machine
	Meta    *placement.Machine
	// StoredMap, if set for shard 0, is a committed map that the replica's log must reproduce.
	StoredMap *placementv1.Map
}

// Limits bounds a worker's queues and batches. Zero values select the defaults.
//
// Accounts share the queues and tables by the rule of package share. In each queue, the requests that renew or free
// locks have a second budget of the same size.
type Limits struct {
	// QueuedBytes bounds the requests of both tiers that wait for a later step.
	// Default: 16 MiB.
	QueuedBytes int
	// PendingCommands and PendingBytes bound a shard's admitted but unapplied commands. Default: 32,768 and 16 MiB.
	PendingCommands, PendingBytes int
	// StepRequests bounds the requests that one step admits, over all shards. Short
	// steps keep a backlog from delaying raft messages, renewals and expiries. Default: 2,048.
	StepRequests int
	// ReadBytes bounds the reads per shard that wait for a ReadIndex round or for their turn. Default: 16 MiB.
	ReadBytes int
	// WatchBytes bounds the Describes and FindFrees, over all shards, that wait for a change. Default: 16 MiB.
	WatchBytes int
	// TickRenewals bounds the renewals of one tick, each of which counts once and again for each tag that it lists.
	// Default: 262,144.
	TickRenewals int
	// AckDetailBytes bounds the affected seqs and the orphans in the acks of one tick. A client can request the same
	// ones with every renewal. Default: 4 MiB.
	AckDetailBytes int
	// MinHolds bounds a shard's minimum holds that have not elapsed. Default: 1,000,000.
	MinHolds int
	// BatchCommands and BatchBytes bound one log entry. Default: 4,096 and
	// 256 KiB.
	BatchCommands, BatchBytes int
	// InflightEntries bounds a shard's proposed but unapplied entries. Further commands accumulate for the
	// next entry. Default: 8.
	InflightEntries int
	// ExpirePerEntry bounds the registrations that one entry expires. Default: 512.
	ExpirePerEntry int
	// Transfers bounds the concurrent leadership transfers of a drain. Default: 8.
	Transfers int
	// Campaigns bounds the elections per tick that start before the election timeout. Default: 64.
	Campaigns int
	// Wakes bounds the quiescent followers per tick that wake because their leader is silent. Shards with holds or
	// requests are exempt. Default: 128.
	Wakes int
	// SpanNames is about the largest number of locks that a migration freezes at once. Default: 5,000.
	SpanNames int
	// ListedHoldBytes is about the largest size of the holds that a hold check lists. Default: 256 KiB.
	ListedHoldBytes int
	// FastBytes bounds the memory of the fast locks of all shards. Default: 256 MiB, or about a million locks.
	FastBytes int
}

// SnapshotPolicy controls snapshots and log compaction.
type SnapshotPolicy struct {
	// Entries and Bytes are the log growth that triggers a snapshot, plus up to 20% of per-replica jitter.
	// Bytes is raised to the size of the last snapshot, up to 64 MiB. Default: 100,000 and 8 MiB.
	Entries uint64
	Bytes   int64
	// KeepEntries and KeepBytes bound the entries that compaction retains for slow followers. Default: 4,096 and 2 MiB.
	KeepEntries uint64
	KeepBytes   int64
	// Concurrent bounds the snapshots being written. Default: 2.
	Concurrent int
}

func orDefault[T int | int64 | uint64 | time.Duration](v *T, d T) {
	if *v == 0 {
		*v = d
	}
}

func (c *Config) setDefaults() {
	orDefault(&c.Tick, 100*time.Millisecond)
	orDefault(&c.ElectionTick, 10)
	orDefault(&c.HeartbeatTick, 2)
	orDefault(&c.Limits.PendingCommands, 32768)
	orDefault(&c.Limits.PendingBytes, 16<<20)
	orDefault(&c.Limits.StepRequests, 2048)
	orDefault(&c.Limits.QueuedBytes, 16<<20)
	orDefault(&c.Limits.ReadBytes, 16<<20)
	orDefault(&c.Limits.WatchBytes, 16<<20)
	orDefault(&c.Limits.TickRenewals, 1<<18)
	orDefault(&c.Limits.AckDetailBytes, 4<<20)
	orDefault(&c.Limits.MinHolds, 1_000_000)
	orDefault(&c.Limits.BatchCommands, 4096)
	orDefault(&c.Limits.BatchBytes, 256<<10)
	orDefault(&c.Limits.InflightEntries, 8)
	orDefault(&c.Limits.ExpirePerEntry, 512)
	orDefault(&c.Limits.Transfers, 8)
	orDefault(&c.Limits.Campaigns, 64)
	orDefault(&c.Limits.Wakes, 128)
	orDefault(&c.Limits.SpanNames, 5000)
	orDefault(&c.Limits.ListedHoldBytes, 256<<10)
	orDefault(&c.Limits.FastBytes, 256<<20)
	orDefault(&c.Snapshots.Entries, 100_000)
	orDefault(&c.Snapshots.Bytes, 8<<20)
	orDefault(&c.Snapshots.KeepEntries, 4096)
	orDefault(&c.Snapshots.KeepBytes, 2<<20)
	orDefault(&c.Snapshots.Concurrent, 2)
	if most := int(c.MemoryBytes / 16); most > 0 {
		c.Limits.FastBytes = min(c.Limits.FastBytes, most)
	}
}

func (c *Config) validate() error {
	if c.Node == 0 {
		return fmt.Errorf("worker: node id must not be 0")
	}
	if c.ElectionTick <= c.HeartbeatTick {
		return fmt.Errorf("worker: election tick %d must be greater than heartbeat tick %d",
			c.ElectionTick, c.HeartbeatTick)
	}
	seen := map[shard.ID]bool{}
	for i := range c.Replicas {
		r := &c.Replicas[i]
		if seen[r.Shard] {
			return fmt.Errorf("worker: shard %d has two replicas on one node", r.Shard)
		}
		seen[r.Shard] = true
		if err := r.validate(c.Node); err != nil {
			return fmt.Errorf("worker: shard %d replica %d: %w", r.Shard, r.Replica, err)
		}
	}
	return nil
}

func (r *Replica) validate(node NodeID) error {
	if r.Replica == 0 || r.Replica >= math.MaxUint64-1 {
		return fmt.Errorf("replica id must be 1 to %d", uint64(math.MaxUint64-2))
	}
	if r.State.Shard != r.Shard || r.State.Replica != r.Replica {
		return fmt.Errorf("loaded state belongs to shard %d replica %d", r.State.Shard, r.State.Replica)
	}
	self := false
	for _, p := range r.Peers {
		if p.Replica == r.Replica {
			if p.Node != node {
				return fmt.Errorf("the placement map assigns the replica to node %d", p.Node)
			}
			self = true
		}
	}
	if !self {
		return fmt.Errorf("the placement map does not list the replica")
	}
	s := &r.State
	if s.Base.Index == 0 {
		if r.Machine != nil || r.Meta != nil || len(s.Entries) > 0 || s.HardState.Commit != 0 || s.HardState.Vote != 0 {
			return fmt.Errorf("the replica has state, entries or a vote but no snapshot: the log is damaged")
		}
		return nil
	}
	if (r.Machine == nil) == (r.Meta == nil) {
		return fmt.Errorf("must have exactly one of a lock machine and a map machine")
	}
	if (r.Shard == 0) != (r.Meta != nil) {
		return fmt.Errorf("shard 0, and only shard 0, must have the map machine")
	}
	applied := uint64(0)
	if r.Machine != nil {
		applied = r.Machine.Applied()
	} else {
		applied = r.Meta.Applied()
	}
	if applied != s.Base.Index {
		return fmt.Errorf("the restored state is at index %d, but the log starts after %d", applied, s.Base.Index)
	}
	last := s.Base.Index
	if n := len(s.Entries); n > 0 {
		last = s.Entries[n-1].GetIndex()
		first := s.Entries[0].GetIndex()
		if last != first+uint64(n)-1 || first > s.Base.Index+1 || last < s.Base.Index {
			return fmt.Errorf("%d stored entries %d to %d are not contiguous with the snapshot at %d: the "+
				"log is damaged", n, first, last, s.Base.Index)
		}
	}
	if s.HardState.Commit < s.Base.Index || s.HardState.Commit > last {
		return fmt.Errorf("stored commit %d is not within %d to %d: the log is damaged",
			s.HardState.Commit, s.Base.Index, last)
	}
	if s.Base.ConfState == nil || len(s.Base.ConfState.GetVoters()) == 0 {
		return fmt.Errorf("stored base has no voters")
	}
	return nil
}
