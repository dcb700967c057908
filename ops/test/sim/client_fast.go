package sim

import (
	"fmt"

	"github.com/mortise-lock/mortise/proto/fast"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/sdk/core"
	"google.golang.org/protobuf/proto"
)

// fastHold is one attempt to hold a fast lock. It stands in for the fast grant of package sdk, which is not pure.
type fastHold struct {
	c     *Client
	name  string
	token uint64
	ttl   Time
	unary bool
	// until is the end of the client's belief, on its own clock. It is 0 after a release or a loss.
	until Time
}

// believed reports whether the client acts as the holder.
func (h *fastHold) believed() bool { return !h.c.dead && h.c.p.local() < h.until }

// randomFastOp operates on the fast lock with the name of one of the workload's strict locks.
func (c *Client) randomFastOp(l *Load) {
	w := c.w
	h := &fastHold{c: c, name: w.randomName().name, token: fast.NewToken(w.rng.Uint64()),
		ttl: w.between(200, 4000) * ms, unary: w.chance(l.Unary)}
	if strict := w.store[h.name]; strict != 0 && w.chance(0.1) {
		h.token = strict // the checks of the strict tier detect any effect on that hold
		verb := pick(w, []fast.Verb{fast.Extend, fast.Release})
		h.send(verb, func(ok bool) {
			if ok && verb == fast.Extend { // a release that the gateway had to resend always reports success
				w.violate("fast", "an operation with a strict token succeeded on "+h.name)
			}
		})
		return
	}
	sentAt := c.p.local()
	granted := func(lease Time) {
		w.stats.FastGrants++
		h.until = sentAt + lease - core.Margin(lease, driftPPM)
		w.fast.granted(h)
		h.renewUntil(w.now + w.exp(l.HoldFor))
	}
	if !h.unary {
		h.send(fast.Acquire, func(ok bool) {
			if ok {
				granted(h.ttl)
			}
		})
		return
	}
	h.acquireAsScript(granted)
}

// acquireAsScript identifies the acquire by a token, by a request ID, or not at all. Only a token lets the script
// cancel an acquire whose outcome is unknown.
func (h *fastHold) acquireAsScript(granted func(lease Time)) {
	c, w := h.c, h.c.w
	req := &lockv1.AcquireRequest{Name: h.name, Tier: lockv1.Tier_TIER_FAST, TtlMs: new(uint64(h.ttl / ms)),
		WaitMs: new(uint64(w.rng.IntN(2) * 300))}
	form := pick(w, []path{pathFastOwnToken, pathFastRequestID, pathFastGeneratedID})
	switch form {
	case pathFastOwnToken:
		req.Token = new(h.token)
	case pathFastRequestID:
		req.RequestId = w.newRequestID()
	}
	c.unary(c.randomGateway(), req, 3*second, func(resp any, f *lockv1.Failure) {
		r, _ := resp.(*lockv1.AcquireResponse)
		switch {
		case f != nil && req.Token != nil:
			w.cover(pathFastCancel)
			h.send(fast.Release, func(bool) {})
		case !r.GetGranted():
		case req.Token != nil && r.Token != h.token:
			w.violate("fast", fmt.Sprintf("an acquire of %s with token %d was granted %d", h.name, h.token, r.Token))
		default:
			w.cover(form)
			h.token = r.Token
			granted(Time(r.LeaseForMs) * ms)
			c.unary(c.randomGateway(), pick(w, []proto.Message{
				&lockv1.DescribeRequest{Name: h.name, Tier: lockv1.Tier_TIER_FAST},
				&lockv1.CheckTokenRequest{Name: h.name, Token: h.token, Tier: lockv1.Tier_TIER_FAST},
				&lockv1.ListStrictOnlyRequest{},
			}), 3*second, func(any, *lockv1.Failure) {})
		}
	})
}

// renewUntil extends the hold every third of its TTL, and releases it at the given world time.
func (h *fastHold) renewUntil(end Time) {
	c := h.c
	c.p.later(min(h.ttl/3, end-c.w.now), func() {
		if !h.believed() || c.w.now >= end || c.w.workloadStopped {
			h.until = 0
			h.send(fast.Release, func(bool) {})
			return
		}
		sentAt := c.p.local()
		h.send(fast.Extend, func(ok bool) {
			if !ok {
				h.until = 0
				c.w.stats.FastLosses++
			} else if h.believed() {
				h.until = max(h.until, sentAt+h.ttl-core.Margin(h.ttl, driftPPM))
			}
		})
		h.renewUntil(end)
	})
}

// send sends one operation, and calls done if it has a result.
func (h *fastHold) send(verb fast.Verb, done func(ok bool)) {
	c, ttlMS := h.c, uint64(h.ttl/ms)
	if h.unary {
		var req proto.Message = &lockv1.ExtendRequest{Name: h.name, Token: h.token, TtlMs: &ttlMS}
		if verb == fast.Release {
			req = &lockv1.ReleaseRequest{Name: h.name, Token: h.token, Tier: lockv1.Tier_TIER_FAST}
		}
		c.unary(c.randomGateway(), req, 3*second, func(_ any, f *lockv1.Failure) {
			if f == nil || f.GetDetail().GetField() == "token" {
				done(f == nil)
			}
		})
	} else if s := c.Session; s != nil && s.isOpen() {
		op := fast.Op{Verb: verb, Name: h.name, Token: h.token, TTL: h.ttl}
		s.do(func(now core.Time) {
			call := s.core.Fast(now, core.FastRequest{Owner: done, Op: op}, &s.out)
			// Package sdk abandons the call when the lease has ended.
			c.p.later(h.ttl, func() { s.do(func(now core.Time) { s.core.AbandonFast(now, call, &s.out) }) })
		})
	}
}
