package mortise

import (
	"context"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/sdk/core"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// slotWaiter receives core.Result.FailFast when a unary attempt gets its slot.
type slotWaiter chan bool

// withSlot runs one attempt of a unary call under the flow control of the default session, and returns a gRPC error.
// previous is the failure of the call's previous attempt, or nil.
func (c *clientState) withSlot(
	ctx context.Context, listing bool, previous *lockv1.Failure, attempt func(context.Context) error,
) (err error) {
	c.mu.Lock()
	s := c.defaultSession
	c.mu.Unlock()
	if s == nil {
		return attempt(ctx)
	}
	var u *core.Unary
	slot := make(slotWaiter, 1)
	s.step(func(session *core.Session, now core.Time, out *core.Output) {
		u = session.StartUnary(now, slot, listing, previous, out)
	})
	defer s.step(func(session *core.Session, now core.Time, out *core.Output) {
		f := failureOf(err)
		session.EndUnary(now, u, f == nil || f.Detail != nil, f, out) // only a gateway's errors have a detail
	})
	select {
	case failFast := <-slot:
		if failFast {
			ctx = metadata.AppendToOutgoingContext(ctx, lockv1.FailFastHeader, "true")
		}
	case <-s.done:
	case <-ctx.Done():
		return status.FromContextError(ctx.Err()).Err()
	}
	return attempt(ctx)
}
