package sim

import (
	"fmt"
	"slices"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/shard"
)

// This file checks P4, also while faults are active.

const (
	// expiryDelay bounds the time from a lease's deadline until its expiry has been applied, without network latency.
	expiryDelay = 2 * second
	// maxTransit bounds the time in which a dead client's last request reaches a node: the timeouts of two blocked
	// streams, and the gateway's retries.
	maxTransit = 50 * second
)

// deadSession is a session whose client has died.
type deadSession struct {
	name string
	id   shard.SessionID
	ttl  Time
	// names has the locks that it held or requested when it died.
	names []string
	// diedAt is the time of death, and heardAt that of the latest request that has reached a node within maxTransit.
	diedAt, heardAt Time
}

// tenure is a shard's leader and term, which a poll first saw at the time since. leader is nil if there is none.
type tenure struct {
	leader *node
	term   uint64
	since  Time
}

// watchExpiry requires the holds of a session to end, now that its client has died.
func (pc *progressChecker) watchExpiry(s *Session) {
	if !pc.enabled() {
		return
	}
	d := &deadSession{name: s.Name, id: s.id, ttl: s.core.TTL(), diedAt: pc.w.now, heardAt: pc.w.now}
	pc.dead[s.id] = d
	for _, g := range s.list {
		d.names = append(d.names, g.Req.Name)
	}
	for _, g := range s.list {
		if g.State == Held {
			pc.checkExpiry(d, heldToken{g.Req.Name, g.Token}, tenure{}, 0)
		}
	}
}

// observeRequests records the requests of dead sessions that reach a node.
func (pc *progressChecker) observeRequests(f *nodev1.ExchangeRequest) {
	if len(pc.dead) == 0 {
		return
	}
	heard := func(id []byte) {
		if len(id) == len(shard.SessionID{}) {
			if d := pc.dead[shard.SessionID(id)]; d != nil && pc.w.now < d.diedAt+maxTransit {
				d.heardAt = pc.w.now
			}
		}
	}
	for _, r := range f.Renew.GetRenewals() {
		heard(r.SessionId)
	}
	for _, r := range f.Requests {
		heard(r.GetHoldCheck().GetSessionId())
		heard(r.GetAcquire().GetHeader().GetSessionId())
	}
}

// checkExpiry polls a dead session's hold. It must end one TTL after the session's last request if its shard keeps a
// leader with a working quorum. If only the quorum works throughout, a new leader may grant another TTL, and so may
// the successor of each further leader that fails. A leader that does not work, but keeps its role, is no excuse for
// more.
//
// t is the tenure at the previous poll, and failedSince the start of the latest one whose leader failed.
func (pc *progressChecker) checkExpiry(d *deadSession, hold heldToken, t tenure, failedSince Time) {
	w, id := pc.w, pc.w.shardOf(hold.name)
	if w.rolledBack(hold.name) {
		return
	}
	if w.hasEnded(hold) {
		pc.countExpiry(d, hold.name)
		return
	}
	if leader := w.leader(id); leader == nil || leader != t.leader || w.term(id) != t.term {
		if t.leader != nil && !pc.keptQuorum(hold.name, t.leader.p.server, t.since) {
			failedSince = t.since
		}
		t = tenure{leader, w.term(id), w.now}
	}
	lease := d.ttl*103/100 + expiryDelay + 3*w.roundTrip()
	overdue := func(since, limit Time, required servers) bool {
		from := w.now - limit
		return from > max(since, d.heardAt) && w.currentState(id) != nil &&
			pc.keptQuorum(hold.name, required, from) && !pc.importedLease(d, id, from)
	}
	if t.leader != nil && overdue(t.since, lease, t.leader.p.server) ||
		overdue(failedSince, 2*lease+2*electionTime, 0) {
		w.violate("P4", fmt.Sprintf("shard %d still has the hold of %s (token %d) by %s (TTL %v), "+
			"whose client died at %v and was last heard at %v",
			id, hold.name, hold.token, d.name, d.ttl, d.diedAt, d.heardAt))
		return
	}
	w.after(second/2, func() { pc.checkExpiry(d, hold, t, failedSince) })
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
