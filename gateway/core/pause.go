package core

import (
	"time"

	"github.com/mortise-lock/mortise/gateway/core/internal/timer"
)

const (
	// minPause is the delay of a timer that indicates a pause of the process. Load alone causes shorter delays.
	minPause = 500 * time.Millisecond
	// maxCatchUp bounds catchUpTime, because the requests that do arrive later in that time get short leases too.
	maxCatchUp = 250 * time.Millisecond
)

// catchUpTime is the time after a pause in which the gateway reads the requests that arrived during it. It reads them
// several times as fast as they arrived.
func catchUpTime(pause Time) Time { return min(pause/4, maxCatchUp) }

// pauseDetector notices that the gateway has not run for a while. Requests wait in socket buffers meanwhile, and their
// clients may be dead by the time they are read (G6). The gateway's timers are at most a second apart while it has a
// node stream, so a pause of 1.5 s is always detected. The zero value is ready to use.
type pauseDetector struct {
	length   Time // of the latest pause, at most
	caughtUp Time // when the requests from that pause have presumably been read
}

// observe must be called before each step advances the queue's time to now.
func (d *pauseDetector) observe(timers *timer.Queue, now Time) {
	if due, ok := timers.Next(); ok && now-max(due, timers.Now) > minPause {
		d.length = now - timers.Now
		d.caughtUp = now + catchUpTime(d.length)
	}
}

// maxWait returns how long a request that is read now may have waited because of a pause.
func (d *pauseDetector) maxWait(now Time) Time {
	if now < d.caughtUp {
		return d.length
	}
	return 0
}
