package worker

import "time"

// blockedRetryInterval is the polling interval for work that is due but cannot be proposed yet.
const blockedRetryInterval = 10 * time.Millisecond

// earliest returns the smallest non-zero time, or 0 if there is none.
func earliest(times ...Time) (first Time) {
	for _, t := range times {
		if t != 0 && (first == 0 || t < first) {
			first = t
		}
	}
	return first
}

// Before orders Worker.timers. Ties are broken by shard, for determinism.
func (r *replica) Before(o *replica) bool {
	return r.wakeAt < o.wakeAt || r.wakeAt == o.wakeAt && r.shard < o.shard
}

// setTimer schedules [replica.run], or cancels the timer if at is 0.
func (r *replica) setTimer(at Time) {
	r.wakeAt = at
	if at == 0 {
		r.w.timers.Remove(r)
	} else {
		r.w.timers.Set(r)
	}
}

// fireTimers wakes the replicas whose timers are due.
func (w *Worker) fireTimers() {
	for len(w.timers) > 0 && w.timers[0].wakeAt <= w.now {
		w.timers[0].Wake()
		w.timers[0].setTimer(0)
	}
}
