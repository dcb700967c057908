package nodestatus

import (
	"slices"
	"sync"
	"time"

	"github.com/mortise-lock/mortise/internal/observe/history"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/shard"
)

// HealthInterval is the time between two evaluations of the cluster's health, each of which reads every node's status.
const HealthInterval = 5 * time.Second

// A node's status repeats its last losses for several health intervals, so that a missed sample drops none.
const recentLossAge = 6 * HealthInterval

// lossLog has the last losses of one class. The zero value is empty. It is safe for concurrent use.
type lossLog struct {
	mu     sync.Mutex
	total  uint64
	recent []*placementv1.Loss // oldest first
	added  []time.Time         // parallel to recent; a replica can apply an entry long after its time
}

// add records a loss. The names beyond history.MinNames take at most half of the log, so that a large session does not
// displace the losses of other sessions.
func (l *lossLog) add(now time.Time, loss *worker.Loss) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.trim(now)
	losses := loss.Records(max(history.MaxLosses/2-len(l.recent), history.MinNames))
	l.total += uint64(len(losses))
	for _, record := range losses {
		l.recent, l.added = append(l.recent, record), append(l.added, now)
	}
	l.trim(now)
}

func (l *lossLog) trim(now time.Time) {
	for len(l.recent) > history.MaxLosses || len(l.recent) > 0 && now.Sub(l.added[0]) > recentLossAge {
		l.recent, l.added = l.recent[1:], l.added[1:]
	}
}

// report returns the number of all losses, and the recent losses.
func (l *lossLog) report(now time.Time) (total uint64, recent []*placementv1.Loss) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.trim(now)
	return l.total, slices.Clone(l.recent)
}

// RecordLoss lists a loss in the next statuses.
func (sr *Reporter) RecordLoss(l *worker.Loss) {
	now := time.Now()
	if l.Counted {
		sr.losses.add(now, l)
	}
	if l.Reason != shard.ReasonExpired {
		sr.adminLosses.add(now, l)
	}
}
