package clusterkey

import (
	"slices"
	"sync"
	"sync/atomic"
)

// Ring holds a server's current keys. It is safe for concurrent use. A nil Ring has no keys.
type Ring struct {
	keys atomic.Pointer[Keys]

	mu       sync.Mutex // serializes changes
	watchers []func(Keys)
}

// NewRing returns a Ring with valid keys.
func NewRing(keys Keys) *Ring {
	r := &Ring{}
	r.keys.Store(&keys)
	return r
}

// Fixed returns a Ring whose only key is secret, which may have any length.
func Fixed(secret string) *Ring { return NewRing(Keys{newKey(Primary, []byte(secret))}) }

// Keys returns the current keys, which the caller must not modify.
func (r *Ring) Keys() Keys {
	if r == nil {
		return nil
	}
	return *r.keys.Load()
}

// Set replaces the keys with valid ones, and reports whether they differ. It returns after the watchers have run.
func (r *Ring) Set(keys Keys) (changed bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if slices.Equal(keys, r.Keys()) {
		return false
	}
	r.keys.Store(&keys)
	for _, f := range r.watchers {
		f(keys)
	}
	return true
}

// Watch calls f with the current keys, and again after every change. f must not call Set or Watch.
func (r *Ring) Watch(f func(Keys)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.watchers = append(r.watchers, f)
	f(r.Keys())
}
