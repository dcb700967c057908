package quota

import (
	"slices"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

const (
	// failoverTime is the time that a shard is given to elect a leader, after a node has stopped responding or the
	// shard has regained its quorum.
	failoverTime = 5 * time.Second
	// maxOutage bounds the wait for a shard without a quorum. Otherwise one lost shard would keep the expired holds of
	// all other shards in the counts for ever.
	maxOutage = time.Minute
)

// coverage tells whether the responses to a request count the holds and waits of all shards.
type coverage uint8

const (
	countsComplete coverage = iota
	// countsPending means that a shard may be uncounted, and that the last known counts still apply.
	countsPending
	// countsPartial means that a shard has been uncounted for maxOutage.
	countsPartial
)

// silence infers the coverage from the nodes that do not respond, because only a leader counts a shard, and a response
// does not name its shards. The zero value is ready to use.
type silence struct {
	// since has, for each node that has not responded to its latest request, the time of the first such request.
	since map[uint64]time.Duration
	// An outage starts when a shard lacks a quorum, and ends when no shard has lacked a quorum for failoverTime.
	outageStart, outageEnd time.Duration
}

// record returns the coverage of one request. answered tells, for each node that was asked, whether it has responded.
func (s *silence) record(now time.Duration, m *placementv1.Map, answered map[uint64]bool) coverage {
	since, failingOver := map[uint64]time.Duration{}, false
	for _, n := range m.GetNodes() {
		start, wasSilent := s.since[n.Id]
		ok, asked := answered[n.Id]
		switch {
		case ok, !asked && !wasSilent:
			continue
		case !wasSilent:
			start = now
		}
		since[n.Id], failingOver = start, failingOver || now-start < failoverTime
	}
	s.since = since
	if len(since) > 0 && slices.ContainsFunc(m.GetShards(), func(shard *placementv1.Shard) bool {
		return lacksQuorum(shard, since)
	}) {
		if now >= s.outageEnd {
			s.outageStart = now
		}
		s.outageEnd = now + failoverTime
	}
	switch outage := now < s.outageEnd; {
	case failingOver, outage && now-s.outageStart < maxOutage:
		return countsPending
	case outage:
		return countsPartial
	}
	return countsComplete
}

// lacksQuorum reports whether at least half of the voters of a shard with locks are silent.
func lacksQuorum(s *placementv1.Shard, silentSince map[uint64]time.Duration) bool {
	voters, silent := 0, 0
	for _, r := range s.Replicas {
		if r.Learner {
			continue
		}
		voters++
		if _, ok := silentSince[r.Node]; ok {
			silent++
		}
	}
	return len(s.Owns) > 0 && 2*silent >= voters
}
