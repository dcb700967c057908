package sim

import (
	"fmt"
	"slices"

	"github.com/mortise-lock/mortise/ops/test/history"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc/codes"
)

// curlSession models a script that makes unary calls with request IDs, and renews with only its session ID. It
// does not hedge, so it must keep its holds only while nothing fails.
type curlSession struct {
	c      *Client
	w      *World
	Name   string
	id     string // session token; "" until opened
	ttl    Time
	inc    uint64
	holds  []*curlHold
	ended  bool
	gw     int
	ending []*curlHold // the acquires whose Release or Cancel is being retried
	roams  bool        // sends each KeepAlive to the next gateway
	// timeoutSlack is added to an acquire's wait to form the call's timeout. If 0, it is random for each
	// call.
	timeoutSlack Time
}

// curlHold tracks one unary acquire and the resulting hold.
type curlHold struct {
	u    *curlSession
	req  *lockv1.AcquireRequest
	call uint64
	// cancelCall is the history's call ID of the Cancel, or 0.
	cancelCall   uint64
	wait         Time
	tries        int
	token        uint64
	until        Time // lease deadline, on the client's clock
	overQuota    bool // a quota has rejected the acquire
	stale        bool // the grant arrived with under half of its lease, and no renewal has extended it
	endpoint     int  // of the first Release or Cancel; each retry uses the next
	endedBy      Time // when the hold was first seen to have ended in its shard, on the client's clock; or 0
	polls        int  // polls remaining until the client abandons the wait without a Cancel
	actsAsHolder bool
	done         bool // released or cancelled; later responses are ignored
	onGranted    func(*curlHold)
	ledgerEntry  *ledgerEntry
}

func (u *curlSession) live() bool { return !u.ended && u.c.p.inc == u.inc && !u.c.dead }

// gateway returns the current endpoint. Callers increment gw to fail over.
func (u *curlSession) gateway() *gateway { return u.c.gws[u.gw%len(u.c.gws)] }

// openCurl opens a session, retrying until it succeeds.
func (c *Client) openCurl(ttl Time) *curlSession {
	w := c.w
	u := &curlSession{c: c, w: w, ttl: ttl, inc: c.p.inc, gw: w.rng.IntN(len(c.gws))}
	c.curlSession = u
	u.open()
	return u
}

func (u *curlSession) open() {
	// An attempt without a response may have opened a session too, so each gets its own name.
	u.c.sessions++
	u.Name = fmt.Sprintf("u%d.%d", u.c.Index, u.c.sessions)
	u.w.record(history.Event{
		Kind: history.SessionOpened, Client: u.c.Index, Node: -1, Session: u.Name, TTL: history.Time(u.ttl),
	})
	q := &lockv1.OpenSessionRequest{Client: u.Name, TtlMs: new(uint64(u.ttl / ms))}
	u.c.unary(u.gateway(), q, 2*second, func(resp any, f *lockv1.Failure) {
		if !u.live() {
			return
		}
		if r, ok := resp.(*lockv1.OpenSessionResponse); ok && f == nil {
			u.id = r.SessionId
			u.keepRenewing()
			return
		}
		u.gw++
		u.c.p.later(200*ms, func() {
			if u.live() {
				u.open()
			}
		})
	})
}

// leaseDeadline returns the time at which the client stops acting as holder (H2). Its clock and those of the gateway
// and the leader may each drift by 1%, also during the wait that a grant's lease includes.
func leaseDeadline(sent Time, leaseForMS uint64) Time {
	lease := Time(leaseForMS) * ms
	return sent + lease - lease*21/1000 - 20*ms
}

func (u *curlSession) drop(h *curlHold) {
	if i := slices.Index(u.holds, h); i >= 0 {
		u.holds = slices.Delete(u.holds, i, i+1)
	}
}

// hasID reports whether the client has chosen the acquire's request ID, and so can retry or cancel it.
func (h *curlHold) hasID() bool { return h.req.RequestId != "" }

// acquire starts an acquire. With ownID, the client chooses its request ID and may retry after an ambiguous failure.
func (u *curlSession) acquire(req Request, ownID bool) *curlHold {
	return u.request(req, ownID, 0)
}

// request is like [curlSession.acquire], but polls for the grant up to the given number of times. With 0
// polls, it waits in a single call.
func (u *curlSession) request(req Request, ownID bool, polls int) *curlHold {
	w := u.w
	r := &lockv1.AcquireRequest{SessionId: u.id, Name: req.Name, Mode: req.Mode, Poll: polls > 0,
		Options: &lockv1.HoldOptions{Value: req.Value, MinHoldMs: uint64(req.MinHold / ms),
			ReservationKey: req.Key, Claim: req.Claim}}
	if ownID {
		r.RequestId = w.newRequestID()
	}
	if req.Mode == lockv1.Mode_MODE_COUNTED {
		r.Permits = &req.Permits
	}
	if req.Limit != 0 {
		r.Limit = &req.Limit
	}
	if req.Wait > 0 {
		ms := uint64(req.Wait / ms)
		r.WaitMs = &ms
	}
	h := &curlHold{u: u, req: r, call: w.newCall(), wait: req.Wait, polls: polls}
	if r.Poll {
		req.Wait = Wait
	}
	h.ledgerEntry = w.trackAcquire(u.Name, req.Name, h.call)
	h.ledgerEntry.requestID = true
	u.holds = append(u.holds, h)
	w.stats.Ops++
	w.stats.Unary++
	w.record(history.Event{
		Kind: history.Invoke, Client: u.c.Index, Node: -1, Op: history.Acquire,
		Call: h.call, Session: u.Name, Name: r.Name, Mode: modeOf(req.Mode),
		Permits: req.Permits, Limit: req.Limit, WaitFor: history.Time(req.Wait),
		MinHold: history.Time(req.MinHold), Value: req.Value, Key: req.Key, Reservation: req.Claim,
	})
	h.sendAcquire()
	return h
}

func (h *curlHold) sendAcquire() {
	u := h.u
	sent := u.c.p.local()
	h.tries++
	h.ledgerEntry.resent = h.ledgerEntry.resent || h.tries > 1
	r := &lockv1.AcquireRequest{
		SessionId: h.req.SessionId, Name: h.req.Name, Mode: h.req.Mode, Permits: h.req.Permits,
		Limit: h.req.Limit, WaitMs: h.req.WaitMs, RequestId: h.req.RequestId, Poll: h.req.Poll,
		Options: h.req.Options,
	}
	slack := u.timeoutSlack
	if slack == 0 {
		slack = 2*second + u.w.upTo(4*second)
	}
	u.c.unary(u.gateway(), r, h.wait+slack, func(resp any, f *lockv1.Failure) { h.handleResponse(sent, resp, f) })
}

func (h *curlHold) handleResponse(sent Time, resp any, f *lockv1.Failure) {
	u := h.u
	if !u.live() || h.done {
		return
	}
	if r, ok := resp.(*lockv1.AcquireResponse); ok && f == nil {
		if r.Queued {
			h.queued()
			return
		}
		if !r.Granted {
			h.finish(history.Busy)
			u.w.complete(h.ledgerEntry, h.call)
			u.drop(h)
			return
		}
		h.token = r.Token
		h.until = leaseDeadline(sent, r.LeaseForMs)
		h.stale = h.until-u.c.p.local() < u.ttl/2
		h.finish(history.OK)
		u.w.stats.Grants++
		if u.w.tracing() {
			u.w.note(u.c.p, fmt.Sprintf("call %d: lease of %d ms from %v ago",
				h.call, r.LeaseForMs, u.c.p.local()-sent))
		}
		if u.c.p.local() < h.until {
			h.actsAsHolder = true
			u.w.record(history.Event{
				Kind: history.BeliefBegins, Client: u.c.Index, Node: -1, Call: h.call,
				Session: u.Name, Name: h.req.Name, Mode: modeOf(h.req.Mode),
				Permits: h.req.GetPermits(), Limit: h.req.GetLimit(), Token: h.token,
			})
			u.w.q.push(u.c.p.at(h.until), curlDeadline{h}, u.inc)
		}
		h.checkExtension(sent, h.until)
		h.onGranted(h)
		if !h.actsAsHolder {
			h.release()
		}
		return
	}
	if u.w.tracing() {
		u.w.note(u.c.p, fmt.Sprintf("call %d with request ID %q: %v", h.call, h.req.RequestId, f))
	}
	h.overQuota = h.overQuota || reason.Of(f) == reason.QuotaExceeded
	switch cause := f.GetDetail().GetReason(); {
	case cause == reason.SessionEnded:
		h.finish(history.Lost)
		u.drop(h)
		u.end()
	case isLimitRejection(f): // the shard caches it, like a busy lock
		h.finish(history.Rejected)
		u.w.complete(h.ledgerEntry, h.call)
		u.drop(h)
	case cause == reason.ReservationEnded:
		h.finish(history.Ended)
		u.drop(h)
	case codes.Code(f.Code) == codes.InvalidArgument || cause == reason.HoldEnded || cause == reason.Cancelled ||
		cause == reason.StaleRequest || codes.Code(f.Code) == codes.ResourceExhausted:
		// This attempt was rejected, but an earlier one may have been granted.
		o := history.Rejected
		if h.tries > 1 || h.req.Poll || cause == reason.HoldEnded || cause == reason.Cancelled ||
			cause == reason.StaleRequest {
			o = history.OutcomeUnknown
		}
		h.finish(o)
		u.drop(h)
		if o == history.OutcomeUnknown && h.hasID() {
			h.cancel(0)
		}
	case h.hasID() && h.tries < 3 && u.w.rng.IntN(4) > 0:
		u.gw++
		u.c.p.later(u.w.upTo(300*ms), func() {
			if u.live() && !h.done {
				h.sendAcquire()
			}
		})
	default:
		u.gw++
		h.finish(history.OutcomeUnknown)
		u.drop(h)
		if h.hasID() {
			h.cancel(0)
		}
	}
}

// queued handles a poll response that reports the acquire as waiting. It polls again, sometimes too late, or
// abandons the acquire. The service times out a wait with a request ID.
func (h *curlHold) queued() {
	u := h.u
	h.tries--
	h.polls--
	if h.polls > 0 {
		u.c.p.later(u.w.upTo(u.w.upTo(2*u.ttl)), func() {
			if u.live() && !h.done {
				h.sendAcquire()
			}
		})
		return
	}
	h.finish(history.OutcomeUnknown)
	u.drop(h)
	if h.tries > 0 { // a poll that got no response may still collect the grant
		h.cancel(0)
	}
}

// hang models a client that deadlocks on itself: it requests a lock that it already holds and stops sending
// KeepAlives. The waiting call's connection stays open. The service must let the hold expire rather than
// treat that call as a renewal.
func (h *curlHold) hang() {
	u := h.u
	if u.live() && h.actsAsHolder {
		wait := u.acquire(exclusive(h.req.Name, hour), true)
		h.disconnectOnceLost(u.gateway(), wait.req, 0)
		u.w.hungHolds = append(u.w.hungHolds, h)
		u.end()
		return
	}
	h.release()
}

// regranted reports whether the session holds the lock under another token.
func (h *curlHold) regranted() bool { return h.laterToken() != 0 }

// laterToken returns the other token under which the session holds the lock, or 0.
func (h *curlHold) laterToken() uint64 {
	w := h.u.w
	id, _ := w.codec.Verify(h.u.id)
	if m := w.currentState(w.shardOf(h.req.Name)); m != nil {
		for _, holder := range m.Describe(h.req.Name).Holders {
			if holder.Session == id.Session && uint64(holder.Token) != h.token {
				return uint64(holder.Token)
			}
		}
	}
	return 0
}

// disconnectOnceLost ends a hung client's waiting call once its hold is gone, because the call would then
// legitimately keep the session alive. It polls for ten minutes, since the call may reach the gateway late.
func (h *curlHold) disconnectOnceLost(g *gateway, wait *lockv1.AcquireRequest, sinceLost Time) {
	w := h.u.w
	held := slices.ContainsFunc(w.lockShards(), func(id shard.ID) bool {
		n := w.leader(id)
		return n != nil && n.loopOf(id).w.Machine(id).CheckToken(h.req.Name, shard.Token(h.token))
	})
	if !held {
		sinceLost += second
		isWait := func(q *lockv1.AcquireRequest) bool {
			return q.SessionId == wait.SessionId && q.RequestId == wait.RequestId
		}
		if g.abandonAcquire(isWait) {
			return
		}
		if token := h.laterToken(); token != 0 { // the call completed before this poll could disconnect it
			w.record(history.Event{
				Kind: history.Regranted, Client: h.u.c.Index, Node: -1, Session: h.u.Name, Name: h.req.Name,
				Token: token,
			})
			return
		}
	}
	if sinceLost < 600*second {
		w.after(second, func() { h.disconnectOnceLost(g, wait, sinceLost) })
	}
}

func (h *curlHold) finish(o history.Outcome) {
	u := h.u
	u.w.record(history.Event{
		Kind: history.Return, Client: u.c.Index, Node: -1, Op: history.Acquire,
		Call: h.call, Session: u.Name, Name: h.req.Name, Mode: modeOf(h.req.Mode),
		Permits: h.req.GetPermits(), Limit: h.req.GetLimit(), Token: h.token, Outcome: o,
	})
}

// cancel cancels an acquire with an ambiguous outcome, with retries, so that it leaves no hold.
func (h *curlHold) cancel(tries int) {
	u := h.u
	if !u.live() {
		return
	}
	e := history.Event{
		Kind: history.Invoke, Client: u.c.Index, Node: -1, Op: history.Cancel, Of: h.call, Session: u.Name,
		Name: h.req.Name,
	}
	if tries == 0 {
		h.cancelCall = u.w.newCall()
		e.Call = h.cancelCall
		u.w.record(e)
		u.ending = append(u.ending, h)
		h.ledgerEntry.resent = true
	}
	req := &lockv1.CancelRequest{SessionId: u.id, Name: h.req.Name, RequestId: h.req.RequestId}
	u.c.unary(h.cleanupGateway(tries), req, 3*second, func(resp any, f *lockv1.Failure) {
		if f == nil || tries > 50 {
			h.cleanedUp()
		}
		if f == nil && !u.c.dead {
			e.Kind, e.Call, e.Outcome = history.Return, h.cancelCall, history.OK
			u.w.record(e)
			u.w.complete(h.ledgerEntry, h.call)
		}
		if !u.live() || f == nil {
			return
		}
		if tries > 50 {
			return // a hold that remains is cancelled as an orphan
		}
		u.gw++
		u.c.p.later(u.w.upTo(500*ms), func() { h.cancel(tries + 1) })
	})
}

func (h *curlHold) endBelief() {
	if !h.actsAsHolder {
		return
	}
	h.actsAsHolder = false
	u := h.u
	u.w.record(history.Event{
		Kind: history.BeliefEnds, Client: u.c.Index, Node: -1, Call: h.call,
		Session: u.Name, Name: h.req.Name, Token: h.token, Mode: modeOf(h.req.Mode),
	})
}

type curlDeadline struct{ *curlHold }

func (b curlDeadline) fire(inc uint64) {
	h := b.curlHold
	p := h.u.c.p
	if !h.actsAsHolder || p.inc != inc {
		return
	}
	if p.local() < h.until {
		p.w.q.push(p.at(h.until), b, inc)
		return
	}
	h.judgeLoss()
	h.endBelief()
	p.whenAwake(true, h.release)
}

// judgeLoss reports a violation if the lease of a hold in use has ended although nothing had failed.
func (h *curlHold) judgeLoss() {
	u, w := h.u, h.u.w
	if !h.actsAsHolder || h.stale || !w.progress.enabled() || w.releasedByToken[heldToken{h.req.Name, h.token}] {
		return
	}
	s := subject{c: u.c, session: u.Name, ttl: u.ttl, name: h.req.Name}
	if w.availability.classify(s, w.now-separation(u.ttl)) == noFailure {
		w.progress.judgeLoss(s)
	}
}

// release releases the hold, retrying after ambiguous failures.
func (h *curlHold) release() {
	u := h.u
	if h.done {
		return
	}
	h.done = true
	h.endBelief()
	u.drop(h)
	call := u.w.newCall()
	u.w.stats.Ops++
	u.w.record(history.Event{
		Kind: history.Invoke, Client: u.c.Index, Node: -1, Op: history.Release, Call: call, Session: u.Name,
		Name: h.req.Name, Token: h.token,
	})
	h.sendRelease(call, 0)
	u.ending = append(u.ending, h)
}

// cleanupGateway returns the endpoint for an attempt at the hold's Release or Cancel.
func (h *curlHold) cleanupGateway(tries int) *gateway {
	if tries == 0 {
		h.endpoint = h.u.gw
	}
	return h.u.c.gws[(h.endpoint+tries)%len(h.u.c.gws)]
}

// cleanedUp records that the hold's Release or Cancel is no longer retried.
func (h *curlHold) cleanedUp() {
	h.u.ending = slices.DeleteFunc(h.u.ending, func(other *curlHold) bool { return other == h })
}

func (h *curlHold) sendRelease(call uint64, tries int) {
	u := h.u
	if !u.live() {
		return
	}
	req := &lockv1.ReleaseRequest{SessionId: u.id, Name: h.req.Name, Token: h.token, RequestId: h.req.RequestId}
	u.c.unary(h.cleanupGateway(tries), req, 3*second, func(resp any, f *lockv1.Failure) {
		if !u.live() {
			return
		}
		if u.w.tracing() && f != nil {
			u.w.note(u.c.p, fmt.Sprintf("call %d: release of token %d failed: %v", call, h.token, f))
		}
		ret := history.Event{
			Kind: history.Return, Client: u.c.Index, Node: -1, Op: history.Release, Call: call, Session: u.Name,
			Name: h.req.Name, Token: h.token,
		}
		switch cause := f.GetDetail().GetReason(); {
		case f == nil:
			ret.Outcome = history.OK
			u.w.record(ret)
			u.w.complete(h.ledgerEntry, h.call)
		case cause == reason.SessionEnded || cause == reason.TokenNotCurrent || cause == reason.HoldEnded:
			ret.Outcome = history.Lost
			u.w.record(ret)
		case tries < 50:
			u.gw++
			u.c.p.later(u.w.upTo(500*ms), func() { h.sendRelease(call, tries+1) })
			return
		}
		h.cleanedUp()
	})
}

// end ends the session on the client side: it stops renewing and relying on its holds.
func (u *curlSession) end() {
	if u.ended {
		return
	}
	u.ended = true
	for _, h := range u.holds {
		h.endBelief()
	}
	u.holds = nil
	u.w.record(history.Event{Kind: history.SessionOver, Client: u.c.Index, Node: -1, Session: u.Name})
	if u.c.curlSession == u {
		u.c.curlSession = nil
	}
}

func (u *curlSession) killed() {
	for _, h := range u.holds {
		h.endBelief()
	}
	u.ended = true
}

// close ends the session on the client side and sends CloseSession to the service.
func (u *curlSession) close() {
	if u.ended {
		return
	}
	q := &lockv1.CloseSessionRequest{SessionId: u.id}
	call := u.w.newCall()
	u.w.record(history.Event{
		Kind: history.Invoke, Client: u.c.Index, Node: -1, Op: history.CloseSession, Call: call, Session: u.Name,
	})
	u.end()
	if u.id != "" {
		u.sendClose(q, call, 0)
	}
}

func (u *curlSession) sendClose(q *lockv1.CloseSessionRequest, call uint64, tries int) {
	u.c.unary(u.gateway(), q, 3*second, func(resp any, f *lockv1.Failure) {
		if u.c.dead {
			return
		}
		if f == nil {
			u.w.record(history.Event{
				Kind: history.Return, Client: u.c.Index, Node: -1, Op: history.CloseSession, Call: call,
				Outcome: history.OK, Session: u.Name,
			})
			return
		}
		if tries < 20 {
			u.gw++
			u.c.p.later(u.w.upTo(500*ms), func() { u.sendClose(q, call, tries+1) })
		}
	})
}

// releaseAll releases or cancels all of the session's acquires.
func (u *curlSession) releaseAll() {
	for _, h := range slices.Clone(u.holds) {
		switch {
		case h.token != 0:
			h.release()
		case !h.hasID():
			h.done = true // its grant becomes an orphan
			h.finish(history.OutcomeUnknown)
			u.drop(h)
		default:
			h.done = true
			h.finish(history.Cancelled)
			u.drop(h)
			h.cancel(0)
		}
	}
}
