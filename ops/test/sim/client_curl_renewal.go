package sim

import (
	"fmt"
	"slices"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// keepRenewing renews the session every quarter of the TTL, whatever has become of the previous renewal.
func (u *curlSession) keepRenewing() {
	u.c.p.later(u.ttl/4, func() {
		if !u.live() {
			return
		}
		if u.roams {
			u.gw++
		}
		u.renew(u.gateway())
		u.keepRenewing()
	})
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
	timeout := u.ttl
	if u.w.cfg.Regions == 3 { // the list of holds in a shard that spans regions can take longer than the shortest TTLs
		timeout = max(timeout, 3*second)
	}
	u.c.unary(g, q, timeout, func(resp any, f *lockv1.Failure) {
		r, _ := resp.(*lockv1.KeepAliveResponse)
		if u.w.tracing() {
			u.w.note(u.c.p, fmt.Sprintf("keepalive of %s sent %v ago: %v %v", u.Name, u.c.p.local()-sent, r, f))
		}
		if !u.live() || r == nil || f != nil {
			u.gw++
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
	u.keepAlive(g, nil, func(r *lockv1.KeepAliveResponse, missing []*curlHold) {
		if len(missing) > 0 {
			u.keepAlive(g, missing, func(*lockv1.KeepAliveResponse, []*curlHold) {})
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
		h.judgeLoss()
		h.release()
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
	u.w.checkLease(id.Session, u.Name, h.req.Name, h.token, until-u.c.p.local())
}
