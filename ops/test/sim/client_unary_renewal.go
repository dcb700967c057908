package sim

import (
	"fmt"
	"maps"
	"slices"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// This file follows H5, H6 and H9 of docs/reference/client-protocol.md, like the SDKs that use HTTP.

// unaryRenewal is the state of a unary session's renewals. Times are on the client's clock.
type unaryRenewal struct {
	// gateway is like unarySession.gw, which other calls advance. They must not make the renewals skip an endpoint.
	gateway int
	started Time // of the latest regular renewal
	// pending has the tags of that renewal whose holds are not all confirmed yet.
	pending map[string]bool
	// received has the tags that have arrived since.
	received map[string]bool
	// watermark is the first incomplete seq at that renewal, and checksumBelow that at the one before.
	watermark, checksumBelow uint64
	searches                 bool // that renewal sends only the session ID, as with curl
	ticks                    int  // the number of the only scheduled tick that is valid
}

// setTag records the tag from a response.
func (h *unaryHold) setTag(tag string) {
	h.tag = tag
	h.u.renewal.received[tag] = true
}

// tick starts an attempt to renew the session if one is due. It runs a third of the interval after the last attempt.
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
	u.c.p.later(u.interval/3, func() {
		if u.renewal.ticks == n {
			u.tick()
		}
	})
}

// renewEarly schedules a renewal for the time at which a new grant would have 60% of the TTL left.
func (u *unarySession) renewEarly(h *unaryHold) {
	u.c.p.later(max(h.until-u.ttl*6/10-u.c.p.local(), 0)+ms, func() {
		if u.live() && len(u.renewal.pending) == 0 {
			u.renewIfDue()
		}
	})
}

func (u *unarySession) renewIfDue() {
	r, now := &u.renewal, u.c.p.local()
	retry := len(r.pending) > 0
	short := func(h *unaryHold) bool { return h.actsAsHolder && h.until-now < u.ttl*6/10 && !r.pending[h.tag] }
	if now-r.started >= u.interval*9/10 || slices.ContainsFunc(u.holds, short) {
		u.startRenewal()
	}
	if len(r.pending) == 0 {
		return
	}
	if retry || u.roams {
		r.gateway++
	}
	u.scheduleTick()
	g := u.c.gws[r.gateway%len(u.c.gws)]
	if r.searches {
		u.renewBySearch(g)
	} else {
		u.renewTags(g)
	}
}

// startRenewal makes the tags of the holds and waits pending, and those received since the previous renewal.
func (u *unarySession) startRenewal() {
	r := &u.renewal
	r.started, r.pending, r.received = u.c.p.local(), r.received, map[string]bool{}
	for _, h := range u.holds {
		if h.tag != "" {
			r.pending[h.tag] = true
		}
	}
	r.checksumBelow, r.watermark = r.watermark, u.firstIncompleteSeq()
	// Only a search reveals an orphan that has no seq.
	if r.searches = !u.numbered && (!r.searches || u.w.rng.IntN(2) == 0); r.searches {
		r.pending[""] = true
	}
}

// keepAlive sends a KeepAlive. If that succeeds, it calls done with the response, the time of sending and the deadline
// of the renewed holds.
func (u *unarySession) keepAlive(
	g *gateway, q *lockv1.KeepAliveRequest, done func(r *lockv1.KeepAliveResponse, sent, until Time),
) {
	sent := u.c.p.local()
	u.w.stats.KeepAlives++
	u.w.stats.NamedHolds += uint64(len(q.Holds))
	for _, h := range u.holds {
		if h.actsAsHolder {
			h.observeEnd()
		}
	}
	q.SessionId = u.id
	u.c.unary(g, q, u.ttl, func(resp any, f *lockv1.Failure) {
		r, _ := resp.(*lockv1.KeepAliveResponse)
		if u.w.tracing() {
			u.w.note(u.c.p, fmt.Sprintf("keepalive of %s sent %v ago: %v %v", u.Name, u.c.p.local()-sent, r, f))
		}
		if u.live() && r != nil && f == nil {
			done(r, sent, leaseDeadline(sent, r.LeaseForMs))
		}
	})
}

// confirm records that a tag needs no retry, unless a later renewal has begun since the given one.
func (r *unaryRenewal) confirm(tag string, started Time) {
	if r.started == started {
		delete(r.pending, tag)
	}
}

func (u *unarySession) renewTags(g *gateway) {
	started := u.renewal.started
	q := &lockv1.KeepAliveRequest{Tags: map[string]uint64{}, ChecksumBelow: u.renewal.checksumBelow}
	for tag := range u.renewal.pending {
		q.Tags[tag] = 0
	}
	for _, h := range u.holds {
		if u.renewal.pending[h.tag] && h.req.Seq < q.ChecksumBelow {
			q.Tags[h.tag] += h.req.Seq
		}
	}
	u.keepAlive(g, q, func(r *lockv1.KeepAliveResponse, sent, until Time) {
		changed := map[string]*lockv1.ChangedTag{}
		for _, c := range r.ChangedTags {
			changed[c.Tag] = c
		}
		renewed := map[string]bool{}
		for _, tag := range r.RenewedTags {
			renewed[tag] = true
			u.renewal.confirm(tag, started)
		}
		var affected []*unaryHold
		for _, h := range u.holds {
			switch c := changed[h.tag]; {
			case renewed[h.tag]:
				h.extend(sent, until)
			case c == nil:
			case c.NextTag != "" && !slices.Contains(c.Affected, h.req.Seq):
				h.tag = c.NextTag
				h.extend(sent, until)
			case h.actsAsHolder:
				affected = append(affected, h)
			}
		}
		u.nameHolds(g, affected, func() {
			for tag := range changed {
				u.renewal.confirm(tag, started)
			}
		})
		u.cancelOrphans(g, r.Orphans)
	})
}

// nameHolds renews holds by name, and calls done once all of them are held or lost.
func (u *unarySession) nameHolds(g *gateway, holds []*unaryHold, done func()) {
	if len(holds) == 0 {
		done()
		return
	}
	q := new(lockv1.KeepAliveRequest)
	for _, h := range holds {
		q.Holds = append(q.Holds, &lockv1.HoldRef{Name: h.req.Name, Token: h.token})
	}
	u.keepAlive(g, q, func(r *lockv1.KeepAliveResponse, sent, until Time) {
		complete := true
		for i, h := range holds {
			switch status := r.Holds[i]; status.State {
			case lockv1.HoldState_HOLD_STATE_HELD:
				h.tag = status.Tag
				h.extend(sent, until)
			case lockv1.HoldState_HOLD_STATE_LOST:
				h.lose(status.Reason)
			default:
				complete = false
			}
		}
		if complete {
			done()
		}
	})
}

// renewBySearch sends only the session ID. It names the holds that the response lacks, and releases those that the
// client does not know.
func (u *unarySession) renewBySearch(g *gateway) {
	started := u.renewal.started
	u.keepAlive(g, new(lockv1.KeepAliveRequest), func(r *lockv1.KeepAliveResponse, sent, until Time) {
		var missing []*unaryHold
		for _, h := range u.holds {
			i := slices.IndexFunc(r.Holds, func(s *lockv1.HoldStatus) bool {
				return s.Name == h.req.Name && s.Token == h.token
			})
			if i >= 0 {
				h.tag = r.Holds[i].Tag
				h.extend(sent, until)
			} else if h.actsAsHolder {
				missing = append(missing, h)
			}
		}
		u.nameHolds(g, missing, func() {
			if u.renewal.started == started {
				clear(u.renewal.pending)
			}
		})
		for _, s := range r.Holds {
			same := func(h *unaryHold) bool { return h.req.Name == s.Name && (h.token == 0 || h.token == s.Token) }
			if !u.knows(same) {
				q := &lockv1.ReleaseRequest{SessionId: u.id, Name: s.Name, Token: s.Token}
				u.c.unary(g, q, 3*second, func(any, *lockv1.Failure) {})
			}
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

// lose ends a hold that the session no longer has. The loss is judged unless another party has ended the hold.
func (h *unaryHold) lose(why lockv1.LostReason) {
	byOther := why == lockv1.LostReason_LOST_REASON_FORCED || why == lockv1.LostReason_LOST_REASON_REVOKED ||
		h.u.w.releasedByToken[heldToken{h.req.Name, h.token}]
	if !byOther {
		h.lapse()
	}
	h.release()
}

// knows reports whether any unfinished acquire matches.
func (u *unarySession) knows(match func(*unaryHold) bool) bool {
	return slices.ContainsFunc(u.holds, match) || slices.ContainsFunc(u.ending, match)
}

// cancelOrphans makes one attempt to cancel each acquire that the client does not know.
func (u *unarySession) cancelOrphans(g *gateway, orphans []*lockv1.Orphan) {
	for _, o := range orphans {
		if !u.knows(func(h *unaryHold) bool { return h.req.Seq == o.Seq }) {
			u.w.cover(pathOrphanCancelled)
			q := &lockv1.CancelRequest{
				SessionId: u.id, Name: o.Name, Seq: o.Seq, FirstIncompleteSeq: u.firstIncompleteSeq(),
			}
			u.c.unary(g, q, 3*second, func(any, *lockv1.Failure) {})
		}
	}
}

// closeRequest follows H10. A session without seqs sends only its ID.
func (u *unarySession) closeRequest() *lockv1.CloseSessionRequest {
	q := &lockv1.CloseSessionRequest{SessionId: u.id}
	if !u.numbered {
		return q
	}
	tags := maps.Clone(u.renewal.received)
	for _, h := range slices.Concat(u.holds, u.ending) {
		if h.tag != "" {
			tags[h.tag] = true
		} else {
			q.Names = append(q.Names, h.req.Name)
		}
	}
	q.Tags = slices.Sorted(maps.Keys(tags))
	return q
}
