package mortise

import (
	"cmp"
	"context"
	"fmt"

	"github.com/mortise-lock/mortise/proto/fast"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/sdk/core"
	"google.golang.org/protobuf/proto"
)

// plainCall is the caller's side of a core.PlainCall or core.FastCall. Session.mu guards it until done is closed.
type plainCall struct {
	done  chan struct{}
	reply *lockv1.Reply
	fast  fast.Result
	// failure is the final failure once done is closed, and until then the cause of the retries.
	failure *lockv1.Failure
}

// apply requires Session.mu.
func (c *plainCall) apply(r *core.Result) {
	if r.Kind == core.ResultReply || r.Kind == core.ResultFast {
		c.reply, c.fast, c.failure = r.Reply, r.Fast, r.Failure
		close(c.done)
	} else if c.failure == nil || r.Failure != core.StreamEnded { // a bare timeout would hide the cause
		c.failure = r.Failure
	}
}

// call repeats an idempotent request that names no session, until it succeeds, fails permanently or ctx ends.
func (c *clientState) call(ctx context.Context, request proto.Message) (*lockv1.Reply, error) {
	if ctx.Err() != nil {
		return nil, unavailableError(ctx, nil)
	}
	s, err := c.plainSession()
	if err != nil {
		return nil, err
	}
	call := &plainCall{done: make(chan struct{})}
	var started *core.PlainCall
	s.step(func(session *core.Session, now core.Time, out *core.Output) {
		started = session.Call(now, call, request, out)
	})
	check, healthy := s.timers.start(warningDelay), false
	defer s.timers.stop(check)
	for ctx.Err() == nil {
		select {
		case <-call.done:
			return call.reply, failureError(call.failure)
		case <-s.done:
			return nil, cmp.Or(failureError(s.failure), errClientClosed)
		case <-check.C:
			s.mu.Lock()
			healthy = c.waits.check(check, call.lastError(), healthy)
			s.mu.Unlock()
		case <-ctx.Done():
		}
	}
	s.step(func(session *core.Session, now core.Time, out *core.Output) {
		err = cmp.Or(call.lastError(), s.outage()) // a call that has waited for a slot has no failure of its own
		session.AbandonCall(now, started, out)
	})
	return nil, unavailableError(ctx, err)
}

// lastError returns the cause of the retries, or nil. It requires Session.mu.
func (c *plainCall) lastError() error {
	if c.failure == nil {
		return nil
	}
	return withRemedy(failureError(c.failure))
}

// unavailableError returns the error for a call whose context has ended. It includes the previous attempt's error, if
// any.
func unavailableError(ctx context.Context, last error) error {
	if last == nil {
		return fmt.Errorf("%w: %w", ErrUnavailable, context.Cause(ctx))
	}
	return fmt.Errorf("%w: %w; last attempt: %w", ErrUnavailable, context.Cause(ctx), attemptError{last})
}

// attemptError marks the known failure within the error of a call whose context has ended. A Watch whose error lacks
// it was only waiting for a change.
type attemptError struct{ error }

func (e attemptError) Unwrap() error { return e.error }
