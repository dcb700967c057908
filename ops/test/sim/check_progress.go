package sim

import (
	"fmt"
	"slices"
	"strings"

	"github.com/mortise-lock/mortise/ops/test/history"
	"github.com/mortise-lock/mortise/shard"
)

// This file checks P12, as docs/use/guarantees.md states it, and the liveness of calls. It judges every hold that the
// SDK loses or suspends, and every slow call, only by what had failed in the simulated environment. It does not know
// when a client renews or hedges, or whether a shard had a leader, so no behaviour of the product can excuse a loss.
//
// A lost hold is judged by the period of separation, and a call by the period of callTimeout. Each period has one of
// the classes of type failures:
//
//   - With no failure, no hold is lost, and a call completes within its period.
//   - With one failure and at least the default TTL, the same applies.
//   - Beyond one failure, holds may be lost. A call completes within its period once the cluster has healed, even if
//     some nodes are permanently lost.
//
// Three other things must happen within the same time as a call: a grant reaches its waiter, a suspended hold resumes
// or is reported as lost, and a released or cancelled acquire ends in its shard. A rejection by a limit completes an
// acquire, and a client counts as paused while a gateway with reduced limits has told it to back off.
//
// The check omits holds that an admin has ended by a forced release, a revocation, a recovery or a promotion, and TTLs
// that are tooShort. During a failure it also omits the calls and holds of the script, which does not hedge. P12's
// exception for a busy leader never applies, because simulated nodes report no CPU use.
//
// A step of more than maxDelay counts as a pause of its process, and a worker that gets no CPU as a failed node. No
// other slowness is excused: a hold or a call that is lost or late behind a queue of shorter steps is a violation.

const (
	// defaultTTL is the shortest TTL to which P12 applies.
	defaultTTL = 10 * second
	// electionTime bounds the replacement of a leader, without network latency.
	electionTime = 3 * second
)

// separation returns the time after which a failure that has ended no longer counts together with the next one.
func separation(ttl Time) Time { return max(ttl, defaultTTL) * 3 / 2 }

// callTimeout returns the time within which a call must complete.
func callTimeout(ttl Time) Time { return max(ttl, defaultTTL) * 2 }

// Exception is a reason for which a hold may be lost.
type Exception uint8

// The exceptions, in the order in which they are tried.
const (
	EndedByAdmin Exception = iota
	ShortTTL
	BeyondOneFailure
	numExceptions
)

func (e Exception) String() string {
	return [...]string{"ended by an admin", "short TTL", "beyond one failure"}[e]
}

// progressChecker judges every hold of the SDK that is lost by its deadline or by expiry, and every slow call.
type progressChecker struct {
	w *World
	// adminCalls has the time of the latest forced release of each lock and revocation of each session.
	adminCalls map[string]Time
	dead       map[shard.SessionID]*deadSession
	calls      []*watchedCall
	cleanups   []func() (pending bool)
}

// subject is a hold or a call.
type subject struct {
	c       *Client
	session string
	ttl     Time
	name    string // "" for a call that concerns every shard
}

func (s *Session) subject(name string) subject {
	return subject{c: s.c, session: s.Name, ttl: s.core.TTL(), name: name}
}

// watchedCall is a call, or something else for which a client waits, such as the end of a suspension.
type watchedCall struct {
	subject
	what    string
	pending func() bool
}

func (c *watchedCall) String() string {
	return fmt.Sprintf("the %s of %s by session %s (TTL %v)", c.what, c.name, c.session, c.ttl)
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

// tooShort reports whether ordinary jitter or two lost packets can use up a lease.
func (pc *progressChecker) tooShort(ttl Time) bool { return ttl < 3*second+5*pc.w.maxWANRTT() }

// judgeLoss reports a violation unless an exception applies to a hold whose lease has just ended.
func (pc *progressChecker) judgeLoss(s subject) {
	w := pc.w
	if !pc.enabled() {
		return
	}
	from := w.now - separation(s.ttl)
	failed := w.availability.classify(s, from)
	_, revoked := pc.adminCalls[s.session]
	forcedAt, forced := pc.adminCalls[s.name]
	switch {
	case revoked || forced && w.now-forcedAt < 2*s.ttl || w.rolledBack(s.name):
		w.stats.ExcusedLosses[EndedByAdmin]++
	case pc.tooShort(s.ttl) || failed != noFailure && s.ttl < defaultTTL:
		w.stats.ExcusedLosses[ShortTTL]++
	case failed == beyondOneFailure:
		w.stats.ExcusedLosses[BeyondOneFailure]++
	default:
		w.violate("P12", fmt.Sprintf("session %s (TTL %v) lost %s with %v; %s",
			s.session, s.ttl, s.name, failed, pc.explain(s, from)))
	}
}

// checkExpired reports a violation if a session is told of the expiry of a hold that its shard still has. No
// failure excuses that.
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

// countSurvivors is called when a failure begins. It counts the holds with the default TTL that are still in use one
// TTL later, if P12 required that.
func (pc *progressChecker) countSurvivors(kind Fault) {
	w := pc.w
	var holds []*Grant
	for _, c := range w.Clients {
		if c.Session != nil && c.Session.core.TTL() == defaultTTL {
			holds = append(holds, c.Session.list...)
		}
	}
	holds = slices.DeleteFunc(holds, func(g *Grant) bool { return !g.Protected() })
	w.after(defaultTTL, func() {
		from := w.now - separation(defaultTTL)
		for _, g := range holds {
			if g.Protected() && w.availability.classify(g.s.subject(g.Req.Name), from) == oneFailure {
				w.stats.SurvivingHolds++
				if kind == FaultRegionOutage {
					w.cover(pathRegionSurvived)
				}
			}
		}
	})
}

// watchCall reports a violation if a call stays pending throughout a callTimeout with at most one failure.
func (pc *progressChecker) watchCall(s subject, what string, pending func() bool) {
	w, limit := pc.w, callTimeout(s.ttl)
	call := &watchedCall{s, what, func() bool { return !s.c.dead && pending() }}
	if what != "resumption" { // it waits for the next renewal
		pc.expectPrompt(call, 0, false)
	}
	if !pc.enabled() || pc.tooShort(s.ttl) {
		return
	}
	pc.calls = append(pc.calls, call)
	w.stats.WatchedCalls++
	var check func()
	check = func() {
		if !call.pending() {
			return
		}
		failed := w.availability.classify(s, w.now-limit)
		if failed == noFailure || failed == oneFailure && s.ttl >= defaultTTL {
			w.violate("liveness", fmt.Sprintf("%v has not completed within %v with %v; %s",
				call, limit, failed, pc.explain(s, w.now-limit)))
			return
		}
		w.after(second, check)
	}
	w.after(limit, check)
}

// awaitCalls requires the calls that are pending in a healed cluster to complete, however many nodes it has lost.
func (pc *progressChecker) awaitCalls() {
	w, start := pc.w, pc.w.now
	for _, call := range pc.calls {
		limit := callTimeout(call.ttl)
		answered := func() bool { return !call.pending() || w.availability.refusedUntil[call.c.p.id] > start }
		if !w.Until(start+limit-w.now, answered) {
			w.violateIfFirst("liveness", fmt.Sprintf("%v has not completed within %v in the healed cluster; %s",
				call, limit, pc.explain(call.subject, start)))
			return
		}
	}
}

// watchCleanup requires an acquire to end in its shard, now that the session has begun to release or cancel it (P6).
func (s *Session) watchCleanup(name string, seq uint64) {
	remains := true
	pending := func() bool {
		if s.closed || s.openAcquires[seq] == nil {
			return false
		}
		if m := s.w.currentState(s.w.shardOf(name)); m != nil {
			v, ok := m.Lookup(s.id)
			remains = ok && m.HoldsOrWaits(v.Registration, shard.AcquireID{Seq: seq}, name)
		}
		return remains
	}
	pc := s.w.progress
	if pc.enabled() {
		pc.cleanups = append(pc.cleanups, pending)
	}
	pc.watchCall(s.subject(name), "cleanup", pending)
}

// observeCleanups looks at each cleanup until it has completed. Its shard may have no leader when the cleanup is
// judged, and the latest observation then decides.
func (pc *progressChecker) observeCleanups() {
	pc.cleanups = slices.DeleteFunc(pc.cleanups, func(pending func() bool) bool { return !pending() })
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
			l := m.Describe(name)
			for _, h := range l.Holders {
				if h.Session == s.id && !s.received[heldToken{name, uint64(h.Token)}] && !s.allQueued(name, l.Queue) {
					return uint64(h.Token)
				}
			}
		}
		return 0
	}
	w.after(5*second, func() {
		if token := undelivered(); token != 0 {
			w.progress.watchCall(s.subject(name), "grant", func() bool { return undelivered() == token })
		}
		if g.State == Pending && !s.closed {
			g.watchWait()
		}
	})
}

// allQueued reports whether a lock's queue has as many waits of the session as that has queued acquires. A hold that
// the session does not know is then taken for an orphan, which P6 allows to last longer than a call.
func (s *Session) allQueued(name string, queue []shard.WaiterView) bool {
	missing := 0
	for _, g := range s.list {
		if g.Req.Name == name && g.State == Pending && g.Queued {
			missing++
		}
	}
	for _, x := range queue {
		if x.Session == s.id {
			missing--
		}
	}
	return missing == 0
}

// explain describes the failures since the given time.
func (pc *progressChecker) explain(s subject, from Time) string {
	w, id := pc.w, pc.w.shardOf(s.name)
	parts := []string{fmt.Sprintf("shard %d is led by node%d", id, w.Leader(id))}
	last := ""
	for _, e := range w.availability.since(from) {
		if failed := w.availability.describe(e, s.c); failed != last {
			parts, last = append(parts, fmt.Sprintf("failed at %v: [%s]", e.at, failed)), failed
		}
	}
	return strings.Join(parts, ", ")
}
