package sim

import (
	"fmt"
	"slices"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/shard"
)

// This file checks P4, also while faults are active. A hold may not outlast its client's death by the bound of P4,
// whatever the number of failovers, or by a TTL and expiryDelay under one working leader. A renewal that is still in
// transit, a migration and a recovery restart the count.

const (
	// expiryDelay bounds the time from a lease's deadline until its expiry has been applied, without network latency.
	expiryDelay = 2 * second
	// failoverCost is the time that P4 allows for each failover.
	failoverCost = 5 * second
	// forwardTime bounds the time for which a gateway works on a renewal.
	forwardTime = 5 * second
	// maxTransit bounds the time in which a dead client's last request reaches a node despite failures: the timeouts of
	// two blocked streams, and the gateway's retries.
	maxTransit = 50 * second
)

// deadSession is a session whose client has died.
type deadSession struct {
	c    *Client
	name string
	id   shard.SessionID
	ttl  Time
	// names has the locks that it held or requested when it died.
	names []string
	// diedAt is the time of death, and heardAt that of the latest renewal that was still in transit then.
	diedAt, heardAt Time
}

// tenure is a shard's leader and term, which a poll first saw at the time since. leader is nil if there is none.
type tenure struct {
	leader *node
	term   uint64
	since  Time
}

// deadHold is a hold of a dead session, as of the latest poll.
type deadHold struct {
	heldToken
	polledAt  Time
	shard     shard.ID
	rollbacks int
	tenure    tenure
	// failedSince is the start of the latest tenure whose leader failed.
	failedSince Time
	// led is the time for which the shard has had a working leader since the death, less the cost of its failovers.
	// ledInTerm is the part of it in the given term.
	led, ledInTerm Time
	term           uint64
}

// watchExpiry requires the holds of a session to end, now that its client has died.
func (pc *progressChecker) watchExpiry(s *Session) {
	if !pc.enabled() {
		return
	}
	d := &deadSession{c: s.c, name: s.Name, id: s.id, ttl: s.core.TTL(), diedAt: pc.w.now, heardAt: pc.w.now}
	pc.dead[s.id] = d
	for _, g := range s.list {
		d.names = append(d.names, g.Req.Name)
	}
	for _, g := range s.list {
		if g.State == Held {
			pc.checkExpiry(d, &deadHold{heldToken: heldToken{g.Req.Name, g.Token}, polledAt: pc.w.now})
		}
	}
}

// observeRequests records the renewals of dead sessions that reach a node.
func (pc *progressChecker) observeRequests(f *nodev1.ExchangeRequest) {
	if len(pc.dead) == 0 {
		return
	}
	heard := func(id []byte) {
		if len(id) == len(shard.SessionID{}) {
			if d := pc.dead[shard.SessionID(id)]; d != nil && pc.inTransit(d) {
				d.heardAt = pc.w.now
			}
		}
	}
	for _, r := range f.Renew.GetRenewals() {
		heard(r.SessionId)
	}
	for _, r := range f.Requests {
		heard(r.GetHoldCheck().GetSessionId())
	}
}

// inTransit reports whether a request that the client sent before its death can still be on its way to a node.
func (pc *progressChecker) inTransit(d *deadSession) bool {
	w, a := pc.w, pc.w.availability
	if w.now >= d.diedAt+maxTransit {
		return false
	}
	if w.now < max(d.diedAt, d.c.p.deliveredAt)+forwardTime+w.roundTrip() {
		return true
	}
	var gateways servers
	for _, g := range d.c.gws {
		gateways |= g.p.server
	}
	a.sample()
	return slices.ContainsFunc(a.since(d.diedAt-forwardTime), func(e *environment) bool {
		var replicas servers
		for _, id := range e.allShards() {
			replicas |= a.replicas(e, id)
		}
		return e.stalled&gateways != 0 || !a.connected(e, gateways, replicas)
	})
}

// checkExpiry polls a dead session's hold, which must end by the earliest of these times:
//
//   - Leaders have worked for two TTLs since the death, plus failoverCost for each change of the leader.
//   - One leader has worked for one TTL.
//   - A quorum has worked for two TTLs and two elections since the start of the last leader that failed. A leader that
//     does not work, but keeps its role, is thus no excuse.
func (pc *progressChecker) checkExpiry(d *deadSession, h *deadHold) {
	w, id := pc.w, pc.w.shardOf(h.name)
	if w.rolledBack(h.name) {
		return
	}
	if w.hasEnded(h.heldToken) {
		pc.countExpiry(d, h.name)
		return
	}
	t := &h.tenure
	if leader := w.leader(id); leader == nil || leader != t.leader || w.term(id) != t.term {
		if t.leader != nil && !pc.keptQuorum(h.name, t.leader.p.server, t.since) {
			h.failedSince = t.since
		}
		*t = tenure{leader, w.term(id), w.now}
	}
	pc.countLedTime(d, h, id)
	delay := expiryDelay + 3*w.roundTrip()
	lease := d.ttl*103/100 + delay
	worked := func(since, limit Time, required servers) bool {
		from := w.now - limit
		return from > max(since, d.heardAt) && w.currentState(id) != nil &&
			pc.keptQuorum(h.name, required, from) && !pc.importedLease(d, id, from)
	}
	leaderWorked := func(limit Time) bool { return t.leader != nil && worked(t.since, limit, t.leader.p.server) }
	if h.led > 2*lease && leaderWorked(delay) || leaderWorked(lease) ||
		worked(h.failedSince, 2*lease+2*electionTime, 0) {
		w.violate("P4", fmt.Sprintf("shard %d still has the hold of %s (token %d) by %s (TTL %v), "+
			"whose client died at %v and was last heard at %v",
			id, h.name, h.token, d.name, d.ttl, d.diedAt, d.heardAt))
		return
	}
	w.after(second/2, func() { pc.checkExpiry(d, h) })
}

// countLedTime accounts for the time since the previous poll. Only a renewal in transit, a migration and a recovery
// restart the count.
func (pc *progressChecker) countLedTime(d *deadSession, h *deadHold, id shard.ID) {
	w, t := pc.w, h.tenure
	w.availability.sample()
	switch {
	case d.heardAt >= h.polledAt, id != h.shard, pc.importedLease(d, id, h.polledAt), len(w.rollbacks) != h.rollbacks:
		h.led, h.ledInTerm = 0, 0
	case t.leader == nil:
	case t.term != h.term:
		h.led -= min(h.ledInTerm, failoverCost+w.roundTrip())
		h.term, h.ledInTerm = t.term, 0
	case pc.keptQuorum(h.name, t.leader.p.server, h.polledAt):
		h.led += w.now - h.polledAt
		h.ledInTerm += w.now - h.polledAt
	}
	h.polledAt, h.shard, h.rollbacks = w.now, id, len(w.rollbacks)
}

// importedLease reports whether a lock of the session has migrated to a shard since the given time. All its holds there
// then share the lease from the source, which a new leader may have extended (W15).
func (pc *progressChecker) importedLease(d *deadSession, id shard.ID, from Time) bool {
	for _, name := range d.names {
		wasElsewhere := false
		for _, e := range pc.w.availability.since(from) {
			owner, frozen := e.owner(name)
			if owner == id && wasElsewhere {
				return true
			}
			wasElsewhere = owner != id || frozen
		}
	}
	return false
}

// countExpiry counts a hold that has ended, unless a failure would have excused its lasting longer.
func (pc *progressChecker) countExpiry(d *deadSession, name string) {
	w, a := pc.w, pc.w.availability
	if !pc.keptQuorum(name, 0, d.heardAt) {
		return
	}
	w.stats.JudgedExpiries++
	e := a.log[len(a.log)-1]
	if replicas := a.replicas(e, w.shardOf(name)); replicas&^e.voting != 0 || !a.connected(e, replicas, replicas) {
		w.stats.DegradedExpiries++
	}
}

// keptQuorum reports whether a name has stayed in one shard since the given time, of which one majority has worked
// throughout. That majority must include the required servers.
func (pc *progressChecker) keptQuorum(name string, required servers, from Time) bool {
	a, id := pc.w.availability, pc.w.shardOf(name)
	a.sample()
	log := a.since(from)
	always := *log[len(log)-1]
	always.reach = slices.Clone(always.reach)
	for _, e := range log {
		if owner, frozen := e.owner(name); owner != id || frozen || a.replicas(e, id) != a.replicas(&always, id) ||
			slices.Contains(e.unrecovered, id) {
			return false
		}
		always.voting &= e.voting
		for _, p := range a.servers {
			if p.id < len(always.reach) {
				always.reach[p.id] &= a.reachOf(e, p)
			}
		}
	}
	// The replicas are the same throughout, but those that a move has added did not vote at first.
	atFirst := always
	atFirst.placement = log[0].placement
	return slices.ContainsFunc(a.servers, func(p *proc) bool {
		return required&^p.server == 0 && always.voting&p.server != 0 &&
			a.reachesQuorum(&always, p, id) && a.reachesQuorum(&atFirst, p, id)
	})
}
