package core

import (
	"slices"
	"time"
)

// An item is the progress of one Lease's renewal.
type item struct {
	missingSince Time     // 0 unless it needs a result
	requests     attempts // the attempts that renew the item, either by tag or by naming its holds
	late         bool
	omitted      bool // since the item's latest result, a gateway's response has omitted the item
}

func (i *item) missing() bool { return i.missingSince != 0 }

// renewer decides when and where the session's leases are renewed (H5, and the section Failover).
type renewer struct {
	s *Session

	roundAt, nextRoundAt Time
	stepAt               Time // 0 if no item is missing
	retryAt              Time // 0 unless a request has found its gateway broken
	hedging              bool // an item was late in the previous step
	failures             int  // since the latest result

	confirmedAt Time // see Session.Renewed
	// checksumBelow is the next seq at the start of the previous round, and nextChecksumBelow is the next seq at the
	// start of the current round.
	checksumBelow, nextChecksumBelow uint64
	hintedAt                         Time // the latest round that a hint has caused
}

// start begins the renewals of a session that was opened by a request sent at the given time.
func (r *renewer) start(sentAt Time) {
	r.confirmedAt = sentAt
	r.scheduleRound()
}

// scheduleRound sets the time of the next round from Config.RenewPhase, so that a mass reconnect does not synchronize
// the clients.
func (r *renewer) scheduleRound() {
	s, interval := r.s, r.s.cfg.renewInterval()
	r.nextRoundAt = s.now + interval - (s.now+time.Duration(s.cfg.RenewPhase%uint64(interval)))%interval
}

// renewBy brings the next round forward, but not so far that a series of short leases causes a series of rounds.
func (r *renewer) renewBy(at Time) {
	r.nextRoundAt = min(r.nextRoundAt, max(at, r.roundAt+r.s.cfg.step()))
}

// maxHintSpacing caps the time between two rounds that loss hints cause. That time is normally one step, but with a
// long TTL a whole step would delay the report of a second loss.
const maxHintSpacing = 1500 * time.Millisecond

// onHint brings the next round forward, because a hold may have been lost.
func (r *renewer) onHint() {
	if r.hintedAt <= r.s.now {
		r.hintedAt = max(r.s.now, r.hintedAt+min(r.s.cfg.step(), maxHintSpacing))
	}
	r.nextRoundAt = min(r.nextRoundAt, r.hintedAt)
}

// next returns the time at which tick must run, or 0.
func (r *renewer) next() Time {
	if r.s.closing {
		return 0
	}
	return earlier(r.nextRoundAt, earlier(r.stepAt, r.retryAt))
}

func (r *renewer) tick() {
	isDue := func(at Time) bool { return at != 0 && at <= r.s.now }
	if !isDue(r.next()) {
		return
	}
	if isDue(r.nextRoundAt) {
		r.beginRound()
	}
	if isDue(r.stepAt) {
		r.nameOmitted()
	}
	r.ask()
	if isDue(r.stepAt) {
		r.stepAt = 0
		r.hedgeLateItems()
	}
	r.scheduleStep()
}

// scheduleStep keeps the steps running for as long as an item is missing.
func (r *renewer) scheduleStep() {
	if len(r.s.leases.missing()) == 0 {
		r.stepAt, r.hedging = 0, false
	} else if r.stepAt == 0 {
		r.stepAt = r.s.now + r.s.cfg.step()
	}
}

func (r *renewer) beginRound() {
	s := r.s
	r.roundAt = s.now
	r.checksumBelow, r.nextChecksumBelow = r.nextChecksumBelow, s.acquires.lastSeq+1
	r.scheduleRound()
	s.leases.beginRound()
	if s.leases.idle() {
		r.confirmedAt = s.now
	}
}

// ask sends the preferred gateway the missing items that are not already in flight at that gateway.
func (r *renewer) ask() {
	r.retryAt = 0
	if g := r.s.failover.preferred; g != nil {
		r.send(g, purposeAsk, notInFlight(r.s.leases.missing(), g))
	}
}

// notInFlight returns the items that have no request in flight at g.
func notInFlight(items []*Lease, g *gateway) []*Lease {
	return slices.DeleteFunc(slices.Clone(items), func(l *Lease) bool { return l.requests.inFlightAt(g) })
}

func (r *renewer) hedgeLateItems() {
	var late []*Lease
	for _, l := range r.s.leases.missing() {
		l.late = l.late || r.isLate(l)
		if l.late {
			late = append(late, l)
		}
	}
	hedges := 1
	if r.hedging {
		hedges = 2
	}
	r.hedging = len(late) > 0
	if !r.hedging {
		return
	}
	allInFlightAt := func(g *gateway) bool { return len(notInFlight(late, g)) == 0 }
	for range hedges {
		if g := r.s.failover.hedge(allInFlightAt); g != nil {
			r.send(g, purposeHedge, notInFlight(late, g))
		}
	}
}

func (r *renewer) isLate(l *Lease) bool {
	s := r.s
	return s.now-l.missingSince >= s.cfg.renewInterval() || slices.ContainsFunc(l.members, func(a *Acquire) bool {
		return a.phase == phaseSuspended || a.phase == phaseHeld && a.deadline()-s.now <= s.cfg.TTL/3
	})
}

// nameOmitted looks for the holds of late tags by name, because they may have migrated away from a shard that can no
// longer report the migration.
func (r *renewer) nameOmitted() {
	s, g := r.s, r.s.failover.preferred
	var holds []*Acquire
	for _, l := range s.leases.missing() {
		if g != nil && l.late && l.omitted && s.now >= l.nextNamingAt {
			l.nextNamingAt, holds = s.now+s.cfg.TTL, append(holds, l.members...)
		}
	}
	holds = slices.DeleteFunc(holds, func(a *Acquire) bool { return a.phase != phaseHeld })
	r.name(g, purposeSearch, holds)
}

// settle records a gateway's result for an item. If the request was sent before the current round began, the item stays
// missing.
func (r *renewer) settle(l *Lease, at *attempt) {
	if l.late {
		r.s.failover.prefer(at.stream.gateway)
	}
	l.late, l.omitted = false, false
	if at.sentAt >= r.roundAt {
		l.missingSince = 0
	} else if l.missing() {
		l.missingSince = r.roundAt
	}
	r.confirmedAt, r.failures = max(r.confirmedAt, at.sentAt), 0
}

// retry asks again after a backoff, unless a step comes first.
func (r *renewer) retry() {
	r.retryAt = earlier(r.retryAt, r.s.now+r.s.cfg.backoff(r.failures))
	r.failures++
}
