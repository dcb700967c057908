package checker

import (
	"cmp"
	"slices"

	"github.com/mortise-lock/mortise/ops/test/history"
)

// forever is later than any event, yet small enough that adding a timeout cannot overflow.
const forever = history.Time(1) << 61

// interval is a closed interval of time.
type interval struct{ from, to history.Time }

// checkStuckWaiters reports a waiter that is not granted a lock that has been idle for longer than an
// orphaned hold can last: the longest TTL plus FreeWithin.
func (x *index) checkStuckWaiters(l *lock) {
	if x.opts.FreeWithin <= 0 || len(x.ev) == 0 {
		return
	}
	var waits []*acquire
	bound := history.Time(0)
	for _, a := range l.acquires {
		if a.waiting != none && a.waitingSeq != 0 {
			waits = append(waits, a)
		}
		bound = max(bound, x.ttl(a.session))
	}
	bound += x.opts.FreeWithin
	if len(waits) == 0 {
		return
	}
	free := x.idleIntervals(l, bound)
	for _, a := range waits {
		from, to := x.ev[a.waiting].At, x.waitEnd(a)
		// There are few idle intervals, because each is longer than the TTL plus FreeWithin.
		for _, f := range free {
			since := max(f.from, from)
			if min(f.to, to) <= since+bound {
				continue
			}
			at := len(x.ev) - 1
			if a.ret != none {
				at = a.ret
			}
			x.report("serve", "stuck", at, []int{a.invoke, a.waiting, a.ret},
				"lock %q: stuck waiter: %s was queued from %s until at least %v, with no holder and no fault since "+
					"%v; want a grant by %v",
				l.name, a.actor(), x.at(a.waiting), when(min(f.to, to)), when(since), when(since+bound))
			return
		}
	}
}

// waitEnd returns the time until which an acquire is known to have waited.
func (x *index) waitEnd(a *acquire) history.Time {
	end := len(x.ev) - 1
	if a.ret != none {
		end = a.ret
	}
	if s := x.sessions[a.session]; s != nil {
		for _, e := range []int{s.closing, s.ended} {
			if e != none {
				end = min(end, e)
			}
		}
		end = forcedFrom(s.forced, x.ev[a.invoke].Name, 0, a.invoke, end)
	}
	return x.ev[end].At
}

// idleIntervals returns the intervals, longer than the given bound, in which nothing explains a delayed
// grant. Valid explanations are a fault, a hold in use, an ambiguous acquire, a forced release, a limit of 0, and a
// pause, cancel or session end of one of the lock's clients.
func (x *index) idleIntervals(l *lock, bound history.Time) []interval {
	last := x.ev[len(x.ev)-1].At
	var busy []interval
	add := func(from, to int) { // event indexes; an end outside the history means forever
		s := interval{x.ev[from].At, forever}
		if to != none && to < len(x.ev) {
			s.to = x.ev[to].At
		}
		busy = append(busy, s)
	}
	point := func(e int) {
		if e != none {
			add(e, e)
		}
	}
	force := func(fs []force) {
		for _, f := range fs {
			add(f.from, f.to)
		}
	}
	seen := map[string]bool{}
	clients := map[int]bool{}
	for _, a := range l.acquires {
		if !clients[a.client] {
			clients[a.client] = true
			for _, p := range x.pauses[a.client] {
				add(p.from, p.to)
			}
		}
		if s := x.sessions[a.session]; s != nil && !seen[a.session] {
			seen[a.session] = true
			point(s.closing)
			point(s.ended)
			force(s.forced)
		}
		if a.ret == none {
			continue
		}
		switch a.outcome {
		case history.OK:
			busy = append(busy, interval{x.ev[a.ret].At, x.inUseUntil(a)})
		case history.OutcomeUnknown:
			end := forever
			if a.cancelled != none {
				end = x.ev[a.cancelled].At
			} else if s := x.sessions[a.session]; s != nil && s.ended != none {
				end = x.ev[s.ended].At
			}
			busy = append(busy, interval{x.ev[a.invoke].At, end})
		case history.Cancelled, history.Lost:
			point(a.ret)
			point(a.cancelled)
		}
	}
	force(l.forced)
	for _, v := range slices.Concat(l.settings...) {
		if !v.absent && v.limit == 0 {
			add(v.from, v.until)
		}
	}
	for i, q := range x.phases {
		if q.healedAt < 0 {
			s := interval{x.ev[q.from].At, forever}
			if i+1 < len(x.phases) {
				s.to = x.ev[x.phases[i+1].from].At
			}
			busy = append(busy, s)
		}
	}
	slices.SortFunc(busy, func(a, b interval) int {
		return cmp.Or(cmp.Compare(a.from, b.from), cmp.Compare(a.to, b.to))
	})
	var free []interval
	at := x.ev[0].At
	for _, b := range busy {
		if b.from > at+bound {
			free = append(free, interval{at, b.from})
		}
		at = max(at, b.to)
	}
	if last > at+bound {
		free = append(free, interval{at, last})
	}
	return free
}

// inUseUntil returns the time until which a hold may legitimately exist. A client releases a hold when the
// application stops acting as holder.
func (x *index) inUseUntil(a *acquire) history.Time {
	end := x.ev[a.ret].At
	if b := a.belief; b != nil {
		if b.end == none {
			return forever
		}
		end = max(end, x.ev[b.end].At+b.maxSuspend)
	}
	return end
}
