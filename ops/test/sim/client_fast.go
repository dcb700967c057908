package sim

import (
	"fmt"

	"github.com/mortise-lock/mortise/proto/fast"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/sdk/core"
	"google.golang.org/protobuf/proto"
)

// fastHold is the application's view of one fast acquire, through the SDK or as a script.
type fastHold struct {
	c     *Client
	name  string
	token uint64
	ttl   Time
	// until is the end of the client's belief, on its own clock. It is 0 before the grant, and after a release or a
	// loss.
	until Time

	// The remaining fields are for the SDK. s is nil for a script.
	s         *Session
	lock      *core.FastLock
	pending   bool
	onGranted func(*fastHold)
}

// believed reports whether the client acts as the holder.
func (h *fastHold) believed() bool { return !h.c.dead && h.c.p.local() < h.until }

func (c *Client) newFastHold(name string, ttl Time) *fastHold {
	return &fastHold{c: c, name: name, token: fast.NewToken(c.w.rng.Uint64()), ttl: ttl}
}

// randomFastOp operates on the fast lock with the name of one of the workload's strict locks.
func (c *Client) randomFastOp(l *Load) {
	w := c.w
	h := c.newFastHold(w.randomName().name, w.between(200, 4000)*ms)
	if !w.chance(l.Unary) {
		h.s = c.Session
		if h.s == nil || !h.s.isOpen() {
			return
		}
	}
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
	if h.s != nil {
		h.acquire(w.chance(0.5), h.ttl, func(*fastHold) {
			w.fast.granted(h)
			h.releaseAt(w.now + w.exp(l.HoldFor))
		})
		return
	}
	sentAt := c.p.local()
	h.acquireAsScript(func(lease Time) {
		w.stats.FastGrants++
		h.until = sentAt + lease - core.Margin(lease, driftPPM)
		w.fast.granted(h)
		h.renewUntil(w.now + w.exp(l.HoldFor))
	})
}

// acquire takes the lock through the SDK, and cancels the acquire after limit. onGranted runs within a step of the
// session, so it must not call the core.
func (h *fastHold) acquire(wait bool, limit Time, onGranted func(*fastHold)) {
	s := h.s
	h.pending, h.onGranted = true, onGranted
	req := core.FastRequest{Owner: h, Name: h.name, Token: h.token, TTL: h.ttl, Wait: wait}
	s.do(func(now core.Time) { h.lock = s.core.AcquireFast(now, req, &s.out) })
	h.c.p.later(limit, func() {
		if h.pending {
			h.pending = false
			s.do(func(now core.Time) { s.core.CancelFast(now, h.lock, &s.out) })
		}
	})
}

// handleResult applies a result from the SDK core.
func (h *fastHold) handleResult(r *core.Result) {
	w := h.c.w
	switch r.Kind {
	case core.ResultGranted:
		w.stats.FastGrants++
		h.pending, h.until = false, r.Deadline
		h.onGranted(h)
	case core.ResultBusy, core.ResultFailed:
		h.pending = false
	case core.ResultExtended:
		if h.until != 0 && !h.believed() {
			w.violate("sdk", fmt.Sprintf("client %d: fast lock %s was extended after its deadline", h.c.Index, h.name))
		} else if h.until != 0 {
			h.until = r.Deadline
		}
	case core.ResultLost:
		h.until = 0
		if r.Loss.Reason == core.LostExpired {
			w.stats.FastLosses++
		}
	}
}

// releaseAt releases a hold of the SDK at the given world time, or soon after the workload has stopped.
func (h *fastHold) releaseAt(end Time) {
	s, w := h.s, h.c.w
	h.c.p.later(min(h.ttl/3, end-w.now), func() {
		if h.until != 0 && w.now < end && !w.workloadStopped {
			h.releaseAt(end)
			return
		}
		h.until = 0
		s.do(func(now core.Time) { s.core.ReleaseFast(now, h.lock, &s.out) })
	})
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

// renewUntil extends a script's hold every third of its TTL, and releases it at the given world time.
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

// send makes one operation that the SDK does not track as a lock, and calls done if it has a result.
func (h *fastHold) send(verb fast.Verb, done func(ok bool)) {
	c, ttlMS := h.c, uint64(h.ttl/ms)
	if s := h.s; s == nil {
		var req proto.Message = &lockv1.ExtendRequest{Name: h.name, Token: h.token, TtlMs: &ttlMS}
		if verb == fast.Release {
			req = &lockv1.ReleaseRequest{Name: h.name, Token: h.token, Tier: lockv1.Tier_TIER_FAST}
		}
		c.unary(c.randomGateway(), req, 3*second, func(_ any, f *lockv1.Failure) {
			if f == nil || f.GetDetail().GetField() == "token" {
				done(f == nil)
			}
		})
	} else {
		op := fast.Op{Verb: verb, Name: h.name, Token: h.token, TTL: h.ttl}
		s.do(func(now core.Time) {
			call := s.core.Fast(now, done, op, &s.out)
			c.p.later(h.ttl, func() { s.do(func(now core.Time) { s.core.AbandonFast(now, call, &s.out) }) })
		})
	}
}
