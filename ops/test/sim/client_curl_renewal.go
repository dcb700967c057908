package sim

import (
	"fmt"
	"slices"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// curlRenewal is the state of a script's renewals. Times are on the client's clock.
type curlRenewal struct {
	// gateway is like curlSession.gw, which other calls advance. They must not make the renewals skip an endpoint.
	gateway int
	started Time // of the latest regular renewal
	pending bool // that renewal has not confirmed all holds yet
	ticks   int  // the number of the only scheduled tick that is valid
}

// tick starts an attempt to renew the session if one is due. It runs a ninth of the TTL after the last attempt.
func (u *curlSession) tick() {
	if u.live() {
		u.scheduleTick()
		u.renewIfDue()
	}
}

// scheduleTick replaces the next tick.
func (u *curlSession) scheduleTick() {
	u.renewal.ticks++
	n := u.renewal.ticks
	u.c.p.later(u.ttl/9, func() {
		if u.renewal.ticks == n {
			u.tick()
		}
	})
}

// renewEarly schedules a renewal for the time at which a new grant would have 60% of the TTL left.
func (u *curlSession) renewEarly(h *curlHold) {
	u.c.p.later(max(h.until-u.ttl*6/10-u.c.p.local(), 0)+ms, func() {
		if u.live() && !u.renewal.pending {
			u.renewIfDue()
		}
	})
}

func (u *curlSession) renewIfDue() {
	r, now := &u.renewal, u.c.p.local()
	retry := r.pending
	short := func(h *curlHold) bool { return h.actsAsHolder && h.until-now < u.ttl*6/10 }
	if now-r.started >= u.ttl*3/10 || !retry && slices.ContainsFunc(u.holds, short) {
		r.started, r.pending = now, true
	}
	if !r.pending {
		return
	}
	if retry || u.roams {
		r.gateway++
	}
	u.scheduleTick()
	u.renew(u.c.gws[r.gateway%len(u.c.gws)])
}

// keepAlive sends a KeepAlive, and extends the holds that its response lists as held. It then calls done with the
// holds that were not.
func (u *curlSession) keepAlive(
	g *gateway, named []*curlHold, done func(r *lockv1.KeepAliveResponse, missing []*curlHold),
) {
	q, sent := &lockv1.KeepAliveRequest{SessionId: u.id}, u.c.p.local()
	for _, h := range named {
		q.Holds = append(q.Holds, &lockv1.HoldRef{Name: h.req.Name, Token: h.token})
	}
	for _, h := range u.holds {
		if h.actsAsHolder && h.endedBy == 0 && u.w.hasEnded(heldToken{h.req.Name, h.token}) {
			h.endedBy = sent
		}
	}
	u.c.unary(g, q, u.ttl, func(resp any, f *lockv1.Failure) {
		r, _ := resp.(*lockv1.KeepAliveResponse)
		if u.w.tracing() {
			u.w.note(u.c.p, fmt.Sprintf("keepalive of %s sent %v ago: %v %v", u.Name, u.c.p.local()-sent, r, f))
		}
		if !u.live() || r == nil || f != nil {
			return
		}
		holds := named
		if holds == nil {
			holds = slices.Clone(u.holds)
		}
		done(r, slices.DeleteFunc(holds, func(h *curlHold) bool { return !h.actsAsHolder || h.follow(r, sent) }))
	})
}

// renew sends only the session ID. It names the holds that the response lacks, and releases those that the script
// does not know.
func (u *curlSession) renew(g *gateway) {
	started := u.renewal.started
	complete := func(_ *lockv1.KeepAliveResponse, missing []*curlHold) {
		if len(missing) == 0 && u.renewal.started == started {
			u.renewal.pending = false
		}
	}
	u.keepAlive(g, nil, func(r *lockv1.KeepAliveResponse, missing []*curlHold) {
		complete(r, missing)
		if len(missing) > 0 {
			u.keepAlive(g, missing, complete)
		}
		for _, s := range r.Holds {
			same := func(h *curlHold) bool { return h.req.Name == s.Name && (h.token == 0 || h.token == s.Token) }
			if !slices.ContainsFunc(u.holds, same) && !slices.ContainsFunc(u.ending, same) {
				q := &lockv1.ReleaseRequest{SessionId: u.id, Name: s.Name, Token: s.Token}
				u.c.unary(g, q, 3*second, func(any, *lockv1.Failure) {})
			}
		}
	})
}

// follow applies the hold's state in a response, and reports whether that has one.
func (h *curlHold) follow(r *lockv1.KeepAliveResponse, sent Time) bool {
	i := slices.IndexFunc(r.Holds, func(s *lockv1.HoldStatus) bool {
		return s.Name == h.req.Name && s.Token == h.token && s.State != lockv1.HoldState_HOLD_STATE_UNKNOWN
	})
	switch {
	case i < 0:
		return false
	case r.Holds[i].State == lockv1.HoldState_HOLD_STATE_LOST:
		h.lose(r.Holds[i].Reason)
	case h.u.c.p.local() < h.until: // H4
		until := leaseDeadline(sent, r.LeaseForMs)
		h.checkExtension(sent, until)
		h.until, h.stale = max(h.until, until), false
	}
	return true
}

// checkExtension verifies the lease that a grant or a KeepAlive gives to the hold.
func (h *curlHold) checkExtension(sent, until Time) {
	u := h.u
	u.w.checkNotEnded(u.Name, heldToken{h.req.Name, h.token}, h.endedBy, sent)
	id, _ := u.w.codec.Verify(u.id)
	u.w.checkLease(id.Session, h.req.Name, h.token, until-u.c.p.local())
}

// lose ends a hold that the session no longer has. The loss is judged unless another party has ended the hold.
func (h *curlHold) lose(why lockv1.LostReason) {
	byOther := why == lockv1.LostReason_LOST_REASON_FORCED || why == lockv1.LostReason_LOST_REASON_REVOKED ||
		h.u.w.releasedByToken[heldToken{h.req.Name, h.token}]
	if !byOther {
		h.lapse()
	}
	h.release()
}
