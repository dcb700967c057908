package lifecycle

import (
	"maps"
	"slices"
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

// LastLeaders records when each replica of a node last knew a lasting leader: the time is that of the oldest of the
// last four samples with a leader. Times are readings of the node's monotonic clock, and can precede its start. It is
// not safe for concurrent use.
type LastLeaders struct {
	// samples has the times of the latest samples with a leader, oldest first.
	samples map[shard.ID][]time.Duration
}

// NewLastLeaders returns a record that continues the result of [LastLeaders.All] from an earlier process.
func NewLastLeaders(stored map[shard.ID]time.Duration) *LastLeaders {
	l := &LastLeaders{samples: map[shard.ID][]time.Duration{}}
	for id, at := range stored {
		l.samples[id] = slices.Repeat([]time.Duration{at}, lastingSamples)
	}
	return l
}

// Observe takes a sample of the node's replicas, and forgets the shards that are not among them.
func (l *LastLeaders) Observe(now time.Duration, hosted map[shard.ID]worker.LeaderChange) {
	maps.DeleteFunc(l.samples, func(id shard.ID, _ []time.Duration) bool {
		_, ok := hosted[id]
		return !ok
	})
	for id, c := range hosted {
		if s := l.samples[id]; c.Leader != 0 {
			l.samples[id] = append(s[max(len(s)+1-lastingSamples, 0):], now)
		}
	}
}

// All returns the times by shard. It omits the replicas that have never known a lasting leader.
func (l *LastLeaders) All() map[shard.ID]time.Duration {
	all := make(map[shard.ID]time.Duration, len(l.samples))
	for id, s := range l.samples {
		if len(s) == lastingSamples {
			all[id] = s[0]
		}
	}
	return all
}

// MetaLeaderless returns the time since the meta shard last had a lasting leader, which is 3 to 4 s while it has one.
// The result is false if the node has never known one.
func (l *LastLeaders) MetaLeaderless(now time.Duration) (time.Duration, bool) {
	at, ok := l.All()[0]
	return max(now-at, 0), ok
}
