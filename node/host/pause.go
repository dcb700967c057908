package host

import (
	"sync"
	"time"

	"github.com/mortise-lock/mortise/node/worker"
)

// pauseDetector measures the time for which the whole process did not run. The
// ticker reads it every tickEvery, so a long worker step does not count as a pause.
// Workers read it too, since after a pause they may run before the ticker.
type pauseDetector struct {
	mu    sync.Mutex
	last  worker.Time
	total time.Duration
}

// read returns the current time and the total length of all pauses until then.
func (p *pauseDetector) read(clock func() worker.Time) (worker.Time, time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	now := clock()
	if gap := time.Duration(now - p.last); p.last != 0 && gap > stallAfter {
		p.total += gap - tickEvery
	}
	p.last = now
	return now, p.total
}
