package mortise

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
)

func TestWindow(t *testing.T) {
	exhausted := func(r string, shard uint32) error {
		detail := &lockv1.ErrorDetail{Reason: r, Shard: shard}
		return failureError(&lockv1.Failure{Code: int32(codes.ResourceExhausted), Detail: detail})
	}
	shed, overQuota := exhausted(reason.Overloaded, 1), exhausted(reason.QuotaExceeded, 0)
	gatewayFull, shardFull := exhausted(reason.LimitReached, 0), exhausted(reason.LimitReached, 1)
	synctest.Test(t, func(t *testing.T) {
		w := newWindow(8)
		// fill takes all free slots, and returns their number and the reason that no more are available.
		fill := func() (n int, err error) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
			defer cancel()
			for ; ; n++ {
				if err := w.take(ctx); err != nil {
					return n, err
				}
			}
		}
		for i, step := range []struct {
			attempts []error
			wait     time.Duration
			wantSize int
			wantErr  error
		}{
			{[]error{nil, overQuota}, 0, 8, ErrUnavailable},
			{[]error{shed, shed}, shedSlotDelay, 1, shed},
			{[]error{shed}, shedSlotDelay, 1, shed},
			{[]error{overQuota}, 0, 1, shed},
			{[]error{nil, nil}, 0, 3, shed},
			{nil, windowRecovery, 8, ErrUnavailable},
			{[]error{shardFull}, shedSlotDelay, 8, ErrUnavailable},
			{[]error{gatewayFull}, shedSlotDelay, 1, gatewayFull},
		} {
			for _, result := range step.attempts {
				if err := w.take(t.Context()); err != nil {
					t.Fatal(err)
				}
				w.done(result)
			}
			time.Sleep(step.wait)
			synctest.Wait()
			size, err := fill()
			if size != step.wantSize || !errors.Is(err, step.wantErr) {
				t.Fatalf("step %d: got %d slots and %v, want %d and %v", i, size, err, step.wantSize, step.wantErr)
			}
			for range size {
				w.done(ErrUnavailable)
			}
		}
	})
}
