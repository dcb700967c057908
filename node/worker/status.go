package worker

import (
	"time"

	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/shard"
	"go.etcd.io/raft/v3"
)

// Status is a replica's local view of its state.
type Status struct {
	Shard   shard.ID
	Replica uint64
	// Role is FOLLOWER, CANDIDATE, LEADER, LEARNER or placement.RoleStopped.
	Role string
	Term uint64
	// Leader is the leader's node, or 0 if it is unknown.
	Leader NodeID
	// Ready is set on a leader that has applied the first entry of its term.
	Ready bool
	// Quiescent is set while the replica's raft clock is stopped because the shard is idle.
	Quiescent             bool
	Commit, Applied       uint64
	FirstIndex, LastIndex uint64
	// LastTerm is the term of the entry at LastIndex.
	LastTerm uint64
	// LeaderlessMS is the time since the replica last knew a leader.
	LeaderlessMS           int64
	LogBytes               int64
	Holds, Waits, Sessions int
	MachineBytes           int64
	NextToken              shard.Token
	Pending                int // entries in flight
	Queued                 int // commands not yet proposed
	Waiters                int // requests that await a grant
	// PastCommit is an earlier commit index, whose age is about one to two times CommitSampleInterval. It is 0 just
	// after a start.
	PastCommit uint64
	// Acquires counts the acquires that a leader admitted in its term.
	Acquires uint64
	// Failovers counts the elections of the last five minutes, other than those of transfers.
	Failovers int
}

// CommitSampleInterval is the minimum age of Status.PastCommit.
const CommitSampleInterval = 3 * time.Second

// commitHistory samples a commit index, so that replication lag can be judged by time at any write rate.
type commitHistory struct {
	past, recent uint64
	sampled      Time // when recent was taken
}

func (h *commitHistory) observe(now Time, commit uint64) {
	if now-h.sampled >= CommitSampleInterval {
		*h = commitHistory{past: h.recent, recent: commit, sampled: now}
	}
}

// Members returns the replication progress of a shard's members, or nil unless this worker leads the shard. Call
// it only between steps.
func (w *Worker) Members(id shard.ID) []Member {
	if r := w.byShard[id]; r != nil && r.leader != nil {
		return r.leader.raft.Members()
	}
	return nil
}

// Status returns the status of a shard's replica, or false if the worker has none. Call it only between steps.
func (w *Worker) Status(id shard.ID) (Status, bool) {
	r := w.byShard[id]
	if r == nil {
		return Status{}, false
	}
	s := Status{Shard: id, Replica: r.group.ID, Term: r.group.Term, Leader: r.group.LeaderNode(),
		Failovers: len(r.failovers.recent(w.now)),
		Ready:     r.readyLeader(), Quiescent: r.group.Quiescence.Active(), Commit: r.group.Log.Hard.Commit,
		Applied: r.sm.Applied(), LastIndex: r.group.Log.Last(), LogBytes: r.group.Log.Bytes,
		Queued: len(r.transfer.parked), PastCommit: r.commits.past}
	if l := r.leader; l != nil {
		s.Pending, s.Queued, s.Waiters = len(l.proposer.inflight), len(l.proposer.queue), len(l.responder.waiters)
		s.Acquires = l.stats.Acquires
	}
	s.FirstIndex, _ = r.group.Log.FirstIndex()
	s.LastTerm, _ = r.group.Log.Term(s.LastIndex)
	s.LeaderlessMS = int64(r.leaderlessTicks) * w.cfg.Tick.Milliseconds()
	switch {
	case r.stopped:
		s.Role = placement.RoleStopped
	case r.group.State == raft.StateLeader:
		s.Role = "LEADER"
	case r.group.State == raft.StateFollower:
		s.Role = "FOLLOWER"
		if !r.group.IsVoter(r.group.ID) {
			s.Role = "LEARNER"
		}
	default:
		s.Role = "CANDIDATE"
	}
	if r.m != nil {
		st := r.m.Stats()
		s.Holds, s.Waits, s.Sessions = int(st.Holds), int(st.Waits), int(st.Registrations)
		s.MachineBytes, s.NextToken = int64(st.Bytes), r.m.NextToken()
	}
	return s, true
}

// Shards lists the shards hosted here, in order.
func (w *Worker) Shards() []shard.ID {
	ids := make([]shard.ID, len(w.replicas))
	for i, r := range w.replicas {
		ids[i] = r.shard
	}
	return ids
}

// Applied returns the applied index of a shard's replica, 0 if it is not here.
func (w *Worker) Applied(id shard.ID) uint64 {
	if r := w.byShard[id]; r != nil {
		return r.sm.Applied()
	}
	return 0
}

// Machine returns the state machine of a lock shard, or nil if the worker has no replica of it. It is
// read-only and valid until the next step.
func (w *Worker) Machine(id shard.ID) *shard.Machine {
	if r := w.byShard[id]; r != nil {
		return r.m
	}
	return nil
}

// Counters returns the counts since New.
func (w *Worker) Counters() Counters { return w.counters }

// FastLocks returns the number and the memory of the fast locks in the shards led here.
func (w *Worker) FastLocks() (locks, bytes int) {
	return w.fastBudget.Locks, int(w.fastBudget.Bytes.Used())
}

// Hash returns a replica's applied index and the hash of its state. It takes time linear in the size of the state.
func (w *Worker) Hash(id shard.ID) (applied, hash uint64, ok bool) {
	if r := w.byShard[id]; r != nil {
		return r.sm.Applied(), r.sm.Hash(), true
	}
	return 0, 0, false
}

// Counters holds a worker's cumulative statistics since New.
type Counters struct {
	// Proposals counts proposed entries, and Commands counts the commands in them.
	Proposals, Commands uint64
	// The applied counts include both leaders and followers.
	AppliedEntries, AppliedCommands, AppliedBytes uint64
	// Acquires counts admitted acquires, and Waits counts those that had to queue.
	Acquires, Waits uint64
	// Expired counts the registration expiries applied by leaders.
	Expired uint64
	// These count the holds that leaders ended by expiry, and by a forced release or a revocation.
	HoldsExpired, HoldsForced uint64

	Renewals        uint64 // renewals acknowledged
	Reads           uint64 // reads served
	ReadIndexRounds uint64 // rounds started
	// Rejected counts requests rejected for lack of capacity, and QuotaRejected those rejected by a quota.
	Rejected, QuotaRejected uint64
	// Misdirected counts raft messages dropped as malformed or for an unknown shard, sender or recipient.
	Misdirected uint64
	// OutcomeUnknown counts requests that failed ambiguously because their leader stepped down.
	OutcomeUnknown uint64
	// LeaderChanges counts the elections won by local replicas.
	LeaderChanges uint64
	// UnplannedElections counts the elections won that were caused by neither a leadership transfer nor a bootstrap.
	UnplannedElections uint64
	// SnapshotErrors counts failed writes.
	SnapshotsWritten, SnapshotsInstalled, SnapshotErrors uint64
	// MembersChanged counts conf changes applied by leaders, and MembersRejected those that raft replaced
	// with empty entries.
	MembersChanged, MembersRejected uint64
	// DiskStalls counts the transfers that leaders began because of a stalled disk.
	DiskStalls uint64
	// LeadersExcluded counts the times that a follower stopped following a leader because it was excluded.
	LeadersExcluded uint64
	// These count the spans migrated to other shards, the locks in them, and the spans whose import was aborted.
	SpansMoved, NamesMoved, SpansUnfrozen uint64
	// FreezeTimeSum and FreezeTimeMax measure how long migrated spans were unavailable, in nanoseconds, from the
	// proposal of the Freeze to the response to the Activate.
	FreezeTimeSum, FreezeTimeMax uint64
}
