package mortise

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mortise-lock/mortise/proto/fast"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
)

func TestWindow(t *testing.T) {
	w := newWindow(8)
	for i, step := range []struct {
		take     int
		end      func()
		wantSize int
	}{
		{3, w.grow, 8},   // the initial size is the maximum
		{1, w.shrink, 2}, // three slots were in use
		{0, w.shrink, 1},
		{0, w.shrink, 1}, // one slot remains to detect the end of the overload
		{1, w.free, 1},
		{1, w.grow, 2},
		{2, w.grow, 3},
	} {
		for range step.take {
			w.take(context.Background())
		}
		if step.end(); cap(w.slots)-w.withheld != step.wantSize {
			t.Fatalf("step %d: got size %d, want %d", i, cap(w.slots)-w.withheld, step.wantSize)
		}
	}
	if inUse := len(w.slots) - w.withheld; inUse != 1 {
		t.Errorf("got %d slots in use, want 1", inUse)
	}
}

// A quota may apply to a single name, and a shed extend must not delay the others.
func TestOnlyShedAcquiresShrinkTheWindow(t *testing.T) {
	for _, tc := range []struct {
		verb     fast.Verb
		reason   string
		wantSize int
	}{
		{fast.Acquire, reason.Overloaded, 1},
		{fast.Acquire, reason.QuotaExceeded, 8},
		{fast.Extend, reason.Overloaded, 8},
	} {
		synctest.Test(t, func(t *testing.T) {
			w := newWindow(8)
			w.take(t.Context())
			c := &fastCall{msg: lockv1.FastOp{Verb: tc.verb}, window: w, done: make(chan *lockv1.FastEvent, 1)}
			c.complete(&lockv1.FastEvent{Failure: &lockv1.Failure{
				Code: int32(codes.ResourceExhausted), Detail: &lockv1.ErrorDetail{Reason: tc.reason}}})
			time.Sleep(shedSlotDelay)
			synctest.Wait()
			if free := cap(w.slots) - len(w.slots); free != tc.wantSize {
				t.Errorf("%v rejected with %s: got %d free slots, want %d", tc.verb, tc.reason, free, tc.wantSize)
			}
		})
	}
}
