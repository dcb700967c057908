package checker

import (
	"fmt"
	"time"

	"github.com/mortise-lock/mortise/ops/test/history"
)

// checkOrphans examines the holders in Describe results for holds that should have been freed: those of dead
// sessions, those that the client abandoned, and those whose grant the client received late or never.
func (x *index) checkOrphans(l *lock) {
	var candidates map[string][]*acquire // acquires by session; the key "" lists those of all sessions
	first := map[uint64]int{}            // by fencing token: the first Describe call that showed it
	reported := map[uint64]bool{}
	for _, d := range l.describes {
		for _, h := range x.ev[d.ret].Holders {
			if reported[h.Token] {
				continue
			}
			a := l.granted[h.Token]
			session := h.Session
			if a != nil {
				session = a.session
			}
			if x.checkDeadSession(l, d, h, session) {
				reported[h.Token] = true
				continue
			}
			if a != nil && a.ret < d.invoke {
				reported[h.Token] = x.checkAbandoned(l, d, a)
				continue
			}
			seen, again := first[h.Token]
			if !again {
				seen = d.ret
				first[h.Token] = seen
			}
			if a != nil {
				reported[h.Token] = x.checkUndelivered(l, d, h, a, seen)
				continue
			}
			if !again {
				x.opts.Stats.Orphans++
			}
			if candidates == nil {
				candidates = map[string][]*acquire{}
				for _, a := range l.acquires {
					candidates[""] = append(candidates[""], a)
					if a.session != "" {
						candidates[a.session] = append(candidates[a.session], a)
					}
				}
			}
			reported[h.Token] = x.checkOrphan(l, d, h, candidates[session], seen)
		}
	}
}

// failoverCost is the time that P4 allows for each failover.
const failoverCost = history.Time(5 * time.Second)

// checkDeadSession reports a hold that outlives its session by more than the TTL plus FreeWithin without a fault, or by
// more than three TTLs across faults. P4 allows two of them, and the third is for a migration or a delayed renewal,
// which a history does not show. It returns true on a violation.
func (x *index) checkDeadSession(l *lock, d describe, h history.Holder, name string) bool {
	s := x.sessions[name]
	if s == nil || name == "" || s.ended == none || x.opts.FreeWithin <= 0 {
		return false
	}
	since, ok := x.healthySince(d.invoke)
	endedAt := x.ev[s.ended].At
	for _, i := range s.regrants {
		if e := &x.ev[i]; e.Name == l.name && e.Token == h.Token {
			endedAt = e.At
		}
	}
	lease := min(s.ttl, max(3*s.ttl-x.servedBetween(endedAt, d.invoke), 0))
	from := max(since, endedAt)
	if !ok || x.ev[d.invoke].At <= from+lease+x.opts.FreeWithin {
		return false
	}
	x.report("P4", "death", d.ret, []int{s.ended, d.invoke, d.ret}, "lock %q: hold outlives its session: session %s "+
		"of client %d ended at %s (%v) with TTL %v, no fault since %v, but a describe from %s to %s shows its token "+
		"%d; want it freed by %v",
		l.name, name, s.client, x.at(s.ended), x.ev[s.ended].Kind, when(s.ttl), when(since), x.at(d.invoke),
		x.at(d.ret), h.Token, when(from+lease+x.opts.FreeWithin))
	return true
}

// servedBetween returns the time after from in the fault-free periods that ended before event i. Each counts without
// FreeWithin at its start and failoverCost at its end.
func (x *index) servedBetween(from history.Time, i int) (total history.Time) {
	for k := 1; k < len(x.phases) && x.phases[k].from <= i; k++ {
		if start := x.phases[k-1].healedAt; start >= 0 {
			total += max(x.ev[x.phases[k].from].At-max(start, from)-x.opts.FreeWithin-failoverCost, 0)
		}
	}
	return total
}

// checkAbandoned reports a hold that persists too long after its client stopped acting as holder. It returns
// true on a violation.
func (x *index) checkAbandoned(l *lock, d describe, a *acquire) bool {
	since, ok := x.healthySince(d.invoke)
	if !ok || x.opts.FreeWithin <= 0 {
		return false
	}
	end := a.ret // applies if the client never acted as holder, because the grant arrived already lost
	var suspension history.Time
	if a.belief != nil {
		end, suspension = a.belief.end, a.belief.maxSuspend
	}
	if end == none || end >= d.invoke {
		return false
	}
	bound := max(since, x.ev[end].At+suspension, x.runningSince(a.client, d.invoke)) +
		x.ttl(a.session) + x.opts.FreeWithin
	if x.ev[d.invoke].At <= bound {
		return false
	}
	x.report("P6", "orphan", d.ret, []int{a.ret, end, d.invoke, d.ret}, "lock %q: abandoned hold: a describe from "+
		"%s to %s shows %s with token %d, unused since %s (%v); want it released by %v",
		l.name, x.at(d.invoke), x.at(d.ret), a.actor(), a.token, x.at(end), x.ev[end].Kind, when(bound))
	return true
}

// checkOrphan examines a hold that no acquire returned, given the acquires that may have created it. It
// returns true on a violation.
func (x *index) checkOrphan(l *lock, d describe, h history.Holder, acqs []*acquire, first int) bool {
	actor := owner(-1, h.Session)
	var last *acquire // the acquire that ended last
	var ends history.Time
	var open *acquire
	for _, a := range acqs {
		if a.invoke > d.ret {
			break
		}
		end := a.ret
		if a.cancelled != none {
			end = a.cancelled
		}
		switch {
		case end == none:
			return false // never returned, so the outcome is unknown
		case end > d.invoke:
			open = a
		default:
			at := x.ev[end].At
			if a.outcome == history.OutcomeUnknown && a.cancelled == none {
				at = max(at, x.ev[first].At) // it may have been granted at any time until the hold was first seen
			}
			if last == nil || at > ends {
				last, ends = a, at
			}
		}
	}
	if last == nil && open == nil {
		x.report("P6", "orphan", d.ret, []int{d.invoke, d.ret},
			"lock %q: hold without an acquire: a describe from %s to %s shows %s with token %d",
			l.name, x.at(d.invoke), x.at(d.ret), actor, h.Token)
		return true
	}
	if open != nil {
		return x.checkUndelivered(l, d, h, open, first)
	}
	since, ok := x.healthySince(d.invoke)
	if !ok || x.opts.FreeWithin <= 0 {
		return false
	}
	bound := max(since, ends, x.runningSince(last.client, d.invoke)) + x.ttl(last.session) + x.opts.FreeWithin
	if x.ev[d.invoke].At <= bound {
		return false
	}
	result := fmt.Sprintf("returned %q at %s", last.outcome, x.at(last.ret))
	if last.cancelled != none {
		result = "was cancelled at " + x.at(last.cancelled)
	}
	x.report("P6", "orphan", d.ret, []int{last.invoke, last.ret, d.invoke, d.ret},
		"lock %q: orphaned hold: a describe from %s to %s shows %s with token %d, which no acquire returned; the "+
			"last candidate, by %s, %s; want it freed by %v",
		l.name, x.at(d.invoke), x.at(d.ret), actor, h.Token, last.actor(), result, when(bound))
	return true
}

// checkUndelivered reports a hold that has appeared in Describe results for longer than the TTL plus
// FreeWithin while its acquire is still pending. It returns true on a violation.
func (x *index) checkUndelivered(l *lock, d describe, h history.Holder, a *acquire, first int) bool {
	since, ok := x.healthySince(d.invoke)
	if !ok || x.opts.FreeWithin <= 0 || a.invoke > first {
		return false
	}
	bound := max(since, x.ev[first].At, x.runningSince(a.client, d.invoke)) + x.ttl(a.session) + x.opts.FreeWithin
	if x.ev[d.invoke].At <= bound {
		return false
	}
	x.report("P6", "orphan", d.ret, []int{a.invoke, first, d.invoke, d.ret}, "lock %q: undelivered grant: the "+
		"acquire of %s ran from %s to %s, but describes show its token %d from %s to %s; want it delivered or "+
		"freed by %v",
		l.name, a.actor(), x.at(a.invoke), x.at(a.ret), h.Token, x.at(first), x.at(d.ret), when(bound))
	return true
}

func (x *index) ttl(session string) history.Time {
	if s := x.sessions[session]; s != nil {
		return s.ttl
	}
	return 0
}

// runningSince returns the end of the client's last pause before event i. It returns 0 if the client was
// never paused, and [forever] if the client is paused at i.
func (x *index) runningSince(client, i int) history.Time {
	var t history.Time
	for _, p := range x.pauses[client] {
		if p.from > i {
			break
		}
		if p.to == none || p.to > i {
			return forever
		}
		t = x.ev[p.to].At
	}
	return t
}
