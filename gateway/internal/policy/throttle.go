package policy

import (
	"context"
	"sync/atomic"

	"golang.org/x/time/rate"
)

// The sustained rate per second and the burst of wasted calls above which a stream is throttled. The SDK exceeds
// them only after it has lost thousands of fast locks at once.
const (
	wasteRate  = 5000
	wasteBurst = 4096
)

// throttle applies backpressure to a client that keeps sending calls whose rejection is expensive; see
// call.isWasted. Rejecting them alone would not protect other clients.
type throttle struct {
	wasted  atomic.Int64  // since the last wait
	limiter *rate.Limiter // owned by the stream's reader; nil until the first wasted call
}

// wait blocks the stream's reader until its wasted calls are within the rate, or ctx ends.
func (t *throttle) wait(ctx context.Context) {
	if n := t.wasted.Swap(0); n > 0 {
		if t.limiter == nil {
			t.limiter = rate.NewLimiter(wasteRate, wasteBurst)
		}
		_ = t.limiter.WaitN(ctx, int(min(n, wasteBurst))) // fails only if the stream is ending
	}
}
