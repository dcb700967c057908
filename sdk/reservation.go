package mortise

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// Reservation describes a running reservation, whether or not it is claimed.
type Reservation struct {
	Handle     string        // for [Client.Claim] and [Client.Unreserve]
	ClientName string        // the Config.ClientName of the client that has made it
	Remaining  time.Duration // until it expires, unless a claim extends it
	Value      string        // the [WithValue] of the reserve, or an admin's value; empty in [Client.List]
}

func reservationFromProto(r *lockv1.Reservation) *Reservation {
	if r == nil {
		return nil
	}
	return &Reservation{r.Handle, r.Client, time.Duration(r.RemainingMs) * time.Millisecond, r.Value}
}

// Reserve waits for an exclusive lock as [Client.Lock] does, and reserves it for d, which must be positive and at most
// [MaxMinHold]. It returns a handle for [Client.Claim]. The reservation needs no session, so it outlives this process.
//
// The handle is ASCII, works in every SDK and the CLI, and is not a secret. opts must not select the [Fast] tier, a
// lock-delay or a minimum hold. If ctx ends after the lock has been reserved, Reserve returns the handle at once.
func (c *Client) Reserve(ctx context.Context, name string, d time.Duration, opts ...AcquireOption) (string, error) {
	return reserve(ctx, c.Lock, name, d, opts)
}

// TryReserve is like [Client.Reserve], but does not queue. Errors are as for [Client.TryLock].
func (c *Client) TryReserve(ctx context.Context, name string, d time.Duration, opts ...AcquireOption) (string, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, TryLimit, errTryLimit)
	defer cancel()
	return reserve(ctx, c.TryLock, name, d, opts)
}

// ReserveAny reserves one of the names, which it selects as [Client.LockAny] does. Its other arguments and its result
// are as for [Client.Reserve]. The handle contains the name.
func (c *Client) ReserveAny(
	ctx context.Context, names []string, d time.Duration, opts ...AcquireOption,
) (string, error) {
	return reserve(ctx, anyOf(c.LockAny, names), "", d, opts)
}

// TryReserveAny is like [Client.ReserveAny], but does not queue. Errors are as for [Client.TryLockAny].
func (c *Client) TryReserveAny(
	ctx context.Context, names []string, d time.Duration, opts ...AcquireOption,
) (string, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, TryLimit, errTryLimit)
	defer cancel()
	return reserve(ctx, anyOf(c.TryLockAny, names), "", d, opts)
}

func anyOf(lock func(context.Context, []string, ...AcquireOption) (*Grant, error), names []string) lockFunc {
	return func(ctx context.Context, _ string, opts ...AcquireOption) (*Grant, error) {
		return lock(ctx, names, opts...)
	}
}

// Claim acquires a reserved lock ahead of its waiters. While another claim holds the lock, it retries with the backoff
// of Config.Retry until ctx ends. The reservation continues after the release or loss of the grant, unless
// [Grant.EndReservation] has ended it. If it has expired by the release, the client warns; see Config.Logger.
//
// It returns [ErrReservationEnded], [ErrDenied] for the reservation of another identity, [ErrInvalid] if the handle is
// malformed or outside the namespace, or an error of [Client.Lock]. opts are as for [Client.Reserve].
func (c *Client) Claim(ctx context.Context, handle string, opts ...AcquireOption) (*Grant, error) {
	return claim(ctx, c.Lock, c.ns, handle, opts)
}

// TryClaim is like [Client.Claim], but returns a [*HeldError] instead of waiting for another claim.
func (c *Client) TryClaim(ctx context.Context, handle string, opts ...AcquireOption) (*Grant, error) {
	return claim(ctx, c.TryLock, c.ns, handle, opts)
}

// Unreserve ends a reservation, which frees its lock, and reports whether the reservation was still running. It claims
// the reservation briefly, so it waits for a running claim instead of interrupting it.
//
// Errors are as for [Client.Claim] and [Grant.EndReservation], except that an ended reservation is not an error.
func (c *Client) Unreserve(ctx context.Context, handle string) (running bool, err error) {
	return unreserve(ctx, c.Lock, c.ns, handle)
}

// TryUnreserve is like [Client.Unreserve], but returns a [*HeldError] instead of waiting for a claim. It takes at most
// [TryLimit].
func (c *Client) TryUnreserve(ctx context.Context, handle string) (running bool, err error) {
	ctx, cancel := context.WithTimeoutCause(ctx, TryLimit, errTryLimit)
	defer cancel()
	return unreserve(ctx, c.TryLock, c.ns, handle)
}

// Claim is like [Client.Claim], but the grant belongs to s.
func (s *Session) Claim(ctx context.Context, handle string, opts ...AcquireOption) (*Grant, error) {
	return claim(ctx, s.Lock, s.ns, handle, opts)
}

// TryClaim is like [Client.TryClaim], but the grant belongs to s.
func (s *Session) TryClaim(ctx context.Context, handle string, opts ...AcquireOption) (*Grant, error) {
	return claim(ctx, s.TryLock, s.ns, handle, opts)
}

func reserve(ctx context.Context, lock lockFunc, name string, d time.Duration, opts []AcquireOption) (string, error) {
	if err := checkReservationTime(d); err != nil {
		return "", err
	}
	key := 1 + freshRandom()%lockv1.MaxReservationKey
	g, err := lock(ctx, name, append(slices.Clip(opts), withReservation(key, 0), WithMinHold(d))...)
	if err != nil {
		return "", err
	}
	g.releaseWithin(ctx)
	return lockv1.FormatHandle(g.name, uint64(g.token), key), nil
}

func unreserve(ctx context.Context, lock lockFunc, ns, handle string) (bool, error) {
	g, err := claim(ctx, lock, ns, handle, nil)
	if errors.Is(err, ErrReservationEnded) {
		return false, nil
	} else if err != nil {
		return false, err
	}
	defer g.releaseWithin(ctx)
	err = g.EndReservation(ctx)
	return err == nil, err
}

// releaseWithin releases a grant that the application will not receive. The wait only keeps the caller's next acquire
// from finding this hold, so it does not outlast ctx as that of Release can.
func (g *Grant) releaseWithin(ctx context.Context) {
	g.discard()
	e := g.endState()
	if e.traceEnd != nil {
		defer e.traceEnd(nil)
	}
	select {
	case <-e.releaseDone:
	case <-ctx.Done():
	case <-time.After(g.deadline() - g.s.clock()):
	}
}

func claim(ctx context.Context, lock lockFunc, ns, handle string, opts []AcquireOption) (*Grant, error) {
	full, token, key, err := lockv1.ParseHandle(handle)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrInvalid, err)
	}
	name, ok := strings.CutPrefix(full, namespacePrefix(ns))
	if !ok {
		return nil, fmt.Errorf("%w: the reserved lock %q is outside the namespace %q", ErrInvalid, full, ns)
	}
	return lock(ctx, name, append(slices.Clip(opts), withReservation(key, token))...)
}

// withReservation must follow the application's options, which it checks. claim is 0 in a reserve.
func withReservation(key, claim uint64) AcquireOption {
	return acquireOption(func(s *acquireSettings) {
		o := s.holdOptions()
		if s.tier != Strict || o.LockDelayMs != 0 || o.MinHoldMs != 0 {
			s.errs = append(s.errs,
				fmt.Errorf("%w: a reservation must be strict, without a lock-delay or a minimum hold", ErrInvalid))
		}
		o.ReservationKey, o.Claim = key, claim
	})
}

func checkReservationTime(d time.Duration) error {
	if d <= 0 || d > MaxMinHold {
		return fmt.Errorf("%w: a reservation's time must be positive and at most %v (got %v)",
			ErrInvalid, MaxMinHold, d)
	}
	return nil
}

// ExtendReservation makes the claimed reservation last for at least d from now. d is as for [Client.Reserve]. It
// returns [ErrReservationEnded] if it is too late, and otherwise fails as [Grant.EndReservation] does.
func (g *Grant) ExtendReservation(ctx context.Context, d time.Duration) error {
	if err := checkReservationTime(d); err != nil {
		return err
	}
	return g.changeReservation(ctx, d)
}

// EndReservation ends the claimed reservation, so that the release of the grant frees the lock. It is idempotent.
//
// It returns [ErrInvalid] unless the grant is from [Client.Claim], and [ErrNotHeld] or [ErrReleased] if the grant is
// not valid. After [TryLimit] or the end of ctx it returns [ErrUnavailable], and may or may not take effect.
func (g *Grant) EndReservation(ctx context.Context) error { return g.changeReservation(ctx, 0) }

func (g *Grant) changeReservation(ctx context.Context, d time.Duration) error {
	if !g.claim {
		return fmt.Errorf("%w: the grant of %q is not the claim of a reservation", ErrInvalid, g.name)
	}
	if err := g.Err(); err != nil {
		return err
	}
	if err := g.setMinHold(ctx, d); err != nil {
		return err
	}
	e, now := g.endState(), g.s.clock()
	g.s.mu.Lock()
	defer g.s.mu.Unlock()
	if d > 0 {
		e.reservedUntil = max(e.reservedUntil, now+d)
	} else if now < e.reservedUntil {
		e.reservedUntil = math.MaxInt64 // it has ended in time, and so never expires
	}
	return nil
}

// warnIfOutlasted warns if the reservation of a claim has expired. The work was safe, but a crash would have lost it,
// and the next step cannot claim the handle.
func (g *Grant) warnIfOutlasted() {
	g.s.mu.Lock()
	overrun := g.s.clock() - g.endState().reservedUntil
	g.s.mu.Unlock()
	if overrun >= 0 {
		g.s.c.waits.log.Warn("the claim has outlasted its reservation; reserve for longer, or extend the reservation",
			"lock", g.name, "overrun", overrun)
	}
}

// SetMinHold makes the grant's [WithMinHold] end after d from now, and reports whether it was still running. d must be
// 0 to [MaxMinHold]; a job that has failed passes 0, so that it can be retried. The grant may have ended, but its
// client must be open. The time limit is that of [Grant.EndReservation].
func (g *Grant) SetMinHold(ctx context.Context, d time.Duration) (running bool, err error) {
	if g.claim || g.fast != nil {
		return false, fmt.Errorf("%w: a claim or a fast lock has no minimum hold", ErrInvalid)
	}
	if err := checkMinHold(d); err != nil {
		return false, err
	}
	err = g.setMinHold(ctx, d)
	if errors.Is(err, ErrNotHeld) {
		return false, nil
	}
	return err == nil, err
}

func (g *Grant) setMinHold(ctx context.Context, d time.Duration) error {
	ctx, cancel := context.WithTimeoutCause(ctx, TryLimit, errTryLimit)
	defer cancel()
	seq := uint64(g.endState().minHoldSeq.Add(1))
	req := &lockv1.SetMinHoldRequest{Name: g.name, Token: uint64(g.token), MinHoldMs: ceilMillis(d), Seq: seq}
	_, err := g.s.c.call(ctx, req)
	return err
}
