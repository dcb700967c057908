package mortise

import (
	"cmp"
	"context"
	"database/sql/driver"
	"errors"
	"fmt"
	"net/url"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/sdk/core"
)

// Token is a fencing token: it rises for each grant of a name and never
// repeats. Always above 0 and below 2^53.
type Token int64

// Value stores it as a BIGINT.
func (t Token) Value() (driver.Value, error) { return int64(t), nil }

// MarshalText writes it in decimal.
func (t Token) MarshalText() ([]byte, error) { return strconv.AppendInt(nil, int64(t), 10), nil }

// UnmarshalText reads it from decimal.
func (t *Token) UnmarshalText(b []byte) error {
	n, err := strconv.ParseInt(string(b), 10, 64)
	if err != nil || n <= 0 || n >= 1<<53 {
		return fmt.Errorf("%w: token must be 1 to 2^53-1 (is %q)", ErrInvalid, b)
	}
	*t = Token(n)
	return nil
}

// MarshalJSON writes the token as a number, as the HTTP API does.
func (t Token) MarshalJSON() ([]byte, error) { return t.MarshalText() }

// UnmarshalJSON reads a number, or a decimal string as in protobuf's JSON. It accepts 0, which the
// HTTP API returns for a lock that was not granted; null leaves t unchanged.
func (t *Token) UnmarshalJSON(b []byte) error {
	if string(b) == "null" {
		return nil
	}
	if len(b) >= 2 && b[0] == '"' {
		b = b[1 : len(b)-1]
	}
	if string(b) == "0" {
		*t = 0
		return nil
	}
	return t.UnmarshalText(b)
}

// Mode says what other holders a hold tolerates.
type Mode int

// Modes.
const (
	Exclusive Mode = iota + 1
	Shared
	Counted
)

// String names it as the service does.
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

// Grant is one period of holding. It is single-use: once over, it stays over.
// Its methods are safe for concurrent use.
type Grant struct {
	s         *Session
	id        core.ID
	name      string
	mode      Mode
	onSuspect func(Suspect)

	// Written under Session.mu before the acquire returns.
	call  *acquireCall // nil once the acquire has a result
	token Token
	capAt time.Duration // 0: none

	// Written under Session.mu (belong), read by anybody.
	own   atomic.Int64 // deadline by the grant itself, in time.Duration
	cover atomic.Pointer[cover]

	lazy atomic.Pointer[grantEnd] // see end
}

// grantEnd is the state that signals the end of a grant. It is allocated on first
// use, since a process may hold millions of grants that it does not watch.
type grantEnd struct {
	ctx    leaseContext
	cancel context.CancelCauseFunc

	releasing bool // under Session.mu
	relOnce   sync.Once
	relDone   chan struct{} // made under relOnce
	relErr    error         // before relDone is closed
}

func (g *Grant) end() *grantEnd {
	if g.lazy.Load() == nil {
		e := &grantEnd{ctx: leaseContext{compare: g.compare}}
		e.ctx.inner, e.cancel = context.WithCancelCause(context.Background())
		g.lazy.CompareAndSwap(nil, e)
	}
	return g.lazy.Load()
}

// cause returns the recorded reason why protection ended, or nil.
func (g *Grant) cause() error {
	if e := g.lazy.Load(); e != nil {
		return context.Cause(e.ctx.inner)
	}
	return nil
}

// cover is the deadline that renewals of one registration have brought to all
// of its holds, in time.Duration of the session's clock; 0: none.
type cover struct{ deadline atomic.Int64 }

// Name is the lock's full name, its namespace included.
func (g *Grant) Name() string { return g.name }

// Mode is the mode that was asked for.
func (g *Grant) Mode() Mode { return g.mode }

// Token is the fencing token: hand it to whatever the lock protects.
func (g *Grant) Token() Token { return g.token }

// Sequencer is a printable proof of the hold for other services: name, mode
// and token. See ParseSequencer.
func (g *Grant) Sequencer() string {
	return "m1." + g.mode.String() + "." + strconv.FormatInt(int64(g.token), 10) + "." + url.PathEscape(g.name)
}

// ParseSequencer reads what Sequencer wrote.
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
	return "", 0, 0, fmt.Errorf("%w: sequencer must be m1.<mode>.<token>.<name> (is %q)", ErrInvalid, s)
}

// Context ends when protection ends; context.Cause is then a *LostError or
// ErrReleased. Its Err and Done compare the clock, so they tell of a loss at
// once after the process or host stood still. A context derived from it hears
// of a loss a moment later, when a timer fires.
func (g *Grant) Context() context.Context { return &g.end().ctx }

// belong puts the grant under the cover of a registration. own is not before what
// until said.
func (g *Grant) belong(own time.Duration, c *cover) {
	g.own.Store(int64(own))
	g.cover.Store(c)
}

// until is the present deadline on the session's clock.
func (g *Grant) until() time.Duration {
	for {
		c := g.cover.Load()
		d := time.Duration(max(c.deadline.Load(), g.own.Load()))
		if g.cover.Load() != c {
			continue // the cover may have moved since it was no longer this grant's
		}
		if g.capAt != 0 {
			d = min(d, g.capAt)
		}
		return d
	}
}

// Deadline is until when protection is certain without another word from the
// service. Renewals move it later. It says nothing of a grant that was lost or
// released before it: see Err.
func (g *Grant) Deadline() time.Time { return time.Now().Add(g.until() - g.s.clock()) }

// Err is nil while protected; else a *LostError or ErrReleased.
func (g *Grant) Err() error {
	g.compare()
	return g.cause()
}

// compare ends the context if the clock says that the lease is over.
func (g *Grant) compare() {
	if g.cause() != nil {
		return
	}
	now := g.s.clock()
	if now < g.until() {
		return
	}
	why := LostDeadline
	if g.capAt != 0 && now >= g.capAt {
		why = LostMaxHold
	}
	if err := g.lose(core.Loss{Reason: why}); err != nil {
		g.logLost(err)
		g.s.do(func(c *core.Session, now core.Time, out *core.Output) { c.ConcludeLost(now, g.id, why, out) })
	}
}

// lose ends protection; it returns the loss if it did.
func (g *Grant) lose(why core.Loss) *LostError {
	if g.cause() != nil {
		return nil
	}
	err := &LostError{Name: g.name, Token: g.token, Reason: why.Reason, By: why.By, Why: why.Why, At: time.Now()}
	g.end().cancel(err)
	if g.cause() != error(err) {
		return nil
	}
	return err
}

func (g *Grant) logLost(err *LostError) {
	g.s.c.log.Warn("lock lost", "lock", g.name, "token", int64(g.token), "reason", err.Reason.String(), "by", err.By, "why", err.Why)
}

// Check asks the service whether the hold is current, linearizably. ErrNotHeld
// if not. It retries until ctx ends or protection ends; in the latter case it returns Err.
func (g *Grant) Check(ctx context.Context) error {
	if err := g.Err(); err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(g.Context(), cancel)()
	var current bool
	err := g.s.c.unary(ctx, func(ctx context.Context, api lockv1.LockServiceClient) error {
		r, err := api.CheckToken(ctx, &lockv1.CheckTokenRequest{Name: g.name, Token: uint64(g.token)})
		current = r.GetCurrent()
		return err
	})
	switch {
	case err != nil:
		return cmp.Or(g.Err(), err)
	case !current:
		return fmt.Errorf("%w: token %d of %q is not current", ErrNotHeld, g.token, g.name)
	}
	return g.Err()
}

// ackGrace is the minimum time that Release and Close allow for an acknowledgement. They are
// usually deferred, and so often run with a context that has already ended.
const ackGrace = 2 * time.Second

var errLeaseEnded = errors.New("the lease has ended")

// awaitAck waits for acked to close. It fails once ctx ends or the remaining lease has passed,
// but never before ackGrace.
func awaitAck(ctx context.Context, acked <-chan struct{}, lease time.Duration) error {
	select {
	case <-acked:
		return nil
	case <-time.After(ackGrace):
	}
	select {
	case <-acked:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(lease - ackGrace):
		return errLeaseEnded
	}
}

// Release gives the lock back; protection ends at once. It may be repeated. It
// waits for the service's acknowledgement until ctx ends or Deadline passes, but
// allows at least two seconds, so it works with a cancelled context. Its error is
// ErrNotHeld if protection had ended before, and ErrUnknown if no acknowledgement
// came in time (the release is then retried in the background until the session ends).
func (g *Grant) Release(ctx context.Context) error {
	e := g.end()
	e.relOnce.Do(func() {
		e.relDone = make(chan struct{})
		g.compare()
		e.cancel(ErrReleased)
		cause := g.cause()
		if cause != ErrReleased {
			e.relErr = fmt.Errorf("%w: %w", ErrNotHeld, cause)
			close(e.relDone)
		}
		g.s.do(func(c *core.Session, now core.Time, out *core.Output) {
			if cause == ErrReleased {
				e.releasing = true
				if g.s.grants[g.id] != g {
					g.released(nil) // it ended a moment before, and with it the hold
				}
			}
			c.Release(now, g.id, out) // also after a loss: frees what the service may still have
		})
	})
	if err := awaitAck(ctx, e.relDone, g.until()-g.s.clock()); err != nil {
		return fmt.Errorf("%w: release of %q was not answered yet and goes on in the background: %w",
			ErrUnknown, g.name, err)
	}
	return e.relErr
}

// released is the service's answer; under Session.mu.
func (g *Grant) released(f *lockv1.Failure) {
	e := g.end()
	if !e.releasing {
		return
	}
	e.releasing = false
	if f != nil {
		err := failureError(f)
		e.relErr = fmt.Errorf("%w: %w", ErrNotHeld, err)
	}
	close(e.relDone)
}

// leaseContext is a context that compares the clock whenever it is looked at.
type leaseContext struct {
	inner   context.Context // ended by a cancel-cause function
	compare func()
}

// Deadline reports none: the lease's end moves. See Grant.Deadline.
func (c *leaseContext) Deadline() (time.Time, bool) { return c.inner.Deadline() }

func (c *leaseContext) Done() <-chan struct{} {
	c.compare()
	return c.inner.Done()
}

func (c *leaseContext) Err() error {
	c.compare()
	return c.inner.Err()
}

// Value also serves context.Cause and derived contexts, which look here for
// the inner context.
func (c *leaseContext) Value(key any) any {
	c.compare()
	return c.inner.Value(key)
}
