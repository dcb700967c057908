package mortise

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/sdk/core"
	"google.golang.org/grpc/codes"
)

// Permits requests Take permits from a counted lock (a semaphore). The lock's limit is that of the cluster's setting
// for the name; see docs/use/limits.md. Of is optional, and is the limit if no setting matches. All clients must then
// pass the same Of. Neither number may exceed [MaxPermits].
type Permits struct{ Take, Of int }

// Lock is like [Client.Lock], but the grant belongs to s.
func (s *Session) Lock(ctx context.Context, name string, opts ...AcquireOption) (*Grant, error) {
	return s.acquire(ctx, s.ns, name, acquireKind{mode: Exclusive, wait: true}, opts)
}

// TryLock is like [Client.TryLock], but the grant belongs to s.
func (s *Session) TryLock(ctx context.Context, name string, opts ...AcquireOption) (*Grant, error) {
	return s.acquire(ctx, s.ns, name, acquireKind{mode: Exclusive}, opts)
}

// RLock is like [Client.RLock], but the grant belongs to s.
func (s *Session) RLock(ctx context.Context, name string, opts ...AcquireOption) (*Grant, error) {
	return s.acquire(ctx, s.ns, name, acquireKind{mode: Shared, wait: true}, opts)
}

// TryRLock is like [Client.TryRLock], but the grant belongs to s.
func (s *Session) TryRLock(ctx context.Context, name string, opts ...AcquireOption) (*Grant, error) {
	return s.acquire(ctx, s.ns, name, acquireKind{mode: Shared}, opts)
}

// Acquire is like [Client.Acquire], but the grant belongs to s.
func (s *Session) Acquire(ctx context.Context, name string, p Permits, opts ...AcquireOption) (*Grant, error) {
	return s.acquire(ctx, s.ns, name, acquireKind{mode: Counted, wait: true, permits: p}, opts)
}

// TryAcquire is like [Client.TryAcquire], but the grant belongs to s.
func (s *Session) TryAcquire(ctx context.Context, name string, p Permits, opts ...AcquireOption) (*Grant, error) {
	return s.acquire(ctx, s.ns, name, acquireKind{mode: Counted, permits: p}, opts)
}

// Do is like [Client.Do], but the grant belongs to s.
func (s *Session) Do(
	ctx context.Context, name string, fn func(context.Context, *Grant) error, opts ...AcquireOption,
) error {
	return runLocked(ctx, s.Lock, name, fn, opts)
}

// Lock acquires an exclusive lock, waiting in FIFO order until it is granted or ctx ends. ctx bounds only the
// wait, not the grant. A waiter rejoins the back of the queue if its lease expires.
//
// Locks are not reentrant. If ctx descends from that of a [Grant.Do] or [Client.Campaign] of this client whose hold
// has a conflicting mode, Lock returns [ErrInvalid]. Any other second Lock of a name waits for the first.
//
// name must be non-empty UTF-8 without control characters, at most [MaxNameBytes] long including the
// namespace.
//
// Lock waits through any outage, also before the first contact, and logs a warning; see Config.Logger.
// If ctx ends during the call, the error wraps its cause and, where known,
// the reason for the delay: a [*HeldError], [ErrQuota] or [ErrUnavailable]. Permanent failures include
// [ErrInvalid], [ErrDenied], [ErrQuota] and [ErrSessionEnded]. After an error there is nothing to release; a
// grant that arrives late is cancelled in the background.
func (c *Client) Lock(ctx context.Context, name string, opts ...AcquireOption) (*Grant, error) {
	return c.acquire(ctx, name, acquireKind{mode: Exclusive, wait: true}, opts)
}

// TryLock is like [Client.Lock], but returns a [*HeldError] instead of queueing, and [ErrQuota] if the
// cluster is overloaded, or a quota or a shortage of memory still rejects it after one retry delay. If the cluster is
// unreachable, it returns [ErrUnavailable] after at most [TryLimit].
func (c *Client) TryLock(ctx context.Context, name string, opts ...AcquireOption) (*Grant, error) {
	return c.acquire(ctx, name, acquireKind{mode: Exclusive}, opts)
}

// RLock acquires a shared lock, which other readers can hold concurrently. Readers queue behind waiting
// writers, so writers do not starve. Arguments and errors are as for [Client.Lock].
func (c *Client) RLock(ctx context.Context, name string, opts ...AcquireOption) (*Grant, error) {
	return c.acquire(ctx, name, acquireKind{mode: Shared, wait: true}, opts)
}

// TryRLock is like [Client.RLock], but does not queue. Errors are as for [Client.TryLock].
func (c *Client) TryRLock(ctx context.Context, name string, opts ...AcquireOption) (*Grant, error) {
	return c.acquire(ctx, name, acquireKind{mode: Shared}, opts)
}

// Acquire atomically takes p.Take permits of a counted lock (a semaphore), waiting in FIFO order. Other
// arguments and errors are as for [Client.Lock].
func (c *Client) Acquire(ctx context.Context, name string, p Permits, opts ...AcquireOption) (*Grant, error) {
	return c.acquire(ctx, name, acquireKind{mode: Counted, wait: true, permits: p}, opts)
}

// TryAcquire is like [Client.Acquire], but does not queue. Errors are as for [Client.TryLock].
func (c *Client) TryAcquire(ctx context.Context, name string, p Permits, opts ...AcquireOption) (*Grant, error) {
	return c.acquire(ctx, name, acquireKind{mode: Counted, permits: p}, opts)
}

// Do acquires an exclusive lock as by [Client.Lock], and runs fn under it as by [Grant.Do]. It returns the error of
// either.
func (c *Client) Do(
	ctx context.Context, name string, fn func(context.Context, *Grant) error, opts ...AcquireOption,
) error {
	return runLocked(ctx, c.Lock, name, fn, opts)
}

type lockFunc func(context.Context, string, ...AcquireOption) (*Grant, error)

func runLocked(
	ctx context.Context, lock lockFunc, name string, fn func(context.Context, *Grant) error, opts []AcquireOption,
) error {
	if fn == nil {
		return errNilFunc
	}
	g, err := lock(ctx, name, withLaterUse(opts)...)
	if err != nil {
		return err
	}
	defer g.discard() // Do leaves a grant that is suspended before fn starts
	return g.Do(ctx, fn)
}

// Do calls fn, and releases the lock when fn returns or panics. fn's context is cancelled when ctx ends, the grant
// stops being valid, or the session begins to close. Neither cancelling ctx nor closing the session frees the lock
// while fn runs. The context stays cancelled if a suspended grant resumes.
//
// Do returns the error of fn. If the lock is lost or suspended when fn returns, the result also matches [ErrNotHeld],
// even if fn returned nil. An unacknowledged release is retried in the background and is not an error.
//
// If the grant is not valid, Do returns [Grant.Err], and if the session is closing, [ErrSessionEnded]. It then neither
// calls fn nor releases the grant, so a suspended grant can still resume.
func (g *Grant) Do(ctx context.Context, fn func(context.Context, *Grant) error) error {
	return g.run(ctx, func(ctx context.Context) error {
		if fn == nil {
			return errNilFunc
		}
		ctx, stop := g.bind(ctx)
		defer stop()
		return fn(ctx, g)
	})
}

// run is like Do, but fn's context does not depend on the grant.
func (g *Grant) run(ctx context.Context, fn func(context.Context) error) (err error) {
	if err := g.Err(); err != nil {
		return err
	}
	inner, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	running := &scope{grant: g, cancel: cancel, outer: scopeOf(ctx)}
	if !g.s.running.add(running) {
		return errSessionClosed
	}
	defer g.s.running.remove(running) // after the release, which a close would turn into a loss
	if err := use(ctx, g); err != nil {
		return err
	}
	defer func() {
		// Deferred so that a panic in fn releases the lock.
		lost := g.Err()
		if errors.Is(lost, ErrReleased) {
			return // fn released the lock
		}
		released := g.Release(ctx)
		if lost != nil {
			err = errors.Join(err, lost)
		} else if released != nil && !errors.Is(released, ErrUnknown) {
			err = errors.Join(err, released)
		}
	}()
	return fn(context.WithValue(inner, scopeKey{}, running))
}

// TryLimit is the timeout of the Try methods, including retries. An earlier context deadline takes precedence.
const TryLimit = 10 * time.Second

var errTryLimit = fmt.Errorf("mortise: timed out after %v", TryLimit)

// acquireCall is the state of an acquire in progress. Session.mu guards it until ready is closed.
type acquireCall struct {
	startedAt     time.Duration
	ready         chan struct{}
	queuedChanged chan struct{} // capacity 1; signalled when the queued field changes; nil without WithOnQueued
	failed        *core.Result  // nil if granted
	queued        *core.Result  // the newest ResultQueued
	rejection     *lockv1.Failure
}

func newAcquireCall(set *acquireSettings) *acquireCall {
	call := &acquireCall{ready: make(chan struct{})}
	if set.onQueued != nil {
		call.queuedChanged = make(chan struct{}, 1)
	}
	return call
}

// acquireKind holds the parameters that distinguish the acquire methods.
type acquireKind struct {
	mode    Mode
	wait    bool
	permits Permits
}

func (c *Client) acquire(ctx context.Context, name string, w acquireKind, opts []AcquireOption) (*Grant, error) {
	s, err := c.session()
	if err != nil {
		return nil, err
	}
	return s.acquire(ctx, c.ns, name, w, opts)
}

func (s *Session) acquire(
	ctx context.Context, ns, name string, w acquireKind, opts []AcquireOption,
) (granted *Grant, err error) {
	full, err := fullName(ns, name)
	if err != nil {
		return nil, err
	}
	set, err := settingsOf(opts)
	if err != nil {
		return nil, err
	}
	defer func(ctx context.Context) { // runs after the hook, which may take long
		if granted != nil && !set.callerUses {
			if err = use(ctx, granted); err != nil {
				granted = nil
			}
		}
	}(ctx)
	if hook := s.c.cfg.Hook; hook != nil {
		trace := hook.call(ctx, AcquireInfo{Name: full, Mode: w.mode, Tier: set.tier, Wait: w.wait})
		finish := trace.attach(&set, s.clock)
		defer func() { finish(granted, err) }()
	}
	req := core.Request{Name: full, Mode: lockv1.Mode(w.mode), Options: set.hold, MaxHold: set.maxHold,
		Wait: w.wait, Warn: set.onSuspect != nil, AwaitUse: true}
	if w.mode == Counted {
		if p := w.permits; p.Take < 1 || p.Take > cmp.Or(p.Of, MaxPermits) || p.Of > MaxPermits {
			set.errs = append(set.errs, fmt.Errorf("%w: permits must have 1 <= Take <= Of <= %d, or omit Of (got %+v)",
				ErrInvalid, MaxPermits, p))
		}
		req.Permits, req.Limit = uint32(w.permits.Take), uint32(w.permits.Of)
	}
	suspender, err := set.newSuspender(w.mode, s.c.cfg.MaxSuspend)
	if err := errors.Join(append(set.errs, set.checkTier(w.mode), err)...); err != nil {
		return nil, err
	}
	if suspender != nil {
		req.MaxSuspend = suspender.limit
	}
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	if !w.wait {
		limited, cancel := context.WithTimeoutCause(ctx, TryLimit, errTryLimit)
		defer cancel()
		ctx = limited
	} else if nested, err := s.c.checkNesting(ctx, full, set.tier, w.mode); err != nil {
		return nil, err
	} else if nested {
		set.onQueued = chain(s.c.waits.nestedWait, set.onQueued)
	}
	defer func() {
		if granted != nil {
			granted.inScope.Store(scopeOf(ctx) != nil)
		}
	}()
	if set.tier == Fast {
		return s.acquireFast(ctx, full, w.wait, &set)
	}
	granted, err = s.acquireStrict(ctx, req, &set, suspender)
	if next := s.c.successor(s, err); next != nil {
		return next.acquireStrict(ctx, req, &set, suspender)
	}
	return granted, err
}

func (s *Session) acquireStrict(
	ctx context.Context, req core.Request, set *acquireSettings, suspender *suspender,
) (*Grant, error) {
	call := newAcquireCall(set)
	g := &Grant{
		s: s, name: req.Name, mode: Mode(req.Mode), onSuspect: set.onSuspect,
		suspender: suspender, call: call, claim: set.hold.GetClaim() != 0,
		unused: set.hold.GetMinHoldMs() > 0 || set.hold.GetLockDelayMs() > 0,
	}
	req.Owner = g
	s.step(func(c *core.Session, now core.Time, out *core.Output) {
		call.startedAt, g.acquire = now, c.Acquire(now, req, out)
	})
	return g.await(ctx, call, req.Wait, set.onQueued)
}

// outageCause returns the fault that keeps an acquire from the lock's queue, or its wait from being renewed, or nil.
func (s *Session) outageCause(g *Grant, call *acquireCall) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	late := g.fast == nil && g.acquire.Late() || g.polls() && call.rejection != nil // a try has no wait to renew
	if call.queued != nil && (g.isDirect() || s.core.Live()) && !late {
		return nil
	}
	switch rejected, outage := g.obstacle(call); {
	case rejected != nil:
		return g.errorOf(rejected)
	case outage != nil:
		return fmt.Errorf("%w: %w", ErrUnavailable, outage)
	case !late && s.core.Responsive(s.clock()):
		return nil // the acquire is behind the client's other calls, or has just been sent
	}
	return ErrUnavailable
}

// polls reports whether the acquire waits by repeated tries, because it cannot join a queue.
func (g *Grant) polls() bool { return g.claim || g.fast != nil }

// await returns the result of the acquire, or cancels it when ctx ends.
func (g *Grant) await(ctx context.Context, call *acquireCall, waits bool, onQueued func(Queued)) (*Grant, error) {
	check, healthy := g.s.timers.start(warningDelay), false
	defer g.s.timers.stop(check)
	for {
		select {
		case <-check.C:
			if waits {
				healthy = g.s.c.waits.check(check, g.s.outageCause(g, call), healthy)
			}
		case <-call.ready:
			if err := g.acquireError(call.failed); err != nil {
				return nil, err
			}
			return g, nil
		case <-call.queuedChanged:
			g.s.mu.Lock()
			q := call.queued
			g.s.mu.Unlock()
			g.notifyQueued(ctx, call, onQueued,
				Queued{Name: g.name, Position: int(q.Position), Holder: firstHolder(q.Holders), Paused: q.Paused})
		case <-ctx.Done():
			return nil, g.cancelAcquire(ctx, call)
		}
	}
}

// notifyQueued calls fn. If fn panics or exits the goroutine, the acquire is cancelled: otherwise the
// session would keep renewing a grant that no caller can release.
func (g *Grant) notifyQueued(ctx context.Context, call *acquireCall, fn func(Queued), q Queued) {
	returned := false
	defer func() {
		if !returned {
			_ = g.cancelAcquire(ctx, call)
		}
	}()
	fn(q)
	returned = true
}

func firstHolder(hs []*lockv1.Holder) Holder {
	if len(hs) == 0 {
		return Holder{}
	}
	return holderFromProto(hs[0])
}

// acquireError converts a ResultBusy or a ResultFailed to an error. It returns nil if r is nil.
func (g *Grant) acquireError(r *core.Result) error {
	if r == nil {
		return nil
	}
	if r.Kind == core.ResultBusy {
		return g.heldError(r)
	}
	if err := g.s.Err(); err != nil {
		return err
	}
	return cmp.Or(g.errorOf(r.Failure), errSessionClosed)
}

func (g *Grant) heldError(r *core.Result) *HeldError {
	own := slices.IndexFunc(r.Holders, func(h *lockv1.Holder) bool { return h.GetClient() == g.s.c.cfg.ClientName })
	e := &HeldError{Name: g.name, Position: int(r.Position), SameClient: own >= 0, Paused: r.Paused}
	e.Stale = r.Kind == core.ResultQueued && !g.polls()
	e.Holder, e.Reservation = firstHolder(r.Holders[max(own, 0):]), reservationFromProto(r.Reservation)
	return e
}

// obstacle returns the latest rejection of an acquire and the outage that delays it. Both may be nil. It requires
// Session.mu.
func (g *Grant) obstacle(call *acquireCall) (*lockv1.Failure, error) {
	if g.isDirect() {
		return call.rejection, g.s.c.backendDelay()
	}
	return cmp.Or(call.rejection, g.s.core.Rejection()), g.s.outage()
}

// cancelAcquire cancels the acquire in the background, even if it was just granted. It returns the context's
// cause together with the best known reason for the delay.
func (g *Grant) cancelAcquire(ctx context.Context, call *acquireCall) error {
	s := g.s
	var queued *core.Result
	var rejected *lockv1.Failure
	var outage error
	s.step(func(c *core.Session, now core.Time, out *core.Output) {
		queued, g.settled = call.queued, true
		rejected, outage = g.obstacle(call)
		if g.fast != nil {
			c.CancelFast(now, g.fast.lock, out)
		} else {
			c.Cancel(now, g.acquire, out)
		}
	})
	cause := context.Cause(ctx)
	switch {
	case queued != nil:
		return fmt.Errorf("%w: %w", cause, g.heldError(queued))
	case rejected != nil && codes.Code(rejected.Code) == codes.ResourceExhausted:
		return fmt.Errorf("%w: %w", cause, g.errorOf(rejected))
	case rejected != nil:
		return fmt.Errorf("%w: %w: %w", cause, ErrUnavailable, g.errorOf(rejected))
	case outage != nil:
		return fmt.Errorf("%w: %w: %w", cause, ErrUnavailable, outage)
	case errors.Is(ctx.Err(), context.Canceled):
		return cause
	}
	return fmt.Errorf("%w: %w", cause, ErrUnavailable)
}
