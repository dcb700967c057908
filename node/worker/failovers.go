package worker

import (
	"slices"
	"time"

	"go.etcd.io/raft/v3/raftpb"
)

// failoverWindow is the time for which Status.Failovers counts one.
const failoverWindow = 5 * time.Minute

// failoverLog has the recent elections that replaced a leader without a transfer. Voters record them as well as the
// winner, so that the count survives when the leaders crash in turn.
type failoverLog struct {
	term  uint64 // of the latest such campaign that has no known winner, or 0
	times []Time
	// hadLeader is false until the first election of a new or restarted cluster, which replaces no leader.
	hadLeader bool
}

// observeMessage takes every message that the replica sends or receives. Raft marks the campaign of a transfer's target
// with a context.
func (f *failoverLog) observeMessage(m *raftpb.Message) {
	if f.hadLeader && m.GetType() == raftpb.MsgVote && len(m.GetContext()) == 0 {
		f.term = max(f.term, m.GetTerm())
	}
}

func (f *failoverLog) observeLeader(now Time, term uint64) {
	f.hadLeader = true
	if term == f.term {
		f.term, f.times = 0, append(f.recent(now), now)
	}
}

func (f *failoverLog) recent(now Time) []Time {
	first, _ := slices.BinarySearch(f.times, now-failoverWindow)
	return f.times[first:]
}
