package mortise

import (
	"log/slog"
	"sync"
	"time"
)

const (
	// warningDelay is the time for which a call waits for the service in silence. It covers a leader election.
	warningDelay = 2 * time.Second
	// monitorInterval is the time between two checks of a wait.
	monitorInterval = 5 * time.Second
	// warningInterval is the least time between two warnings of a client about an outage.
	warningInterval = 30 * time.Second
)

// waitLog explains why calls do not return. It is safe for concurrent use.
type waitLog struct {
	// log is Config.Logger or else the default logger, because a program would otherwise hang without a message.
	log *slog.Logger

	mu       sync.Mutex
	warnedAt time.Time
}

// unavailable warns that a call is waiting for the service, at most once per warningInterval.
func (w *waitLog) unavailable(cause error) {
	w.mu.Lock()
	due := time.Since(w.warnedAt) >= warningInterval
	if due {
		w.warnedAt = time.Now()
	}
	w.mu.Unlock()
	if due {
		w.log.Warn("waiting for the lock service", "cause", cause)
	}
}

// check warns of cause, the fault that delays a call or nil, and sets the timer for the call's next check. healthy is
// the result of the previous check, because a single check can coincide with a failover.
func (w *waitLog) check(timer *time.Timer, cause error, healthy bool) bool {
	if cause != nil && !healthy {
		go w.unavailable(cause) // a logger that blocks must not delay the call
	}
	timer.Reset(monitorInterval)
	return cause == nil
}

// timerPool has stopped timers. Nearly every call stops its timer, and a new timer costs three allocations.
type timerPool struct{ sync.Pool }

func (p *timerPool) start(d time.Duration) *time.Timer {
	if t, ok := p.Get().(*time.Timer); ok {
		t.Reset(d)
		return t
	}
	return time.NewTimer(d)
}

func (p *timerPool) stop(t *time.Timer) {
	t.Stop()
	p.Put(t)
}

// nestedWait warns of an acquire that is compatible with the hold of its enclosing scope, but has to queue. The waiters
// ahead of it may be waiting for that hold.
func (w *waitLog) nestedWait(q Queued) {
	w.log.Warn("waiting for a lock that an enclosing function holds; locks are not reentrant", "lock", q.Name)
}
