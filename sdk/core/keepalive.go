package core

import (
	"slices"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

const (
	// maxTags is the gateway's limit for one request.
	maxTags = 16_384
	// maxNamedHolds keeps a request with the longest names below the limit of a frame.
	maxNamedHolds = 1024
)

// purpose is the reason for a KeepAlive.
type purpose uint8

const (
	purposeAsk    purpose = iota // see renewer.ask
	purposeHedge                 // see renewer.hedgeLateItems
	purposeSearch                // see renewer.nameOmitted
)

// A renewal is one KeepAlive. It lists tags or names holds. A KeepAlive with neither would make the gateway search all
// shards.
type renewal struct {
	*renewer
	purpose purpose
	listed  []*Lease
	named   []*Acquire
}

// send starts the renewals of some items at a gateway.
func (r *renewer) send(g *gateway, p purpose, items []*Lease) {
	if affected := &r.s.leases.affected; len(items) > 0 && items[0] == affected {
		r.name(g, p, affected.members)
		items = items[1:]
	}
	for chunk := range slices.Chunk(items, maxTags) {
		at := &attempt{sender: &renewal{renewer: r, purpose: p, listed: slices.Clone(chunk)}}
		r.s.streams.send(g, at)
		for _, l := range chunk {
			l.requests.add(at)
		}
	}
}

// name starts the renewals of some holds by name.
func (r *renewer) name(g *gateway, p purpose, holds []*Acquire) {
	for chunk := range slices.Chunk(holds, maxNamedHolds) {
		at := &attempt{sender: &renewal{renewer: r, purpose: p, named: slices.Clone(chunk)}}
		r.s.streams.send(g, at)
		for _, a := range chunk {
			a.lease.requests.add(at)
		}
	}
}

// wantsReply removes the items and holds that got a result or ended while the stream was connecting, and reports
// whether any remain.
func (k *renewal) wantsReply() bool {
	k.listed = slices.DeleteFunc(k.listed, func(l *Lease) bool {
		return k.purpose == purposeAsk && !l.missing() || k.purpose == purposeHedge && !l.late
	})
	k.named = slices.DeleteFunc(k.named, func(a *Acquire) bool { return a.phase != phaseHeld }) // K9
	return !k.s.closing && len(k.listed)+len(k.named) > 0
}

func (k *renewal) encode() *lockv1.Call {
	if !k.wantsReply() {
		return nil
	}
	request := &lockv1.KeepAliveRequest{
		SessionId: k.s.token, Tags: make(map[string]uint64, len(k.listed)), ChecksumBelow: k.checksumBelow,
	}
	for _, l := range k.listed {
		request.Tags[l.tag] = l.sumBelow(k.checksumBelow)
	}
	for _, a := range k.named {
		request.Holds = append(request.Holds, &lockv1.HoldRef{Name: a.req.Name, Token: a.token})
	}
	return &lockv1.Call{Request: &lockv1.Call_KeepAlive{KeepAlive: request}}
}

func (k *renewal) onFailure(at *attempt, f failure) {
	for _, a := range k.named {
		if a.phase == phaseHeld {
			a.lease.nextNamingAt = 0 // a naming that fails does not count, so the next step repeats it
		}
	}
	if !f.broken { // otherwise the stream has reported its end
		if f.pushback() {
			return
		}
		k.s.failover.onBroken(at.stream.gateway)
	}
	if k.purpose == purposeAsk || k.purpose == purposeSearch {
		k.retry()
	}
}

func (k *renewal) onReply(at *attempt, reply *lockv1.Reply) {
	s, r := k.s, reply.GetKeepAlive()
	if r == nil || s.closing {
		return
	}
	if r.SessionId != "" {
		s.token = r.SessionId
	}
	end := s.cfg.leaseEnd(at.sentAt, r.LeaseForMs)
	k.applyTags(r, at, end)
	k.applyHolds(r.Holds, at, end)
	if !s.closed {
		k.cancelOrphans(r.Orphans)
		k.scheduleStep()
	}
}

// applyTags applies the results for tags, and names the holds that a change affects.
func (k *renewal) applyTags(r *lockv1.KeepAliveResponse, at *attempt, end Time) {
	leases, sentAt := &k.s.leases, at.sentAt
	for _, l := range k.listed {
		l.omitted = l.missing() // until it is settled below
	}
	for _, tag := range r.RenewedTags {
		if l := leases.byTag[tag]; l != nil {
			k.settle(l, at)
			l.extend(end)
			l.resume(sentAt, end)
		}
	}
	if len(leases.affected.members) == 0 {
		leases.affected.item = item{missingSince: k.s.now}
	}
	var affected []*Acquire
	for _, change := range r.ChangedTags {
		if l := leases.byTag[change.GetTag()]; l != nil {
			k.settle(l, at)
			affected = append(affected, k.followChange(l, change, sentAt, end)...)
		}
	}
	k.name(k.s.failover.preferred, purposeAsk, affected)
}

// followChange empties a Lease, and returns the holds that must be named (H6).
func (k *renewal) followChange(l *Lease, change *lockv1.ChangedTag, sentAt, end Time) (holds []*Acquire) {
	leases := &k.s.leases
	affected := map[uint64]bool{}
	for _, seq := range change.Affected {
		affected[seq] = true
	}
	var next *Lease
	if change.NextTag != "" {
		next = leases.received(change.NextTag)
		next.missingSince = earlier(next.missingSince, l.missingSince)
		next.extend(end)
	}
	l.missingSince, l.received = 0, false
	for _, a := range slices.Clone(l.members) {
		switch {
		case next != nil && !affected[a.seq]:
			a.move(next, 0)
		case a.phase == phaseHeld:
			a.move(&leases.affected, 0)
			holds = append(holds, a)
		case a.phase == phaseSuspended: // K9
			a.loseLocally(LostUnconfirmed)
		default:
			a.recheck()
		}
	}
	if next != nil {
		next.resume(sentAt, end)
	}
	return holds
}

// applyHolds applies the states of the named holds.
func (k *renewal) applyHolds(states []*lockv1.HoldStatus, at *attempt, end Time) {
	s := k.s
	for i, h := range states[:min(len(states), len(k.named))] {
		a := k.named[i]
		state := h.GetState()
		if state != lockv1.HoldState_HOLD_STATE_HELD && state != lockv1.HoldState_HOLD_STATE_LOST {
			continue
		}
		if l := a.lease; l == &s.leases.affected {
			k.settle(l, at)
			l.missingSince = s.now // for its other members
		}
		switch {
		case a.phase != phaseHeld || at.sentAt < a.suspendedAt: // it has ended, or has been suspended since (K9)
		case state == lockv1.HoldState_HOLD_STATE_HELD:
			a.move(s.leases.received(h.Tag), end)
			k.renewBy(end - s.cfg.renewalReserve())
		case h.Reason == lockv1.LostReason_LOST_REASON_REVOKED:
			s.endRevoked(h.Actor, h.Comment)
		default:
			a.loseAtServer(Loss{lostReason(h.Reason), h.Actor, h.Comment})
		}
	}
}

// cancelOrphans cancels the reported acquires that the session does not know (H9).
func (k *renewal) cancelOrphans(orphans []*lockv1.Orphan) {
	if len(orphans) == 0 {
		return
	}
	s, known := k.s, k.s.leases.bySeq()
	for _, o := range orphans {
		if seq := o.GetSeq(); seq != 0 && known[seq] == nil {
			s.cancelOrphan(o.Name, seq)
		}
	}
}

func lostReason(r lockv1.LostReason) LostReason {
	switch r {
	case lockv1.LostReason_LOST_REASON_FORCED:
		return LostForced
	case lockv1.LostReason_LOST_REASON_RELEASED_BY_TOKEN:
		return LostReleasedByToken
	case lockv1.LostReason_LOST_REASON_CLOSED:
		return LostClosed
	}
	return LostExpired
}
