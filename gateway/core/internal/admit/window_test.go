package admit

import (
	"testing"
	"time"
)

func TestWindowOfDistantClientGrows(t *testing.T) {
	const rtt = 200 * time.Millisecond
	var w Window
	now, size := time.Hour, w.Size(time.Hour)
	if size != idleWindow {
		t.Errorf("a new client has a window of %d", size)
	}
	for size < MaxWindow {
		now += rtt
		for range size {
			w.Replied(now)
		}
		next := w.Size(now)
		if next < min(2*size, MaxWindow) || next > MaxWindow {
			t.Fatalf("a round trip has changed the window from %d to %d", size, next)
		}
		size = next
	}
	if size := w.Size(now + replyMemory); size != idleWindow {
		t.Errorf("an idle client has a window of %d", size)
	}
}

func TestWindowShrinksAndRecovers(t *testing.T) {
	for _, tc := range []struct {
		wait      time.Duration
		want      int
		throttled bool
	}{
		{0, 12, false}, {halvingWait, 6, false}, {2 * halvingWait, 4, true}, {MaxWait, 1, true}, {time.Hour, 1, true},
	} {
		var w Window
		for range 4 {
			w.Replied(0)
		}
		w.Waited(tc.wait, 0)
		w.Waited(0, 0) // a prompt call does not erase the wait
		if w.Size(0) != tc.want || w.Throttled(0) != tc.throttled {
			t.Errorf("%+v: got %d and %t", tc, w.Size(0), w.Throttled(0))
		}
		if later := recovery * MaxWait; w.Size(later) != idleWindow || w.Throttled(later) {
			t.Errorf("%+v: the window has recovered only to %d", tc, w.Size(later))
		}
	}
}
