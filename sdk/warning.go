package mortise

import (
	"log/slog"
	"sync"
	"sync/atomic"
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

// A waitMonitor warns periodically of what delays a call.
type waitMonitor struct {
	log     *waitLog
	cause   func() error
	first   *time.Timer
	stopped atomic.Bool
	healthy bool // at the previous check
}

// monitor calls cause periodically on another goroutine, and warns of its errors, until the result is stopped.
func (w *waitLog) monitor(cause func() error) *waitMonitor {
	m := &waitMonitor{log: w, cause: cause}
	m.first = time.AfterFunc(warningDelay, m.check)
	return m
}

func (m *waitMonitor) check() {
	if err := m.cause(); !m.stopped.Load() {
		if err != nil && !m.healthy { // a single check can coincide with a failover
			m.log.unavailable(err)
		}
		m.healthy = err == nil
		time.AfterFunc(monitorInterval, m.check)
	}
}

func (m *waitMonitor) stop() {
	m.stopped.Store(true)
	m.first.Stop()
}

// nestedWait warns of an acquire that is compatible with the hold of its enclosing scope, but has to queue. The waiters
// ahead of it may be waiting for that hold.
func (w *waitLog) nestedWait(q Queued) {
	w.log.Warn("waiting for a lock that an enclosing function holds; locks are not reentrant", "lock", q.Name)
}
