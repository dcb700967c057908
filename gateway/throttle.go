package gateway

import (
	"context"
	"sync/atomic"

	"github.com/mortise-lock/mortise/gateway/core"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"golang.org/x/time/rate"
	"google.golang.org/grpc/codes"
)

// The sustained rate per second and the burst of wasted operations above which a stream is throttled. The SDK exceeds
// them only after it has lost thousands of fast locks at once.
const (
	wasteRate  = 5000
	wasteBurst = 4096
)

// throttle applies backpressure to a client that keeps sending operations whose rejection is expensive. Rejecting
// them alone would not protect other clients.
type throttle struct {
	wasted  atomic.Int64  // since the last wait
	limiter *rate.Limiter // owned by the stream's reader; nil until the first wasted operation
}

// observe counts the wasted operations that a frame reports.
func (t *throttle) observe(s *core.StreamSend) {
	n := s.FastMisses
	for _, e := range s.Events {
		if isWaste(e) {
			n++
		}
	}
	if n > 0 {
		t.wasted.Add(int64(n))
	}
}

// isWaste reports whether e rejects a fast operation that took time in the loop, or a strict one that was over
// quota and had to be checked by the lock's leader. Quotas reject new acquires at the gateway, which is cheap.
func isWaste(e *lockv1.SessionEvent) bool {
	switch e := e.Event.(type) {
	case *lockv1.SessionEvent_Fast:
		code := codes.Code(e.Fast.Failure.GetCode())
		return code == codes.ResourceExhausted || code == codes.PermissionDenied
	case *lockv1.SessionEvent_Cancelled:
		return reason.Of(e.Cancelled.Failure) == reason.QuotaExceeded
	case *lockv1.SessionEvent_Released:
		return reason.Of(e.Released.Failure) == reason.QuotaExceeded
	case *lockv1.SessionEvent_Ended: // of a resent acquire
		f := e.Ended.Failure
		return reason.Of(f) == reason.QuotaExceeded && codes.Code(f.Code) == codes.Unavailable
	}
	return false
}

// wait blocks the stream's reader until its wasted operations are within the rate, or ctx ends.
func (t *throttle) wait(ctx context.Context) {
	if n := t.wasted.Swap(0); n > 0 {
		if t.limiter == nil {
			t.limiter = rate.NewLimiter(wasteRate, wasteBurst)
		}
		_ = t.limiter.WaitN(ctx, int(min(n, wasteBurst))) // fails only if the stream is ending
	}
}
