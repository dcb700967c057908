package gateway

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/mortise-lock/mortise/gateway/core"
)

func TestThrottle(t *testing.T) {
	for wasted, want := range []time.Duration{0, time.Second} {
		synctest.Test(t, func(t *testing.T) {
			out := newClientOutbox(newBacklogPool())
			respond := func(n int) time.Duration {
				start := time.Now()
				for range n {
					out.put(&core.StreamSend{Wasted: wasted})
					out.throttle.wait(t.Context())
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
