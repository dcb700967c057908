package mortise

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/mortise-lock/mortise/proto/fast"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/sdk/core"
	"google.golang.org/grpc/codes"
)

// This file executes single attempts on Config.FastBackend, in place of a gateway. Package core decides on retries.

// maxDirectAcquires bounds a client's acquires in flight on Config.FastBackend, which no gateway sheds. A process that
// lacks CPU takes longer to free a slot, so it admits fewer acquires and its renewals still run.
const maxDirectAcquires = 8

var (
	errBackendSilent = failureError(fast.BackendFailure(errors.New("no response")))
	noDirectSlot     = fast.BackendFailure(
		fmt.Errorf("%d earlier acquires are still in flight; %w", maxDirectAcquires, fast.ErrNotSent))
)

// A refusal is an error of the checks that precede an operation, with the failure that stands for it in the core.
type refusal struct {
	err     error
	failure *lockv1.Failure
}

func newRefusal(err error) *refusal {
	f := &lockv1.Failure{Code: int32(codes.FailedPrecondition), Message: err.Error()}
	if errors.Is(err, ErrUnavailable) {
		f.Code = int32(codes.Unavailable)
	} else if e, ok := errors.AsType[*serviceError](err); ok {
		f.Code, f.Detail = int32(e.code), e.detail
	}
	return &refusal{err, f}
}

// errorOf is like failureError, but restores the error of a refusal.
func (g *Grant) errorOf(f *lockv1.Failure) error {
	if g.fast != nil {
		if r := g.fast.refusal.Load(); r != nil && r.failure == f {
			return r.err
		}
	}
	return failureError(f)
}

// isDirect reports whether the grant's operations use Config.FastBackend.
func (g *Grant) isDirect() bool { return g.fast != nil && g.s.c.cfg.FastBackend != nil }

// executeBackendOps requires mu. Close does not wait for the goroutines, because a backend may overrun its context.
func (s *Session) executeBackendOps(out *core.Output) {
	for _, op := range out.Submit {
		ctx, cancel := context.WithCancel(context.Background())
		op.Abort = cancel
		go func() {
			defer cancel()
			result, sentAt, f := s.runBackendOp(ctx, op)
			s.step(func(c *core.Session, now core.Time, out *core.Output) {
				c.BackendDone(now, op, sentAt, result, f, out)
			})
		}()
	}
	for _, op := range out.Abort {
		op.Abort()
	}
}

func (s *Session) runBackendOp(
	ctx context.Context, op *core.BackendOp,
) (_ fast.Result, sentAt time.Duration, _ *lockv1.Failure) {
	if op.Op.Verb == fast.Acquire {
		select {
		case s.c.directAcquires <- struct{}{}:
			defer func() { <-s.c.directAcquires }()
		case <-ctx.Done():
			return fast.Result{}, 0, noDirectSlot
		}
	}
	if op.Op.Holds() {
		if err := s.c.checkDirectHold(ctx, op.Op.Name); err != nil {
			r := newRefusal(err)
			op.Owner.(*Grant).fast.refusal.Store(r)
			return fast.Result{}, 0, r.failure
		}
	}
	sentAt = s.clock()
	result, err := doRecovering(ctx, s.c.cfg.FastBackend, op.Op)
	if err != nil {
		return fast.Result{}, 0, fast.BackendFailure(err)
	}
	return result, sentAt, nil
}

// checkDirectName rejects the names that a gateway would reject.
func checkDirectName(name string) error {
	if err := lockv1.CheckNotHandle(name); err != nil {
		return fmt.Errorf("%w: %w", ErrInvalid, err)
	}
	return nil
}

func (c *clientState) checkDirectHold(ctx context.Context, name string) error {
	if err := checkDirectName(name); err != nil {
		return err
	}
	return c.strictOnly.check(ctx, name)
}

// backendDelay returns what delays an acquire on Config.FastBackend that has not failed yet.
func (c *clientState) backendDelay() error {
	switch {
	case c.strictOnly.latest.Load() == nil:
		return errNoPatterns
	case len(c.directAcquires) == maxDirectAcquires:
		return failureError(fast.BackendFailure(fmt.Errorf("%d acquires are still in flight", maxDirectAcquires)))
	}
	return errBackendSilent
}
