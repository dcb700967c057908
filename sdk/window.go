package mortise

import (
	"context"
	"sync"
)

// window is a FIFO semaphore whose size adapts to overload, like a congestion window. Each rejection shrinks it to
// fewer slots than are in use, and each admission adds one slot, up to the initial size. Callers beyond the window
// block without using CPU, so the rate of rejections does not grow with their number. It is safe for concurrent use.
type window struct {
	slots chan struct{} // has an element for each slot that is in use or withheld

	mu       sync.Mutex
	withheld int
}

func newWindow(size int) *window { return &window{slots: make(chan struct{}, size)} }

// take waits for a slot, and returns false if ctx ends first. Exactly one of free, grow and shrink must return the
// slot.
func (w *window) take(ctx context.Context) bool {
	select {
	case w.slots <- struct{}{}:
		return true
	case <-ctx.Done():
		return false
	}
}

// free returns a slot.
func (w *window) free() { <-w.slots }

// grow returns a slot, and also a withheld one.
func (w *window) grow() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.free()
	if w.withheld > 0 {
		w.withheld--
		w.free()
	}
}

// shrink withholds the caller's slot and all unused ones, but leaves the window at least one slot.
func (w *window) shrink() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for {
		if w.withheld == cap(w.slots)-1 {
			w.free()
			return
		}
		w.withheld++
		select {
		case w.slots <- struct{}{}:
		default:
			return
		}
	}
}
