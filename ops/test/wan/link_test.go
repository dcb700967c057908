package wan

import (
	"testing"
	"time"
)

// TestWay: when packets are due that leave at certain times, and which vanish.
func TestWay(t *testing.T) {
	const ms = int64(time.Millisecond)
	type sent struct {
		at           int64
		chance, late float64
		due          int64 // -1: vanishes
	}
	for name, c := range map[string]struct {
		Link
		sent  []sent
		count Count
	}{
		"delay":    {Link{Delay: 40 * time.Millisecond}, []sent{{0, 0, 0, 40 * ms}, {ms, 0.9, 0.9, 41 * ms}}, Count{}},
		"in order": {Link{Jitter: 10 * time.Millisecond}, []sent{{0, 0, 0.5, 5 * ms}, {ms, 0, 0, 5 * ms}, {7 * ms, 0, 0, 7 * ms}}, Count{}},
		"reorder":  {Link{Jitter: 10 * time.Millisecond, Reorder: true}, []sent{{0, 0, 0.5, 5 * ms}, {ms, 0, 0, ms}}, Count{}},
		"loss":     {Link{Loss: 0.25}, []sent{{0, 0.2, 0, -1}, {0, 0.25, 0, 0}, {0, 0.9, 0, 0}}, Count{Lost: 1}},
		"cut":      {Link{Cut: true}, []sent{{0, 0.9, 0, -1}}, Count{Lost: 1}},
		"queue":    {Link{Queue: 2}, []sent{{0, 0, 0, 0}, {0, 0, 0, 0}, {0, 0, 0, -1}}, Count{Overflowed: 1}},
	} {
		w := way{Link: c.Link}
		for i, s := range c.sent {
			if due, ok := w.send(s.at, s.chance, s.late); ok != (s.due >= 0) || ok && due != s.due {
				t.Errorf("%s: packet %d is due at %d (%v), want %d", name, i, due, ok, s.due)
			}
		}
		if w.count != c.count {
			t.Errorf("%s: %+v, want %+v", name, w.count, c.count)
		}
		for w.queued > 0 {
			w.arrive(0)
		}
		if _, ok := w.send(0, 0.99, 0); ok == c.Cut {
			t.Errorf("%s: once all have arrived the next one goes: %v", name, ok)
		}
	}
}
