package mortise

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/url"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/sdk/core"
)

// Mode determines which holds of a lock can coexist. Holds of different modes never do.
type Mode int

// Lock modes.
const (
	Exclusive Mode = iota + 1 // a single holder
	Shared                    // any number of readers
	Counted                   // a semaphore; see Permits
)

// String returns "exclusive", "shared" or "counted".
func (m Mode) String() string {
	switch m {
	case Exclusive:
		return "exclusive"
	case Shared:
		return "shared"
	case Counted:
		return "counted"
	}
	return "mode(" + strconv.Itoa(int(m)) + ")"
}

// Grant is the handle of a held lock. Its lease is renewed until it is released or lost, even if the Grant
// becomes unreachable, so always call [Grant.Release]. A grant that has ended never becomes valid again, but a
// suspended one can; see [WithMaxSuspend]. Its methods are safe for concurrent use.
type Grant struct {
	s         *Session
	acquire   *core.Acquire // nil in the fast tier
	name      string
	mode      Mode
	inScope   atomic.Bool // it was returned to a caller whose context descends from that of a scope
	onSuspect func(Suspect)
	fast      *fastHold  // nil in the strict tier
	suspender *suspender // nil unless it can be suspended

	// Written under Session.mu before the acquire returns.
	call      *acquireCall // nil once the acquire has a result
	token     Token
	maxHoldAt time.Duration // when the WithMaxHold limit is reached; 0 if unlimited

	// Written under Session.mu and read without it. The later of the two deadlines applies.
	ownDeadline atomic.Int64 // a time.Duration on the session's clock
	lease       atomic.Pointer[sharedLease]

	lazyEnd atomic.Pointer[grantEnd] // allocated by endState

	// settled is set once the grant takes no further results from the core. Session.mu guards it.
	settled bool
	// releasing is set while a Release awaits its acknowledgement. Session.mu guards it.
	releasing bool

	// unused is set until work begins under a grant that has a minimum hold or a lock-delay; see use.
	unused bool

	claim bool // it is the claim of a reservation
}

// grantEnd is the state that signals the end of a grant. It is allocated on first
// use, since a process may hold millions of grants that it does not watch.
type grantEnd struct {
	ctx    leaseContext
	cancel context.CancelCauseFunc
	// at is the final result of Grant.Deadline on the session's clock. It is set before ctx is cancelled.
	at atomic.Int64

	// traceEnd calls Trace.Ended once. It is nil without a hook, and is written before the acquire returns.
	traceEnd func(releaseErr error)

	// reservedUntil is when the reservation of a claim expires, on the session's clock. Session.mu guards it.
	reservedUntil time.Duration

	minHoldSeq atomic.Uint32 // of the latest SetMinHold, which can follow the end

	releaseOnce sync.Once
	releaseDone chan struct{} // created by releaseOnce
	releaseErr  error         // written before releaseDone is closed
}

func (g *Grant) endState() *grantEnd {
	if g.lazyEnd.Load() == nil {
		e := &grantEnd{ctx: leaseContext{checkDeadline: g.checkDeadline}}
		e.ctx.inner, e.cancel = context.WithCancelCause(context.Background())
		g.lazyEnd.CompareAndSwap(nil, e)
	}
	return g.lazyEnd.Load()
}

// end ends the grant, unless it has ended. It fixes the deadline, because other grants keep extending the shared lease.
func (g *Grant) end(now time.Duration, cause error) {
	e := g.endState()
	e.at.CompareAndSwap(0, int64(min(now, g.validUntil(now))))
	e.cancel(cause)
}

// cause returns the recorded reason why the grant ended, or nil. It does not read the clock.
func (g *Grant) cause() error {
	if e := g.lazyEnd.Load(); e != nil {
		return context.Cause(e.ctx.inner)
	}
	return nil
}

// sharedLease is the deadline shared by all grants with one tag, so that a renewal costs one store. It is a
// time.Duration on the session's clock, and 0 before the first renewal.
type sharedLease struct{ deadline atomic.Int64 }

// Name returns the lock name, including the namespace.
func (g *Grant) Name() string { return g.name }

// Mode returns the mode in which the lock was acquired.
func (g *Grant) Mode() Mode { return g.mode }

// Token returns the fencing token, which is constant for the life of the grant. Pass it to the protected
// resource with every write. Unless the grant is [Grant.Fenced], the token is a random value that only identifies it.
func (g *Grant) Token() Token { return g.token }

// Tier returns the tier in which the lock was acquired.
func (g *Grant) Tier() Tier {
	if g.fast != nil {
		return Fast
	}
	return Strict
}

// Fenced reports whether the token exceeds all earlier tokens of the lock. It is false in the [Fast] tier.
func (g *Grant) Fenced() bool { return g.fast == nil }

// Sequencer encodes the grant for other services as "m1.<mode>.<token>.<URL-escaped name>", like a Chubby
// sequencer. It is not signed, and the receiver must still check the token. See [ParseSequencer]. A grant
// that is not fenced has no sequencer and returns "".
func (g *Grant) Sequencer() string {
	if !g.Fenced() {
		return ""
	}
	return "m1." + g.mode.String() + "." + strconv.FormatInt(int64(g.token), 10) + "." + url.PathEscape(g.name)
}

// ParseSequencer decodes the result of [Grant.Sequencer], or returns [ErrInvalid]. It does not check that the
// lock is held.
func ParseSequencer(s string) (name string, mode Mode, token Token, err error) {
	p := strings.SplitN(s, ".", 4)
	if len(p) == 4 && p[0] == "m1" {
		for m := Exclusive; m <= Counted; m++ {
			if m.String() == p[1] {
				mode = m
			}
		}
		name, err = url.PathUnescape(p[3])
		if err == nil && mode != 0 && name != "" && token.UnmarshalText([]byte(p[2])) == nil {
			return name, mode, token, nil
		}
	}
	return "", 0, 0, fmt.Errorf("%w: sequencer must be m1.<mode>.<token>.<name> (got %q)", ErrInvalid, s)
}

// Context returns a context that is cancelled when the grant stops being valid, with a [*LostError] or [ErrReleased] as
// its [context.Cause]. It has no deadline and is independent of the context passed to the acquire. After a resumption,
// Context returns a new one.
//
// Its Err and Done methods read the clock, so they report a loss immediately after a process pause. Derived
// contexts and goroutines already blocked on Done may be notified later, when the session's timer fires.
func (g *Grant) Context() context.Context { return g.context() }

// bind returns a child of ctx that also ends with the grant's current context, even if the grant then resumes.
func (g *Grant) bind(ctx context.Context) (_ context.Context, stop func()) {
	inner, cancel := context.WithCancelCause(ctx)
	valid := g.context()
	end := func() {
		if valid.Err() != nil {
			cancel(context.Cause(valid.inner))
		}
	}
	unregister := context.AfterFunc(valid.inner, end)
	return &leaseContext{inner: inner, checkDeadline: end}, func() {
		unregister()
		cancel(nil)
	}
}

// setLease attaches the grant to a shared lease. ownDeadline is the deadline without that lease's
// extensions, and must not be earlier than the grant's current deadline.
func (g *Grant) setLease(ownDeadline time.Duration, lease *sharedLease) {
	g.ownDeadline.Store(int64(ownDeadline))
	g.lease.Store(lease)
}

// deadline returns the current deadline on the session's clock.
func (g *Grant) deadline() time.Duration {
	for {
		c := g.lease.Load()
		d := time.Duration(max(c.deadline.Load(), g.ownDeadline.Load()))
		if g.lease.Load() != c {
			continue // the hold's tag changed, so d may include an extension that does not apply to it
		}
		if g.maxHoldAt != 0 {
			d = min(d, g.maxHoldAt)
		}
		return d
	}
}

// Deadline returns the time at which the grant stops being valid unless a renewal extends it. The lease cannot
// expire on the server before then. Once the grant has ended, Deadline is the time at which it stopped being valid.
//
// With [WithContinueFenced] it is instead the time at which a suspension would end, but at most one TTL from now.
func (g *Grant) Deadline() time.Time {
	wall, now := time.Now(), g.s.clock()
	deadline := g.validUntil(now)
	if g.cause() != nil {
		deadline = time.Duration(g.endState().at.Load())
	}
	return wall.Add(deadline - now)
}

// Err returns nil while the grant is valid, and otherwise a [*LostError] or [ErrReleased]. It reads the
// local clock and makes no network call.
func (g *Grant) Err() error {
	if g.suspender == nil {
		g.checkDeadline()
		return g.cause()
	}
	current := g.checkSuspension()
	if err := g.cause(); err != nil || current == nil || current.err == nil {
		return err
	}
	return current.err
}

// Denial returns an error that matches [ErrDenied] while the server denies the grant's renewals, for example because
// the credential was revoked, and otherwise nil. Unless a valid credential arrives first, the grant is lost at its
// deadline with [LostDenied]. Denial makes no network call.
func (g *Grant) Denial() error {
	if h := g.fast; h != nil {
		if err := h.denial.Load(); err != nil {
			return *err
		}
		if g.isDirect() { // its renewals do not use the session
			return nil
		}
	}
	return failureError(g.s.denial.Load())
}

// checkDeadline ends or suspends the grant if its deadline has passed.
func (g *Grant) checkDeadline() {
	if g.suspender != nil {
		g.checkSuspension()
		return
	}
	if g.cause() == nil && g.s.clock() >= g.deadline() {
		g.markLost(core.LostDeadline)
	}
}

// markLost ends the grant without waiting for a timer, and frees its lock in the background. The core reports the loss
// within the step, so no Release or Close can find the hold intact afterwards.
func (g *Grant) markLost(loss core.LostReason) {
	g.s.step(func(c *core.Session, now core.Time, out *core.Output) { g.markLostInStep(c, now, out, loss) })
}

func (g *Grant) markLostInStep(c *core.Session, now core.Time, out *core.Output, loss core.LostReason) {
	if g.maxHoldAt != 0 && now >= g.maxHoldAt {
		loss = core.LostMaxHold
	}
	if g.fast != nil {
		c.MarkFastLost(now, g.fast.lock, loss, out)
	} else {
		c.MarkLost(now, g.acquire, loss, out)
	}
}

// lose ends the grant with a LostError and returns it. It returns nil if the grant had already ended.
func (g *Grant) lose(now time.Duration, loss core.Loss) *LostError {
	if g.cause() != nil {
		return nil
	}
	err := &LostError{
		Name: g.name, Token: g.token, Reason: LostReason(loss.Reason),
		Actor: loss.Actor, Comment: loss.Comment, At: time.Now(),
	}
	if loss.Reason == core.LostDeadline || loss.Reason == core.LostSession {
		err.Cause = g.Denial()
		if err.Cause != nil {
			err.Reason = LostDenied
		}
	}
	g.end(now, err)
	if g.cause() != error(err) {
		return nil
	}
	return err
}

// logID identifies the grant in a log. It omits the token of a fast lock, which would let a reader release the lock.
func (g *Grant) logID() slog.Attr {
	if g.fast != nil {
		return slog.String("tier", "fast")
	}
	return slog.Int64("token", int64(g.token))
}

// Check verifies with a linearizable read that the server still has the hold, and returns [ErrNotHeld] if
// not. It retries transient failures until ctx ends, returning [ErrUnavailable], or until the grant ends,
// returning [Grant.Err]. The lock can be lost right after a successful check, so Check does not replace
// fencing. In the [Fast] tier the read is not linearizable, and is not retried after a failure of Redis.
func (g *Grant) Check(ctx context.Context) error {
	if err := g.Err(); err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(g.Context(), cancel)()
	switch current, err := g.isCurrent(ctx); {
	case err != nil:
		return cmp.Or(g.Err(), err)
	case !current:
		return fmt.Errorf("%w: token %d of %q is not current", ErrNotHeld, g.token, g.name)
	}
	return g.Err()
}

func (g *Grant) isCurrent(ctx context.Context) (bool, error) {
	if g.fast != nil {
		result, err := g.s.readFast(ctx, g.name, g.token)
		return Token(result.Holder.GetToken()) == g.token, err
	}
	reply, err := g.s.c.call(ctx, &lockv1.CheckTokenRequest{Name: g.name, Token: uint64(g.token)})
	return reply.GetCheckToken().GetCurrent(), err
}

// ackGrace is the minimum time that Release and Close allow for an acknowledgement. They are
// usually deferred, and so often run with a context that has already ended.
const ackGrace = 2 * time.Second

var errLeaseEnded = errors.New("the lease has ended")

// awaitAck waits for the channel to be closed. It fails once ctx ends or the session's clock reaches end, but
// always waits at least ackGrace.
func (s *Session) awaitAck(ctx context.Context, acked <-chan struct{}, end time.Duration) error {
	grace := s.timers.start(ackGrace)
	defer s.timers.stop(grace)
	select {
	case <-acked:
		return nil
	case <-grace.C:
	}
	select {
	case <-acked:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(end - s.clock()):
		return errLeaseEnded
	}
}

// Release ends the grant immediately and releases the lock. It is idempotent. It waits for the server's
// acknowledgement until ctx or the lease ends, but allows at least two seconds, so it works
// with a cancelled context.
//
// It returns [ErrNotHeld] at once if the grant was no longer valid. That ends a suspension, and does not shorten a
// lock-delay. It returns [ErrUnknown] if the wait timed out; the release is then retried in the background until the
// session ends. The release of a [Fast] lock is tried for two seconds, and the lock otherwise expires.
func (g *Grant) Release(ctx context.Context) error {
	err := g.release(ctx)
	if e := g.endState(); e.traceEnd != nil {
		e.traceEnd(err)
	}
	return err
}

func (g *Grant) release(ctx context.Context) error {
	e := g.endState()
	e.releaseOnce.Do(g.startRelease)
	if g.fast != nil {
		return g.awaitFastRelease()
	}
	if err := g.s.awaitAck(ctx, e.releaseDone, g.deadline()); err != nil {
		return fmt.Errorf("%w: release of %q was not acknowledged; retrying in the background: %w",
			ErrUnknown, g.name, err)
	}
	return e.releaseErr
}

// startRelease ends a grant and sends its release, without waiting. It must run under grantEnd.releaseOnce.
func (g *Grant) startRelease() {
	e := g.endState()
	e.releaseDone = make(chan struct{})
	if g.suspender != nil && g.Err() != nil {
		g.markLost(core.LostDeadline) // in case it is suspended
	}
	g.s.step(func(c *core.Session, now core.Time, out *core.Output) { // one reading of the clock, a system call
		if g.cause() != nil || g.suspender == nil && now >= g.deadline() {
			g.markLostInStep(c, now, out, core.LostDeadline)
			return
		}
		g.end(now, ErrReleased)
		g.releasing = true
		if g.fast != nil {
			c.ReleaseFast(now, g.fast.lock, out)
		} else {
			c.Release(now, g.acquire, out)
		}
	})
	if cause := g.cause(); cause != ErrReleased {
		e.releaseErr = fmt.Errorf("%w: %w", ErrNotHeld, cause)
		close(e.releaseDone)
	} else if g.claim {
		g.warnIfOutlasted()
	}
}

// discard releases a strict grant that the application will not receive, without waiting. It has no effect if the
// grant has been released already.
func (g *Grant) discard() {
	if g.fast != nil {
		return
	}
	e := g.endState()
	e.releaseOnce.Do(func() {
		g.startRelease()
		if e.traceEnd != nil {
			go e.traceEnd(nil)
		}
	})
}

// finishRelease completes a pending Release, with an error if f is not nil. It requires Session.mu.
func (g *Grant) finishRelease(f *lockv1.Failure) {
	if !g.releasing {
		return
	}
	g.releasing = false
	e := g.endState()
	if f != nil && g.fast != nil {
		e.releaseErr = g.fastReleaseError(f)
	} else if f != nil {
		e.releaseErr = fmt.Errorf("%w: %w", ErrNotHeld, failureError(f))
	}
	close(e.releaseDone)
}

// leaseContext is a context that checks a grant's deadline in Done, Err and Value.
type leaseContext struct {
	inner         context.Context // cancelled when the grant ends
	checkDeadline func()
}

// Deadline omits the lease deadline, because a context's deadline must be constant.
func (c *leaseContext) Deadline() (time.Time, bool) { return c.inner.Deadline() }

func (c *leaseContext) Done() <-chan struct{} {
	c.checkDeadline()
	return c.inner.Done()
}

func (c *leaseContext) Err() error {
	c.checkDeadline()
	return c.inner.Err()
}

// Value checks the deadline because context.Cause and derived contexts reach the inner context through it.
func (c *leaseContext) Value(key any) any {
	c.checkDeadline()
	return c.inner.Value(key)
}
