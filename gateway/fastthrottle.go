package gateway

import (
	"context"
	"sync/atomic"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"golang.org/x/time/rate"
	"google.golang.org/grpc/codes"
)

// The sustained rate per second and the burst of shed fast operations above which a stream is throttled. The SDK stays
// below both, so its renewals are never delayed.
const (
	fastRejectionRate  = 5000
	fastRejectionBurst = 4096
)

// fastThrottle applies backpressure to a client that keeps sending fast operations while they are being shed. A
// rejection costs a good part of the CPU time of the operation, so rejecting alone would not protect strict traffic.
type fastThrottle struct {
	rejected atomic.Int64  // since the last wait
	limiter  *rate.Limiter // owned by the stream's reader; nil until the first rejection
}

// observe counts e if it reports a shed fast operation.
func (t *fastThrottle) observe(e *lockv1.SessionEvent) {
	if codes.Code(e.GetFast().GetFailure().GetCode()) == codes.ResourceExhausted {
		t.rejected.Add(1)
	}
}

// wait blocks the stream's reader until its rejections are within the rate, or ctx ends.
func (t *fastThrottle) wait(ctx context.Context) {
	if n := t.rejected.Swap(0); n > 0 {
		if t.limiter == nil {
			t.limiter = rate.NewLimiter(fastRejectionRate, fastRejectionBurst)
		}
		_ = t.limiter.WaitN(ctx, int(min(n, fastRejectionBurst))) // fails only if the stream is ending
	}
}
