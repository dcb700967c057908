package fence

import (
	"context"
	"sync"
)

// keyedMutex is a set of mutexes that uses memory only for the keys that are locked or awaited. The zero value is
// ready for use.
type keyedMutex struct {
	mu      sync.Mutex
	entries map[string]*mutexEntry
}

type mutexEntry struct {
	held  chan struct{} // capacity 1
	users int           // the holder and the waiters; guarded by keyedMutex.mu
}

// lock waits until it has the mutex of key or ctx ends.
func (m *keyedMutex) lock(ctx context.Context, key string) (unlock func(), err error) {
	e := m.addUsers(key, 1)
	select {
	case e.held <- struct{}{}:
		return func() {
			<-e.held
			m.addUsers(key, -1)
		}, nil
	case <-ctx.Done():
		m.addUsers(key, -1)
		return nil, ctx.Err()
	}
}

func (m *keyedMutex) addUsers(key string, n int) *mutexEntry {
	m.mu.Lock()
	defer m.mu.Unlock()
	e := m.entries[key]
	if e == nil {
		if m.entries == nil {
			m.entries = map[string]*mutexEntry{}
		}
		e = &mutexEntry{held: make(chan struct{}, 1)}
		m.entries[key] = e
	}
	e.users += n
	if e.users == 0 {
		delete(m.entries, key)
	}
	return e
}
