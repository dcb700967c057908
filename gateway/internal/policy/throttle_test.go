package policy

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestThrottle(t *testing.T) {
	for wasted, want := range []time.Duration{0, time.Second} {
		synctest.Test(t, func(t *testing.T) {
			var th throttle
			respond := func(n int) time.Duration {
				start := time.Now()
				for range n {
					th.wasted.Add(int64(wasted))
					th.wait(t.Context())
				}
				return time.Since(start).Round(10 * time.Millisecond)
			}
			if burst, more := respond(wasteBurst), respond(wasteRate); burst != 0 || more != want {
				t.Errorf("%d wasted calls per frame: the reader paused for %v and then %v, want 0s and %v",
					wasted, burst, more, want)
			}
		})
	}
}
