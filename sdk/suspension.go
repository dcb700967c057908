package mortise

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/mortise-lock/mortise/sdk/core"
)

// MaxSuspension is the limit of [WithMaxSuspend] and Config.MaxSuspend.
const MaxSuspension = 10 * time.Minute

// WithMaxSuspend lets a grant outlast an outage of the service. At its deadline the grant is suspended instead of lost:
// [Grant.Context] ends and [Grant.Err] fails, with [LostSuspended], and the application must stop as after any loss.
// The client keeps renewing. If the service confirms the hold within d, less the allowance for clock drift, the grant
// resumes with the same token, and no conflicting hold has existed in between. Otherwise it is lost.
// See [Grant.AwaitResume].
//
// d must be 0 to [MaxSuspension], and overrides Config.MaxSuspend. Unless d is 0, the lock must be [Strict].
func WithMaxSuspend(d time.Duration) AcquireOption {
	return acquireOption(func(s *acquireSettings) {
		if d < 0 || d > MaxSuspension {
			s.errs = append(s.errs, fmt.Errorf("%w: maximum suspension must be 0 to %v (got %v)",
				ErrInvalid, MaxSuspension, d))
		}
		s.maxSuspend = &d
	})
}

// WithContinueFenced keeps a grant valid while it is suspended, so that an outage of the service does not stop its
// work. Another client may hold the lock meanwhile, so every effect of that work must be a write to a store that checks
// [Grant.Token]. The lock must be exclusive and [Strict], and have a maximum suspension; see [WithMaxSuspend].
func WithContinueFenced() AcquireOption {
	return acquireOption(func(s *acquireSettings) { s.continueFenced = true })
}

// suspender is the state of a grant that can be suspended. The core decides each transition. The fields that change are
// written under Session.mu and read without it.
type suspender struct {
	limit          time.Duration // as requested
	continueFenced bool
	onSuspended    func()
	onResumed      func(time.Duration)
	reports        callbackQueue // of these two callbacks

	current atomic.Pointer[suspension] // the latest suspension, until it is resumed
	period  atomic.Pointer[period]     // allocated on first use, and reset by a resumption
}

// A suspension is immutable.
type suspension struct {
	since   time.Duration // the deadline that has passed
	err     *LostError    // nil if the grant stays valid
	resumed chan struct{}
}

// A period lasts from a grant or a resumption until the next suspension, or until the grant ends.
type period struct {
	ctx    leaseContext
	cancel context.CancelCauseFunc
}

// newSuspender returns nil if the grant cannot be suspended. byDefault is the client's maximum suspension.
func (s *acquireSettings) newSuspender(mode Mode, byDefault time.Duration) (*suspender, error) {
	var limit time.Duration
	if s.maxSuspend != nil {
		limit = *s.maxSuspend
	} else if s.tier == Strict {
		limit = byDefault
	}
	switch {
	case limit != 0 && s.tier != Strict:
		return nil, fmt.Errorf("%w: a fast lock cannot be suspended", ErrInvalid)
	case s.continueFenced && (limit == 0 || mode != Exclusive):
		return nil, fmt.Errorf("%w: WithContinueFenced requires an exclusive strict lock with a maximum suspension",
			ErrInvalid)
	case limit == 0:
		return nil, nil
	}
	return &suspender{
		limit: limit, continueFenced: s.continueFenced, onSuspended: s.onSuspended, onResumed: s.onResumed,
	}, nil
}

// Suspended reports whether the grant's deadline has passed, and it may still resume. See [WithMaxSuspend].
func (g *Grant) Suspended() bool { return g.checkSuspension() != nil && g.cause() == nil }

// AwaitResume waits while the grant is suspended. It returns nil if the grant is then valid, [Grant.Err] if it has
// ended, and the cause of ctx if that ends first. After a resumption, [Grant.Context] returns a new context.
func (g *Grant) AwaitResume(ctx context.Context) error {
	if g.suspender == nil {
		return g.Err()
	}
	for {
		current := g.checkSuspension()
		if err := g.cause(); err != nil || current == nil {
			return err
		}
		select {
		case <-current.resumed:
		case <-g.endState().ctx.inner.Done():
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// checkSuspension returns the grant's suspension, or nil, once the core has handled all that is due. Unless the grant
// has ended, the result was true when the clock was read.
func (g *Grant) checkSuspension() *suspension {
	if g.suspender == nil {
		return nil
	}
	for {
		// The deadline is read first, because a renewal that does not end the suspension can extend it too.
		due := g.deadline()
		current := g.suspender.current.Load()
		if current != nil {
			due = g.suspensionEnd(current.since)
		}
		if g.cause() != nil || g.s.clock() < due {
			return current
		}
		g.s.step(func(c *core.Session, now core.Time, out *core.Output) { c.Tick(now, out) })
	}
}

// suspensionEnd returns the time at which a suspension that starts at since ends in a loss.
func (g *Grant) suspensionEnd(since time.Duration) time.Duration {
	end := since + core.SuspensionLength(g.suspender.limit, g.s.c.cfg.DriftPPM)
	if g.maxHoldAt != 0 {
		return min(end, g.maxHoldAt)
	}
	return end
}

// validUntil implements Grant.Deadline on the session's clock.
func (g *Grant) validUntil(now time.Duration) time.Duration {
	deadline := g.deadline()
	if g.suspender == nil {
		return deadline
	}
	if current := g.suspender.current.Load(); current != nil {
		deadline = current.since
	}
	if g.suspender.continueFenced {
		return min(g.suspensionEnd(deadline), now+g.s.ttl)
	}
	return deadline
}

// context returns the context of the current period, or that of the whole grant if no suspension can interrupt it.
func (g *Grant) context() *leaseContext {
	r := g.suspender
	if r == nil || r.continueFenced {
		return &g.endState().ctx
	}
	if p := r.period.Load(); p != nil {
		return &p.ctx
	}
	g.s.mu.Lock()
	defer g.s.mu.Unlock()
	if r.period.Load() == nil {
		p := &period{ctx: leaseContext{checkDeadline: g.checkDeadline}}
		p.ctx.inner, p.cancel = context.WithCancelCause(g.endState().ctx.inner)
		if current := r.current.Load(); current != nil {
			p.cancel(current.err)
		}
		r.period.Store(p)
	}
	return &r.period.Load().ctx
}

// suspend applies a ResultSuspended. It requires Session.mu.
func (g *Grant) suspend(since time.Duration) {
	r, current := g.suspender, &suspension{since: since, resumed: make(chan struct{})}
	if !r.continueFenced {
		current.err = &LostError{Name: g.name, Token: g.token, Reason: LostSuspended, At: time.Now()}
	}
	if p := r.period.Load(); p != nil {
		p.cancel(current.err) // first, because a reader that sees the suspension does not wait for Session.mu
	}
	r.current.Store(current)
	if r.onSuspended != nil && g.cause() == nil {
		r.reports.push(r.onSuspended)
	}
}

// resume applies a ResultResumed, whose lease is already set. It requires Session.mu.
func (g *Grant) resume(now time.Duration) {
	r := g.suspender
	r.period.Store(nil)
	ended := r.current.Swap(nil)
	close(ended.resumed)
	if r.onResumed != nil && g.cause() == nil {
		r.reports.push(func() { r.onResumed(now - ended.since) })
	}
}
