package nodestatus

import (
	"slices"
	"sync"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

// HealthInterval is the time between two evaluations of the cluster's health, each of which reads every node's status.
const HealthInterval = 5 * time.Second

// A node's status repeats its last losses for several health intervals, so that a missed sample drops none.
const (
	maxRecentLosses = 64
	recentLossAge   = 6 * HealthInterval
)

// lossLog has the last losses in the shards that this node leads. The zero value is empty. It is safe for concurrent
// use.
type lossLog struct {
	mu     sync.Mutex
	total  uint64
	recent []*placementv1.Loss // oldest first
}

// add takes ownership of the losses and sets their time.
func (l *lossLog) add(now time.Time, losses []*placementv1.Loss) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.total += uint64(len(losses))
	for _, loss := range losses {
		loss.UnixMs = now.UnixMilli()
	}
	l.recent = append(l.recent, losses...)
	l.recent = slices.Delete(l.recent, 0, max(len(l.recent)-maxRecentLosses, 0))
}

// report returns the values of NodeActivity.losses and recent_losses.
func (l *lossLog) report(now time.Time) (total uint64, recent []*placementv1.Loss) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for len(l.recent) > 0 && now.Sub(time.UnixMilli(l.recent[0].UnixMs)) > recentLossAge {
		l.recent = l.recent[1:]
	}
	return l.total, slices.Clone(l.recent)
}

// RecordLosses takes ownership of the losses, and lists them in the next statuses.
func (sr *Reporter) RecordLosses(losses []*placementv1.Loss) { sr.losses.add(time.Now(), losses) }
