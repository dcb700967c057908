package mortise

import (
	"cmp"
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/mortise-lock/mortise/proto/fast"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/sdk/core"
)

// This file connects the grants of the fast tier to package core. See docs/internals/fast-tier.md.

// fastHold is the part of a Grant that only the fast tier needs.
type fastHold struct {
	lock *core.FastLock // guarded by Session.mu
	ttl  time.Duration
	// denial is the latest denial of a renewal since the last successful one.
	denial atomic.Pointer[error]
	// refusal is the latest operation that the client has kept from Config.FastBackend.
	refusal atomic.Pointer[refusal]
}

// noLease is the shared lease of all fast grants. It is never extended.
var noLease = new(sharedLease)

func (s *Session) acquireFast(ctx context.Context, name string, wait bool, set *acquireSettings) (*Grant, error) {
	call := newAcquireCall(set)
	m := new(struct { // one allocation
		grant Grant
		hold  fastHold
	})
	g := &m.grant
	g.s, g.name, g.mode, g.onSuspect, g.call, g.fast = s, name, Exclusive, set.onSuspect, call, &m.hold
	g.fast.ttl = cmp.Or(set.lockTTL, DefaultLockTTL)
	req := core.FastRequest{Owner: g, Name: name, Token: fast.NewToken(freshRandom()), TTL: g.fast.ttl, Wait: wait,
		Warn: set.onSuspect != nil, MaxHold: set.maxHold}
	if limit, ok := ctx.Deadline(); ok && wait {
		req.Urgent = time.Until(limit) < core.MinFastPatience
	}
	s.step(func(c *core.Session, now core.Time, out *core.Output) {
		call.startedAt, g.fast.lock = now, c.AcquireFast(now, req, out)
	})
	return g.await(ctx, call, wait, set.onQueued)
}

// awaitFastRelease returns the result of a release that has started.
func (g *Grant) awaitFastRelease() error {
	e := g.endState()
	// The core ends the release sooner, unless Config.Clock lags.
	end := time.Duration(e.at.Load()) + 2*core.FastReleaseTime
	if err := g.s.awaitAck(context.Background(), e.releaseDone, end); err != nil {
		return g.unconfirmedRelease(ErrUnavailable)
	}
	return e.releaseErr
}

// fastReleaseError converts the failure of a ResultReleased. It requires Session.mu.
func (g *Grant) fastReleaseError(f *lockv1.Failure) error {
	switch {
	case f == core.FastLockDropped:
		return fmt.Errorf("%w: the fast lock %q was dropped before its release", ErrNotHeld, g.name)
	case f != core.StreamEnded:
		return g.unconfirmedRelease(failureError(f))
	case g.isDirect():
		return g.unconfirmedRelease(errBackendSilent)
	}
	return g.unconfirmedRelease(g.s.unavailable())
}

func (g *Grant) unconfirmedRelease(cause error) error {
	return fmt.Errorf("%w: release of %q was not acknowledged; it expires within %v: %w",
		ErrUnknown, g.name, g.fast.ttl, cause)
}

// readFast reads a fast lock. token is 0, or the token that the result should report if it is current.
func (s *Session) readFast(ctx context.Context, name string, token Token) (_ fast.Result, err error) {
	if s.c.cfg.FastBackend != nil {
		if err := checkDirectName(name); err != nil {
			return fast.Result{}, err
		}
	}
	call := &plainCall{done: make(chan struct{})}
	var started *core.FastCall
	s.step(func(c *core.Session, now core.Time, out *core.Output) {
		started = c.Fast(now, call, fast.Op{Verb: fast.Describe, Name: name, Token: uint64(token)}, out)
	})
	select {
	case <-call.done:
		return call.fast, failureError(call.failure)
	case <-s.done:
	case <-ctx.Done():
	}
	s.step(func(c *core.Session, now core.Time, out *core.Output) {
		cause := errBackendSilent
		if s.c.cfg.FastBackend == nil {
			cause = cmp.Or(call.lastError(), s.outage())
		}
		if err = s.err; err == nil {
			err = unavailableError(ctx, cause)
		}
		c.AbandonFast(now, started, out)
	})
	return fast.Result{}, err
}

func (s *Session) describeFast(ctx context.Context, name string) (LockInfo, error) {
	result, err := s.readFast(ctx, name, 0)
	if err != nil {
		return LockInfo{}, err
	}
	info := LockInfo{Name: name}
	if result.OK {
		info.Mode, info.Holders = Exclusive, []Holder{holderFromProto(result.Holder)}
	}
	return info, nil
}

// closeFast ends the session's fast acquires and grants, and waits at most ackGrace for their releases.
func (s *Session) closeFast() {
	var released chan struct{}
	s.step(func(c *core.Session, now core.Time, out *core.Output) {
		if s.fastReleased == nil {
			s.fastReleased = make(chan struct{})
		}
		released = s.fastReleased
		c.CloseFast(now, out)
	})
	_ = s.awaitAck(context.Background(), released, 0) // the remaining locks expire
}
