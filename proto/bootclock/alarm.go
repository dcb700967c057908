package bootclock

import "time"

// Alarm is the timer of an event loop whose next deadline changes often. The zero value is stopped. It is not safe for
// concurrent use.
//
// Alarm replaces its timer instead of resetting it. When a timer that was reset while pending comes due, the runtime
// scans all timers of its processor, and gRPC keeps several for each connection.
type Alarm struct {
	timer *time.Timer
	at    time.Duration
}

// Set returns a channel that receives once the clock, which now reads now, reaches at. After a receive the caller must
// call Stop before the next Set.
func (a *Alarm) Set(at, now time.Duration) <-chan time.Time {
	if a.timer == nil || at != a.at {
		a.Stop()
		a.timer, a.at = time.NewTimer(at-now), at
	}
	return a.timer.C
}

// Stop cancels the alarm.
func (a *Alarm) Stop() {
	if a.timer != nil {
		a.timer.Stop()
		a.timer = nil
	}
}
