package mortise

import (
	"context"
	"sync"
)

// workSet holds the functions that are running under a session's locks, each as the cancel function of its context.
// The zero value is empty. It is safe for concurrent use.
type workSet struct {
	mu       sync.Mutex
	members  map[*context.CancelCauseFunc]struct{}
	returned chan struct{} // nil until stop; closed once there are no members
}

// add registers a function that is about to run. It returns false after stop.
func (w *workSet) add(cancel *context.CancelCauseFunc) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.returned != nil {
		return false
	}
	if w.members == nil {
		w.members = map[*context.CancelCauseFunc]struct{}{}
	}
	w.members[cancel] = struct{}{}
	return true
}

func (w *workSet) remove(cancel *context.CancelCauseFunc) {
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.members, cancel)
	if w.returned != nil && len(w.members) == 0 {
		close(w.returned)
	}
}

// stop cancels all members, and returns a channel that is closed when they have been removed. It is idempotent.
func (w *workSet) stop(cause error) <-chan struct{} {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.returned != nil {
		return w.returned
	}
	w.returned = make(chan struct{})
	if len(w.members) == 0 {
		close(w.returned)
	}
	for cancel := range w.members {
		(*cancel)(cause)
	}
	return w.returned
}
