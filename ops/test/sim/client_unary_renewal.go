package sim

import (
	"fmt"
	"slices"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
)

// This file follows H5 and H8 of docs/reference/client-protocol.md, like the Python and TypeScript SDKs.

// unaryRenewal is the state of a unary session's renewals.
type unaryRenewal struct {
	// gateway is like unarySession.gw, which other calls advance. They must not make the renewals skip an endpoint.
	gateway   int
	attempted Time // start of the latest attempt, on the client's clock
	pending   bool // that attempt has not reached all shards
	ticks     int  // the number of the only scheduled tick that is valid
}

// tick starts an attempt to renew the session if one is due. It runs every ninth of the TTL after the last attempt.
func (u *unarySession) tick() {
	if u.live() {
		u.scheduleTick()
		u.renewIfDue()
	}
}

// scheduleTick replaces the next tick.
func (u *unarySession) scheduleTick() {
	u.renewal.ticks++
	n := u.renewal.ticks
	u.c.p.later(u.ttl/9, func() {
		if u.renewal.ticks == n {
			u.tick()
		}
	})
}

// renewEarly schedules a renewal for the time at which a new grant would have 60% of the TTL left.
func (u *unarySession) renewEarly(h *unaryHold) {
	u.c.p.later(max(h.until-u.ttl*6/10-u.c.p.local(), 0)+ms, func() {
		if u.live() && !u.renewal.pending {
			u.renewIfDue()
		}
	})
}

func (u *unarySession) renewIfDue() {
	r, now := &u.renewal, u.c.p.local()
	short := func(h *unaryHold) bool { return h.actsAsHolder && h.until-now < u.ttl*6/10 }
	if !r.pending && now-r.attempted < u.ttl*3/10 && !slices.ContainsFunc(u.holds, short) {
		return
	}
	retry := r.pending
	if retry || u.roams {
		r.gateway++
	}
	r.attempted, r.pending = now, true
	u.scheduleTick()
	if u.lastReleased != "" {
		u.c.p.later(u.w.upTo(10*ms), u.reacquire)
	}
	u.keepAlive(u.c.gws[r.gateway%len(u.c.gws)], retry, func() { r.pending = r.pending && r.attempted != now })
}

// keepAlive sends a KeepAlive, and repeats it by name if the checksum differs. It calls done if that has succeeded.
func (u *unarySession) keepAlive(g *gateway, byName bool, done func()) {
	sent := u.c.p.local()
	u.w.stats.KeepAlives++
	q := &lockv1.KeepAliveRequest{SessionId: u.id, FindOrphans: byName}
	holds := slices.DeleteFunc(slices.Clone(u.holds), func(h *unaryHold) bool { return !h.actsAsHolder })
	var sum shard.HoldSum
	for _, h := range holds {
		h.observeEnd()
		if sum = sum.Plus(shard.SumOfHold(h.req.Name, shard.Token(h.token))); byName {
			q.Holds = append(q.Holds, &lockv1.HoldRef{Name: h.req.Name, Token: h.token})
		}
	}
	u.c.unary(g, q, u.ttl, func(resp any, f *lockv1.Failure) {
		r, _ := resp.(*lockv1.KeepAliveResponse)
		if u.w.tracing() {
			u.w.note(u.c.p, fmt.Sprintf("keepalive of %s sent %v ago: %v %v", u.Name, u.c.p.local()-sent, r, f))
		}
		if reason.Of(f) == reason.SessionEnded {
			for _, h := range u.holds {
				h.lapse()
			}
			u.end()
		}
		if !u.live() || r == nil || f != nil {
			return
		}
		until, matches := sent+Time(r.LeaseForMs)*ms-u.margin(), r.Checksum == sum.Checksum
		u.checkRenewed(r, holds, sent, until)
		reached := (r.Renewed || len(r.Lost) > 0 || r.LostUnnamed > 0) && !r.RootUnavailable
		for i, h := range holds {
			switch {
			case matches || byName && r.Holds[i].State == lockv1.HoldState_HOLD_STATE_HELD:
				h.extend(sent, until)
			case byName && r.Holds[i].State == lockv1.HoldState_HOLD_STATE_LOST:
				h.lose(r.Lost)
			case byName:
				reached = false
			}
		}
		u.cancelOrphans(g, r.Orphans)
		if reached && (matches || byName) {
			done()
		} else if reached {
			u.keepAlive(g, true, done)
		}
	})
}

// extend moves the hold's deadline forward after a renewal that was sent at the given time, unless it has passed (H4).
func (h *unaryHold) extend(sent, until Time) {
	if h.actsAsHolder && h.u.c.p.local() < h.until {
		h.checkExtension(sent, until)
		h.until, h.stale = max(h.until, until), false
	}
}

// lose ends a hold that the session no longer has. reported may give the reason.
func (h *unaryHold) lose(reported []*lockv1.LostHold) {
	i := slices.IndexFunc(reported, func(l *lockv1.LostHold) bool { return l.Token == h.token && l.Name == h.req.Name })
	if i < 0 || reported[i].Reason == lockv1.LostReason_LOST_REASON_EXPIRED {
		h.lapse()
	} else if reported[i].Reason != lockv1.LostReason_LOST_REASON_REVOKED {
		h.u.taken = append(h.u.taken, takenHold{h, h.u.c.p.local()})
	}
	h.release()
}

// cancelOrphans makes one attempt to cancel each hold that belongs to none of the client's acquires.
func (u *unarySession) cancelOrphans(g *gateway, orphans []*lockv1.Orphan) {
	for _, o := range orphans {
		known := func(h *unaryHold) bool {
			return h.req.RequestId == o.RequestId ||
				h.req.RequestId == "" && h.req.Name == o.Name && (h.token == 0 || h.token == o.Token)
		}
		if !slices.ContainsFunc(u.holds, known) && !slices.ContainsFunc(u.releasing, known) {
			q := &lockv1.CancelRequest{SessionId: u.id, Name: o.Name, RequestId: o.RequestId}
			u.c.unary(g, q, 3*second, func(any, *lockv1.Failure) {})
		}
	}
}
