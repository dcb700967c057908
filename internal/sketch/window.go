package sketch

import "time"

// Window is a sketch over a sliding time window. It drops old counts half a window at a time, so the period
// counted varies between half the window's length and its full length.
type Window struct {
	half              time.Duration
	size              int
	next              time.Duration
	began             time.Duration
	current, previous *Sketch
}

// NewWindow returns a window of the given positive length that tracks size names. Times may come from any
// monotonic clock.
func NewWindow(length time.Duration, size int, now time.Duration) *Window {
	return &Window{
		half: length / 2, size: size, next: now + length/2, began: now, current: New(size), previous: New(size),
	}
}

// Add increases the count of name by n at time now.
func (w *Window) Add(now time.Duration, name string, n uint64) {
	w.slide(now)
	w.current.Add(name, n)
}

// Recent returns a new sketch of the window that ends at now.
func (w *Window) Recent(now time.Duration) *Sketch {
	w.slide(now)
	s := New(w.size)
	s.Merge(w.previous)
	s.Merge(w.current)
	return s
}

// Covers returns the length of the period that Recent(now) includes.
func (w *Window) Covers(now time.Duration) time.Duration {
	w.slide(now)
	return now - max(w.next-2*w.half, w.began)
}

func (w *Window) slide(now time.Duration) {
	if now < w.next {
		return
	}
	passed := 1 + (now-w.next)/w.half
	w.previous, w.current = w.current, New(w.size)
	if passed > 1 {
		w.previous = New(w.size) // the previous half-window was empty
	}
	w.next += passed * w.half
}
