package mortise

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"sync/atomic"
	"time"

	"github.com/mortise-lock/mortise/proto/fast"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/sdk/core"
	"google.golang.org/grpc/codes"
)

// maxFastPeriod is the TTL beyond which renewals become no rarer (H5).
const maxFastPeriod = 30 * time.Second

// renewalCapacity bounds the sum of the renewalLoad of a session's fast grants (H22).
const renewalCapacity = 1_000_000_000

func renewalLoad(ttl time.Duration) int64 {
	return 4 * renewalCapacity / min(ttl, maxFastPeriod).Milliseconds()
}

var errTooManyFastLocks = failureError(&lockv1.Failure{
	Code: int32(codes.ResourceExhausted),
	Message: "the client cannot renew more fast locks: its limit is 250 per second of their TTL, " +
		"and at most 7,500; raise the TTL, or use strict locks",
	Detail: &lockv1.ErrorDetail{Reason: reason.LimitReached, LimitName: "client_fast_locks"},
})

// noLease is the shared lease of all fast grants. It is never extended.
var noLease = new(sharedLease)

// fastHold is a fast grant together with its renewal. It has a goroutine only while a renewal is in flight.
type fastHold struct {
	Grant
	tier  *fastTier
	ttl   time.Duration
	timer *time.Timer // starts the next renewal; guarded by fastTier.mu
	// denial is the latest denial of a renewal since the last successful one.
	denial atomic.Pointer[serviceError]
}

// hold returns the grant for a successful acquire that was sent at sentAt. It returns nil if the lease has already
// ended or the tier has stopped, and an error if the session cannot renew another lock.
func (t *fastTier) hold(op fast.Op, sentAt time.Duration, set *acquireSettings) (*Grant, error) {
	h := &fastHold{tier: t, ttl: op.TTL,
		Grant: Grant{s: t.s, name: op.Name, mode: Exclusive, token: Token(op.Token), onSuspect: set.onSuspect}}
	h.fast = h
	now := t.s.clock()
	if set.maxHold != 0 {
		h.maxHoldAt = now + min(set.maxHold, math.MaxInt64-now)
	}
	h.setLease(h.leaseEnd(sentAt), noLease)
	t.mu.Lock()
	if t.load+renewalLoad(h.ttl) > renewalCapacity {
		t.mu.Unlock()
		return nil, errTooManyFastLocks
	}
	ok := now < h.leaseEnd(sentAt) && t.ctx.Err() == nil
	if ok {
		t.holds[h] = struct{}{}
		t.load += renewalLoad(h.ttl)
		h.timer = time.AfterFunc(h.renewalTime(sentAt)-now, h.renew)
	}
	t.mu.Unlock()
	if !ok {
		return nil, nil
	}
	if t.s.logging(slog.LevelInfo) {
		t.s.c.log.Info("lock granted", "lock", h.name, "tier", "fast") // the token would let a reader release it
	}
	return &h.Grant, nil
}

func (h *fastHold) op(verb fast.Verb) fast.Op {
	return fast.Op{Verb: verb, Name: h.name, Token: uint64(h.token), TTL: h.ttl}
}

// leaseEnd returns the deadline that a successful acquire or extend establishes.
func (h *fastHold) leaseEnd(sentAt time.Duration) time.Duration {
	return sentAt + h.ttl - core.Margin(h.ttl, h.s.c.cfg.DriftPPM)
}

// renewalTime returns when to extend a lease that started at sentAt.
func (h *fastHold) renewalTime(sentAt time.Duration) time.Duration {
	return min(sentAt+min(h.ttl, maxFastPeriod)/3, h.deadline())
}

// renew extends the lease and schedules the next renewal. It retries until the grant ends.
func (h *fastHold) renew() {
	t, s := h.tier, h.s
	if h.Err() != nil {
		return
	}
	ctx, cancel := context.WithTimeout(h.endState().ctx.inner, h.deadline()-s.clock())
	defer cancel()
	defer context.AfterFunc(ctx, h.checkDeadline)() // the loss is on time even if the backend overruns ctx
	if h.onSuspect != nil {
		warnAt := time.Duration(h.ownDeadline.Load()) - h.ttl/4
		defer time.AfterFunc(warnAt-s.clock(), func() {
			if h.Err() == nil {
				h.onSuspect(Suspect{Name: h.name, Token: h.token, Deadline: h.Deadline()})
			}
		}).Stop()
	}
	for try := 0; ; try++ {
		sentAt := s.clock()
		result, err := t.do(ctx, h.op(fast.Extend))
		if e, _ := errors.AsType[*serviceError](err); err == nil || errors.Is(err, ErrDenied) {
			h.denial.Store(e)
		}
		switch {
		case h.Err() != nil:
		case err == nil && !result.OK:
			h.stopRenewing()
			if lost := h.lose(core.Loss{Reason: core.LostExpired}); lost != nil {
				h.logLost(lost)
			}
		case Reason(err) == reason.StrictOnly:
			if lost := h.lose(core.Loss{Reason: core.LostStrictOnly}); lost != nil {
				h.logLost(lost)
			}
			h.abandon()
		case err == nil:
			h.ownDeadline.Store(int64(h.leaseEnd(sentAt)))
			h.renewAt(h.renewalTime(sentAt))
		default:
			select {
			case <-time.After(min(t.pollDelay(try), h.ttl/10)):
				continue
			case <-ctx.Done():
				h.renewAt(h.deadline()) // detects the loss if ctx ended slightly early
			}
		}
		return
	}
}

func (h *fastHold) renewAt(at time.Duration) {
	h.tier.mu.Lock()
	defer h.tier.mu.Unlock()
	if _, ok := h.tier.holds[h]; ok {
		h.timer.Reset(at - h.s.clock())
	}
}

func (h *fastHold) stopRenewing() {
	h.tier.mu.Lock()
	defer h.tier.mu.Unlock()
	if _, ok := h.tier.holds[h]; ok {
		delete(h.tier.holds, h)
		h.tier.load -= renewalLoad(h.ttl)
	}
	h.timer.Stop()
}

// abandon frees the lock of a grant whose deadline has passed. The backend may still have it.
func (h *fastHold) abandon() {
	h.stopRenewing()
	h.tier.releaseInBackground(h.name, uint64(h.token))
}

// release implements Grant.Release.
func (h *fastHold) release(ctx context.Context) error {
	e := h.endState()
	e.releaseOnce.Do(func() {
		h.checkDeadline()
		h.end(ErrReleased)
		if cause := h.cause(); cause != ErrReleased {
			e.releaseErr = fmt.Errorf("%w: %w", ErrNotHeld, cause)
			return
		}
		h.stopRenewing()
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), ackGrace)
		defer cancel()
		switch result, ambiguous, err := h.tier.retry(ctx, h.op(fast.Release)); {
		case err != nil:
			if isBackendFailure(err) {
				h.tier.releaseInBackground(h.name, uint64(h.token))
			}
			e.releaseErr = fmt.Errorf("%w: release of %q was not acknowledged; it expires within %v: %w",
				ErrUnknown, h.name, h.ttl, err)
		case !result.OK && !ambiguous:
			e.releaseErr = fmt.Errorf("%w: the fast lock %q was dropped before its release", ErrNotHeld, h.name)
		case h.s.logging(slog.LevelInfo):
			h.s.c.log.Info("lock released", "lock", h.name, "tier", "fast")
		}
	})
	return e.releaseErr
}

// isCurrent reports whether the backend has the hold.
func (h *fastHold) isCurrent(ctx context.Context) (bool, error) {
	result, _, err := h.tier.retry(ctx, h.op(fast.Describe))
	return Token(result.Holder.GetToken()) == h.token, err
}
