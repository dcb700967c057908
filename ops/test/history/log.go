package history

import (
	"cmp"
	"slices"
	"sync"
)

// Log accepts the events of a run out of order. The zero value is ready to use and safe for concurrent
// use.
type Log struct {
	mu     sync.Mutex
	events []Event
}

// Record appends an event, whose At has to be set.
func (l *Log) Record(e Event) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.events = append(l.events, e)
}

// Events returns a copy of all events in the order of At, and of recording
// where At is equal.
func (l *Log) Events() []Event {
	l.mu.Lock()
	defer l.mu.Unlock()
	events := slices.Clone(l.events)
	slices.SortStableFunc(events, func(a, b Event) int { return cmp.Compare(a.At, b.At) })
	return events
}
