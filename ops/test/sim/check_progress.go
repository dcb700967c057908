package sim

import (
	"fmt"
	"slices"
	"strings"

	"github.com/mortise-lock/mortise/ops/test/history"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/shard"
)

// This file checks P12 as AVAILABILITY.md states it.

const (
	// electionTime bounds the replacement of a leader, without network latency.
	electionTime = 3 * second
	// minCallTime is the least time without an interruption that a call gets to complete.
	minCallTime = 10 * second
	// usualLateness is the time for which the first round of a call's attempts waits at an unusable endpoint (H12).
	usualLateness = second
	// orphanSearchTime is the time beyond a TTL for which P6 lets an orphan last in a busy session.
	orphanSearchTime = 60 * second
)

// Exception is a reason for which P12 permits the loss of a hold.
type Exception uint8

// The exceptions, in the order in which they are tried.
const (
	EndedByAdmin Exception = iota
	PausedClient
	NoQuorum
	ShortTTL
	RepeatedFailures
	numExceptions
)

func (e Exception) String() string {
	return [...]string{
		"ended by an admin", "paused client", "no reachable quorum", "short TTL", "repeated failures",
	}[e]
}

// progressChecker judges every hold that is lost by its deadline or by expiry, and every call that takes long.
type progressChecker struct {
	w *World
	// adminCalls has the time of the latest forced release of each lock and revocation of each session.
	adminCalls map[string]Time
	dead       map[shard.SessionID]*deadSession
}

// subject is a hold or a call.
type subject struct {
	c       *Client
	session string
	sdk     *Session // nil for other callers
	ttl     Time
	name    string // "" for a call that concerns every shard
	isCall  bool
	// roams is set for a session that does not stay at the endpoint that works, as behind a load balancer.
	roams bool
	// dueAt is the start of the renewal that would have saved a lost hold, or 0.
	dueAt Time
	// needsSpace is set for an acquire, which a leader rejects while its disk is nearly full.
	needsSpace bool
}

// interruptions describes a period as one subject experienced it.
type interruptions struct {
	// outage is the time without a reachable quorum. total adds the recovery times.
	outage, total Time
	paused        bool
	// degraded is set if any process, link or disk concerned did not work at some time.
	degraded bool
	unusable int // the most endpoints that were unusable while another one worked
	shards   []shard.ID
	events   []string
}

// enabled is false in the large scenarios, which allow no loss at all.
func (pc *progressChecker) enabled() bool { return !pc.w.cfg.NoHistory }

func (pc *progressChecker) observe(e *history.Event) {
	if e.Kind == history.Invoke && (e.Op == history.ForceRelease || e.Op == history.Revoke) {
		pc.adminCalls[e.Name+e.Session] = pc.w.now
	}
}

// roundTrip bounds the usual latency of a request, which passes a gateway, a leader and a follower.
func (w *World) roundTrip() Time { return 6*(w.cfg.Latency+w.cfg.Jitter) + w.maxWANRTT() }

// recoveryTime bounds the interruption that a failure causes, if it leaves the given number of endpoints unusable.
func (pc *progressChecker) recoveryTime(s *subject, unusable int) Time {
	return max(electionTime, s.ttl/3) + pc.searchTime(s, unusable)
}

// searchTime is the part of recoveryTime in which the client finds a usable endpoint.
func (pc *progressChecker) searchTime(s *subject, unusable int) Time {
	return pc.repeatTime(s, unusable) + 3*pc.w.roundTrip()
}

// repeatTime is the time until a request is sent to a usable endpoint. The SDK's renewals try a quarter of the others
// at a time.
func (pc *progressChecker) repeatTime(s *subject, unusable int) Time {
	if atOnce := (len(s.c.gws) + 2) / 4; s.sdk != nil && !s.isCall && atOnce > 1 {
		unusable = (unusable + atOnce - 1) / atOnce
	}
	return Time(unusable) * s.ttl / 9
}

// slack is the time that a lease has left when a renewal is due, less the client's margin.
func (pc *progressChecker) slack(ttl Time) Time {
	return ttl * 63 / 100
}

// tooShort reports whether P12 excludes a TTL even while nothing fails.
func (pc *progressChecker) tooShort(ttl Time) bool { return ttl < 3*second+5*pc.w.maxWANRTT() }

// measure returns the interruptions of a subject in a period that has passed.
func (pc *progressChecker) measure(s *subject, from, to Time) (r interruptions) {
	a := pc.w.availability
	a.sample()
	var coveredUntil Time
	cover := func(begin, end Time) {
		r.total += max(min(end, to)-max(begin, coveredUntil, from), 0)
		coveredUntil = max(coveredUntil, end)
	}
	// An earlier failure matters if its recovery time extends into the period.
	log := a.since(from - pc.recoveryTime(s, len(s.c.gws)))
	firstOfRenewal := 0 // the index of the environment at s.dueAt
	for i, e := range log {
		until := pc.w.now
		if i+1 < len(log) {
			until = log[i+1].at
		}
		owner, frozen := e.owner(s.name)
		if e.at < from-s.ttl/3 {
			r.shards = r.shards[:0] // a renewal has since reported any migration
		}
		concerned := []shard.ID{owner}
		var peer shard.ID
		if m := placement.MigrationOf(e.placement, uint32(owner)); s.isCall && frozen && m != nil {
			peer = shard.ID(m.FromShard+m.ToShard) - owner
			concerned = append(concerned, peer)
		}
		if s.name == "" {
			concerned = append(concerned, e.lockShards()...)
		}
		for _, id := range concerned {
			if id != 0 && !slices.Contains(r.shards, id) {
				r.shards = append(r.shards, id)
			}
		}
		unusable := pc.unusableEndpoints(e, s, r.shards)
		recovery := pc.recoveryTime(s, unusable%len(s.c.gws))
		r.unusable = max(r.unusable, unusable%len(s.c.gws))
		stopped := s.c.p.id < len(e.running) && !e.running[s.c.p.id]
		begin := e.at - sampleInterval
		delayedRenewal := func(before *environment) bool { return pc.mayBeRenewing(s, before, r.shards, begin) }
		if e.at <= s.dueAt {
			firstOfRenewal = i
		} else if slices.ContainsFunc(log[firstOfRenewal:i], delayedRenewal) {
			begin = s.dueAt
		}
		switch {
		case unusable == len(s.c.gws) || peer != 0 && !pc.shardsConnected(e, owner, peer) ||
			s.needsSpace && slices.ContainsFunc(r.shards, func(id shard.ID) bool { return a.lacksSpace(e, id) }):
			if i+1 < len(log) {
				recovery = pc.recoveryTime(s, pc.unusableEndpoints(log[i+1], s, r.shards)%len(s.c.gws))
			}
			cover(min(begin, e.at-sampleInterval-maxDelay-pc.w.roundTrip()), until+recovery)
			if until+recovery > from {
				r.outage += max(until-max(e.at, from), 1)
				r.paused = r.paused || stopped
				r.events = append(r.events, fmt.Sprintf("no quorum from %v to %v", e.at, until))
			}
		case i > 0 && pc.failed(log[i-1], e, s.c, r.shards):
			if s.sdk != nil && pc.onlyEndpointsFailed(log[i-1], e, s, r.shards) {
				recovery = pc.searchTime(s, max(unusable, 1))
			}
			cover(begin, e.at+recovery)
			r.events = append(r.events, fmt.Sprintf("failed at %v: %s", e.at, a.describe(e, s.c)))
		}
		r.degraded = r.degraded || until > from && pc.failed(nil, e, s.c, r.shards)
	}
	return r
}

// mayBeRenewing reports whether the renewal that began at s.dueAt may still be in flight at a later time, after it
// met the environment e. An interruption then makes the time that it has taken useless.
func (pc *progressChecker) mayBeRenewing(s *subject, e *environment, shards []shard.ID, at Time) bool {
	if s.dueAt == 0 || at <= s.dueAt {
		return false
	}
	unusable := pc.unusableEndpoints(e, s, shards)
	inFlight := pc.repeatTime(s, unusable%len(s.c.gws)) + maxDelay + pc.w.roundTrip()
	if pc.unusableEndpoints(e, s, e.lockShards()) > unusable {
		inFlight += s.ttl/20 + 4*pc.w.maxWANRTT() // the gateway waits that long for the session's other shards (T5)
	}
	return at-s.dueAt <= inFlight
}

// lockShards returns the IDs of all shards but the meta shard.
func (e *environment) lockShards() (ids []shard.ID) {
	for _, o := range e.placement.GetShards() {
		if o.Id != 0 {
			ids = append(ids, shard.ID(o.Id))
		}
	}
	return ids
}

// unusableEndpoints counts the client's endpoints that it does not reach, or that lack a quorum of one of the shards.
func (pc *progressChecker) unusableEndpoints(e *environment, s *subject, shards []shard.ID) (n int) {
	for _, g := range s.c.gws {
		if !pc.usable(e, s, g, shards) {
			n++
		}
	}
	return n
}

func (pc *progressChecker) usable(e *environment, s *subject, g *gateway, shards []shard.ID) bool {
	a := pc.w.availability
	lacksQuorum := func(id shard.ID) bool { return !a.reachesQuorum(e, g.p, id) }
	return a.reachOf(e, s.c.p)&^e.stalled&g.p.server != 0 && !slices.ContainsFunc(shards, lacksQuorum) &&
		!(s.isCall && lacksQuorum(a.route(e, g, s.name)))
}

// onlyEndpointsFailed reports whether the failures between two environments leave the shards and the endpoints that are
// still usable as they were. They then need neither an election nor a relay.
func (pc *progressChecker) onlyEndpointsFailed(before, e *environment, s *subject, shards []shard.ID) bool {
	usable := *s.c
	usable.gws = slices.DeleteFunc(slices.Clone(s.c.gws), func(g *gateway) bool { return !pc.usable(e, s, g, shards) })
	return !pc.failed(before, e, &usable, shards)
}

// shardsConnected reports whether every node that could lead one of two shards reaches a quorum of the other.
func (pc *progressChecker) shardsConnected(e *environment, x, y shard.ID) bool {
	a := pc.w.availability
	cutOff := func(from, to shard.ID) bool {
		return pc.w.faults.dropStepResults[from] || slices.ContainsFunc(a.servers, func(p *proc) bool {
			return a.replicas(e, from)&p.server != 0 && a.reachesQuorum(e, p, from) && !a.reachesQuorum(e, p, to)
		})
	}
	return !cutOff(x, y) && !cutOff(y, x)
}

// failed reports whether something that worked in the environment before does not work in e: one of the client's
// endpoints, a replica of the shards, or a link between any of these. With a nil environment before, everything worked.
func (pc *progressChecker) failed(before, e *environment, c *Client, shards []shard.ID) bool {
	a := pc.w.availability
	var endpoints, replicas servers
	for _, g := range c.gws {
		endpoints |= g.p.server
	}
	for _, id := range shards {
		replicas |= a.replicas(e, id)
	}
	lost := func(p *proc, peers servers) bool {
		if before != nil {
			peers &= a.reachOf(before, p)
		}
		return peers&^a.reachOf(e, p) != 0
	}
	disks, stalled := replicas, endpoints&e.stalled
	if before != nil {
		disks, stalled = disks&before.voting, stalled&^before.stalled
	}
	return disks&^e.voting|stalled != 0 || lost(c.p, endpoints) || slices.ContainsFunc(a.servers, func(p *proc) bool {
		return p.server&(endpoints|replicas) != 0 && lost(p, replicas)
	})
}

// judgeLoss reports a violation unless an exception applies to a hold whose lease has just ended.
func (pc *progressChecker) judgeLoss(s subject, heldFor Time) {
	w := pc.w
	if !pc.enabled() {
		return
	}
	// A grant that arrives late has only the rest of its lease, and its first renewal may take a ninth of the TTL.
	slack := min(pc.slack(s.ttl), heldFor-s.ttl/9)
	if heldFor < s.ttl*9/10 { // H5 asks for that renewal only when 60% of the TTL is left
		slack = min(slack, s.ttl*6/10)
	}
	s.dueAt = w.now - slack
	r := pc.measure(&s, w.now-s.ttl, w.now)
	if s.roams {
		r.total += Time(r.unusable) * s.ttl / 9
	}
	_, revoked := pc.adminCalls[s.session]
	forcedAt, forced := pc.adminCalls[s.name]
	var why Exception
	switch exhausted := r.total > 0 && r.total >= slack; {
	case revoked || forced && w.now-forcedAt < 2*s.ttl || w.rolledBack(s.name):
		why = EndedByAdmin
	case exhausted && r.paused:
		why = PausedClient
	case exhausted && r.outage > 0:
		why = NoQuorum
	case pc.tooShort(s.ttl) || (r.degraded || r.total > 0) && pc.recoveryTime(&s, 1) >= pc.slack(s.ttl):
		why = ShortTTL
	case exhausted:
		why = RepeatedFailures
	default:
		w.violate("P12", fmt.Sprintf("session %s (TTL %v) lost %s, although it was interrupted for only %v of the "+
			"last lease; %s", s.session, s.ttl, s.name, r.total, pc.explain(&s, &r)))
		return
	}
	w.stats.ExcusedLosses[why]++
}

// checkExpired reports a violation if a session is told of the expiry of a hold that its shard still has. No
// interruption excuses that.
func (pc *progressChecker) checkExpired(s *Session, hold heldToken) {
	w, id := pc.w, pc.w.shardOf(hold.name)
	isHold := func(h shard.HolderView) bool { return h.Session == s.id && uint64(h.Token) == hold.token }
	for _, n := range w.replicaNodes(id) { // the one that has applied the most need not be the leader
		if !n.running() || w.rolledBack(hold.name) {
			continue
		}
		m := n.loopOf(id).w.Machine(id)
		if m == nil || m.Applied() < w.ownership.get(id).applied {
			continue
		}
		if at, _ := m.Locate(hold.name); at == shard.LocationLocal &&
			slices.ContainsFunc(m.Describe(hold.name).Holders, isHold) {
			w.violate("P12", fmt.Sprintf("session %s gave up %s as expired, but still holds it", s.Name, hold.name))
			return
		}
	}
}

// countSurvivor counts a hold that is being released if it has outlasted a failure by a whole lease.
func (pc *progressChecker) countSurvivor(s subject, heldFor Time) {
	if now := pc.w.now; pc.enabled() && heldFor > s.ttl && pc.measure(&s, now-heldFor, now-s.ttl).total > 0 {
		pc.w.stats.SurvivingHolds++
	}
}

// grownLateness returns the time for which a call that has been repeated often waits at its unusable endpoints (H12).
func grownLateness(unusable, endpoints int) Time {
	return Time(unusable) * min(4*second, 12*second/Time(endpoints))
}

// watchCall reports a violation if a call is still pending after a TTL, and at least minCallTime, without an
// interruption. wait is the time for which the call may block.
func (pc *progressChecker) watchCall(s subject, what string, wait Time, pending func() bool) {
	w := pc.w
	if !pc.enabled() {
		return
	}
	s.isCall, s.needsSpace = true, what == "acquire"
	w.stats.WatchedCalls++
	start, limit, inc := w.now, wait+max(s.ttl, minCallTime), s.c.p.inc
	var counted, interrupted bool
	var check func()
	check = func() {
		if s.c.p.inc != inc || !pending() {
			return
		}
		r := pc.measure(&s, w.now-limit, w.now)
		if !counted {
			counted = true
			w.stats.SlowCalls++
		}
		searching := false
		if r.total > 0 {
			interrupted = true
		} else if interrupted { // the interruption has made its repeats less frequent
			r = pc.measure(&s, w.now-limit-grownLateness(r.unusable, len(s.c.gws)), w.now)
		} else {
			searching = w.now-start < limit+Time(r.unusable)*usualLateness
		}
		if r.total > 0 || searching || pc.tooShort(s.ttl) {
			w.after(second, check)
			return
		}
		w.violate("P12", fmt.Sprintf("the %s of %s by session %s (TTL %v) has not completed within %v without an "+
			"interruption; %s", what, s.name, s.session, s.ttl, limit, pc.explain(&s, &r)))
	}
	w.after(limit, check)
}

// heldToken identifies a hold.
type heldToken struct {
	name  string
	token uint64
}

// watchWait polls the lock of a queued acquire. Once the shard has granted it to the session, the grant must arrive.
func (g *Grant) watchWait() {
	s, w, name := g.s, g.s.w, g.Req.Name
	if !w.progress.enabled() {
		return
	}
	// undelivered returns the token of a hold that the session has not received, or 0.
	undelivered := func() uint64 {
		if m := w.currentState(w.shardOf(name)); m != nil && g.State == Pending && !s.closed {
			for _, h := range m.Describe(name).Holders {
				if h.Session == s.id && !s.received[heldToken{name, uint64(h.Token)}] {
					return uint64(h.Token)
				}
			}
		}
		return 0
	}
	w.after(minCallTime/2, func() {
		if token := undelivered(); token != 0 {
			var wait Time
			if s.gaveUpCancel(name) { // the hold may be that acquire's
				wait = orphanSearchTime
			}
			w.progress.watchCall(s.subject(name), "grant", wait, func() bool { return undelivered() == token })
		}
		if g.State == Pending && !s.closed {
			g.watchWait()
		}
	})
}

// explain describes the circumstances of a violation.
func (pc *progressChecker) explain(s *subject, r *interruptions) string {
	w, parts := pc.w, r.events
	for _, id := range r.shards {
		parts = append(parts, fmt.Sprintf("shard %d is led by node%d", id, w.Leader(id)))
	}
	if s.sdk != nil && s.sdk.current() != nil {
		parts = append(parts, "the preferred gateway is "+s.sdk.current().c.b.name)
	}
	for _, g := range s.c.gws {
		if g.generation != w.maps.newest.Generation {
			parts = append(parts, fmt.Sprintf("%s has the old map %d", g.p.name, g.generation))
		}
	}
	log := w.availability.log
	return strings.Join(append(parts, "failed now: "+w.availability.describe(log[len(log)-1], s.c)), ", ")
}

func (s *Session) subject(name string) subject {
	return subject{c: s.c, session: s.Name, sdk: s, ttl: s.core.TTL(), name: name}
}

func (u *curlSession) subject(name string) subject {
	return subject{c: u.c, session: u.Name, ttl: u.ttl, name: name, roams: u.roams}
}
