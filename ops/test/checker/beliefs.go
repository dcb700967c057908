package checker

import (
	"slices"

	"github.com/mortise-lock/mortise/ops/test/history"
)

// conflict reports whether two modes exclude each other regardless of permits. An unknown mode (0) excludes
// nothing.
func conflict(a, b history.Mode) bool {
	if a == 0 || b == 0 {
		return false
	}
	return a == history.Exclusive || b == history.Exclusive || a != b
}

// beliefEnd returns the event up to which the client was entitled to act as holder: the event at which it
// stopped doing so, or an earlier forced release or revocation.
func (x *index) beliefEnd(l *lock, b *belief) int {
	if b.end == none {
		return x.forcedAt(l, b)
	}
	return min(b.end, x.forcedAt(l, b))
}

// forcedAt returns the earliest event at which a force may have ended the hold of a belief, or len(events).
func (x *index) forcedAt(l *lock, b *belief) int {
	end := forcedFrom(l.forced, l.name, b.token, b.invoked, len(x.ev))
	if s := x.sessions[b.session]; s != nil {
		end = forcedFrom(s.forced, l.name, b.token, b.invoked, end)
	}
	return end
}

// time returns the time of event i, or the maximum time if i is past the end of the history.
func (x *index) time(i int) history.Time {
	if i >= len(x.ev) {
		return 1<<63 - 1
	}
	return x.ev[i].At
}

// activeBelief is an interval in which a client acts as holder, with the time of its [index.beliefEnd].
type activeBelief struct {
	*belief
	until history.Time
}

// checkBeliefs reports clients that act as holders concurrently although their modes or the permit limit
// forbid it. It sweeps the intervals in which they do so (beliefs) in start order and groups the active ones
// by mode, so that shared holders are never compared with each other.
func (x *index) checkBeliefs(l *lock) {
	var byMode [4][]activeBelief
	for _, b := range l.beliefs {
		begin, until := x.ev[b.begin].At, x.time(x.beliefEnd(l, b))
		if until <= begin {
			continue
		}
		alone := true
		for m := range byMode {
			if alone && conflict(history.Mode(m), b.mode) {
				byMode[m] = dropEnded(byMode[m], begin)
				alone = x.checkOverlap(l, b, until, byMode[m])
			}
		}
		if b.mode == history.Counted {
			byMode[b.mode] = dropEnded(byMode[b.mode], begin)
			x.checkPermits(l, b, until, byMode[b.mode])
		}
		byMode[b.mode&3] = append(byMode[b.mode&3], activeBelief{b, until})
	}
}

// dropEnded removes the entries whose clients stopped acting as holders at or before the given time.
func dropEnded(list []activeBelief, at history.Time) []activeBelief {
	return slices.DeleteFunc(list, func(a activeBelief) bool { return a.until <= at })
}

// checkOverlap reports a violation for the first entry of others whose client acts as holder at the same time
// as b's client. All entries have modes that conflict with b's. It returns true if there is no violation.
func (x *index) checkOverlap(l *lock, b *belief, until history.Time, others []activeBelief) bool {
	begin := x.ev[b.begin].At
	for _, a := range others {
		if x.allPaused(a.client, begin, min(a.until, until)) {
			continue
		}
		x.report("P1", "belief", b.begin, []int{a.begin, b.begin, a.end, b.end},
			"lock %q: overlapping holders: from %v %s acts as holder with token %d (%s), while %s does so with "+
				"token %d (%s) from %v until %v",
			l.name, when(begin), b.actor(), b.token, formatMode(b.mode, b.permits, b.limit), a.actor(), a.token,
			formatMode(a.mode, a.permits, a.limit), x.at(a.begin), x.until(a.until))
		return false
	}
	return true
}

// checkPermits reports b if it raises a semaphore's permits in use above the limit. Under settings, that is the limit
// of the hold that was granted last.
func (x *index) checkPermits(l *lock, b *belief, until history.Time, others []activeBelief) {
	begin := x.ev[b.begin].At
	sum, events, last := uint64(b.permits), []int{b.begin}, b
	for _, a := range others {
		if !x.allPaused(a.client, begin, min(a.until, until)) {
			sum += uint64(a.permits)
			events = append(events, a.begin)
			if l.settings != nil && a.token > last.token {
				last = a.belief
			}
		}
	}
	if sum > uint64(last.limit) {
		x.report("P1", "belief", b.begin, events, "lock %q: limit exceeded: at %v %s acts as holder with token %d "+
			"and %d permits, so %d permits are in use; the limit is %d",
			l.name, when(begin), b.actor(), b.token, b.permits, sum, last.limit)
	}
}

func (x *index) until(t history.Time) string {
	if t == 1<<63-1 {
		return "the end of the run"
	}
	return when(t).String()
}

// allPaused reports whether ForgivePaused is set and the client was paused for the whole interval.
func (x *index) allPaused(client int, from, to history.Time) bool {
	if !x.opts.ForgivePaused {
		return false
	}
	for _, p := range x.pauses[client] {
		end := history.Time(1<<63 - 1)
		if p.to != none {
			end = x.ev[p.to].At
		}
		if x.ev[p.from].At <= from && end >= to {
			return true
		}
		if start := x.ev[p.from].At; start <= from && end > from {
			from = end // a later pause may span the rest of the interval
		}
	}
	return false
}
