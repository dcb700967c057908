package lifecycle

import (
	"maps"
	"time"

	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/shard"
)

const (
	// LeaderSampleInterval is how often a node calls [LastLeaders.Observe].
	LeaderSampleInterval = time.Second
	// lastingSamples outlasts an election timeout. A replica that resumes from a pause believes in its leader for that
	// long, even if the leader was destroyed meanwhile.
	lastingSamples = 4
)

// LastLeaders records when each replica of a node last knew a leader. Times are readings of the node's monotonic
// clock, and can precede its start. It is not safe for concurrent use.
type LastLeaders struct {
	last map[shard.ID]time.Duration
	// meta has the latest samples in which the meta shard had a leader, oldest first.
	meta []time.Duration
}

// NewLastLeaders returns a record that continues the result of [LastLeaders.All] from an earlier process.
func NewLastLeaders(stored map[shard.ID]time.Duration) *LastLeaders {
	l := &LastLeaders{last: map[shard.ID]time.Duration{}}
	maps.Copy(l.last, stored)
	if at, ok := stored[0]; ok {
		for range lastingSamples {
			l.meta = append(l.meta, at)
		}
	}
	return l
}

// Observe takes a sample of the node's replicas, and forgets the shards that are not among them.
func (l *LastLeaders) Observe(now time.Duration, hosted map[shard.ID]worker.LeaderChange) {
	maps.DeleteFunc(l.last, func(id shard.ID, _ time.Duration) bool {
		_, ok := hosted[id]
		return !ok
	})
	for id, c := range hosted {
		if c.Leader != 0 {
			l.last[id] = now
		}
	}
	if hosted[0].Leader != 0 {
		l.meta = append(l.meta[max(len(l.meta)+1-lastingSamples, 0):], now)
	}
}

// All returns the time of the last sample with a leader, by shard.
func (l *LastLeaders) All() map[shard.ID]time.Duration { return maps.Clone(l.last) }

// MetaLeaderless returns the time since the meta shard last had a lasting leader, which is 3 to 4 s while it has one.
// The result is false if the node has never known one.
func (l *LastLeaders) MetaLeaderless(now time.Duration) (time.Duration, bool) {
	if len(l.meta) < lastingSamples {
		return 0, false
	}
	return max(now-l.meta[0], 0), true
}
