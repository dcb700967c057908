package wan

import (
	"testing"
	"time"
)

// TestLinkSchedule checks the delivery times and drops for each Link setting.
func TestLinkSchedule(t *testing.T) {
	const ms = int64(time.Millisecond)
	type sent struct {
		at                   int64
		lossDraw, jitterDraw float64
		due                  int64 // -1 if dropped
	}
	for name, c := range map[string]struct {
		Link
		sent  []sent
		count Stats
	}{
		"delay": {Link{Delay: 40 * time.Millisecond}, []sent{{0, 0, 0, 40 * ms}, {ms, 0.9, 0.9, 41 * ms}}, Stats{}},
		"in order": {
			Link{Jitter: 10 * time.Millisecond}, []sent{{0, 0, 0.5, 5 * ms}, {ms, 0, 0, 5 * ms},
				{7 * ms, 0, 0, 7 * ms}}, Stats{},
		},
		"reorder": {
			Link{Jitter: 10 * time.Millisecond, Reorder: true}, []sent{{0, 0, 0.5, 5 * ms}, {ms, 0, 0, ms}}, Stats{},
		},
		"loss":  {Link{Loss: 0.25}, []sent{{0, 0.2, 0, -1}, {0, 0.25, 0, 0}, {0, 0.9, 0, 0}}, Stats{Lost: 1}},
		"cut":   {Link{Cut: true}, []sent{{0, 0.9, 0, -1}}, Stats{Lost: 1}},
		"queue": {Link{Queue: 2}, []sent{{0, 0, 0, 0}, {0, 0, 0, 0}, {0, 0, 0, -1}}, Stats{Overflowed: 1}},
	} {
		w := linkState{Link: c.Link}
		for i, s := range c.sent {
			if due, ok := w.send(s.at, s.lossDraw, s.jitterDraw); ok != (s.due >= 0) || ok && due != s.due {
				t.Errorf("%s: packet %d is due at %d (%v), want %d", name, i, due, ok, s.due)
			}
		}
		if w.stats != c.count {
			t.Errorf("%s: %+v, want %+v", name, w.stats, c.count)
		}
		for w.inFlight > 0 {
			w.arrive(0)
		}
		if _, ok := w.send(0, 0.99, 0); ok == c.Cut {
			t.Errorf("%s: send on the drained link returned %v", name, ok)
		}
	}
}
