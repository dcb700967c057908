package gateway

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/mortise-lock/mortise/gateway/core"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

func TestFastThrottle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		out := newClientOutbox()
		respond := func(n int, f *lockv1.Failure) time.Duration {
			start := time.Now()
			for range n {
				out.put(&core.StreamSend{Events: []*lockv1.SessionEvent{
					{Event: &lockv1.SessionEvent_Fast{Fast: &lockv1.FastEvent{Failure: f}}}}})
				out.throttle.wait(t.Context())
			}
			return time.Since(start)
		}
		shed := core.LimitReached("fast_ops", 1)
		if d := respond(10_000, nil) + respond(fastRejectionBurst, shed); d != 0 {
			t.Errorf("results and a burst of rejections paused the reader for %v", d)
		}
		if d := respond(fastRejectionRate, shed); d.Round(10*time.Millisecond) != time.Second {
			t.Errorf("%d further rejections paused the reader for %v, want 1s", fastRejectionRate, d)
		}
	})
}
