package checker

import (
	"cmp"
	"slices"

	"github.com/mortise-lock/mortise/ops/test/history"
)

// hold is the inferred lifetime of a grant at the server. It was granted between the events grantLo and
// grantHi and ended between endLo and endHi. An index of len(events) means after the end of the history.
type hold struct {
	token                          uint64
	acq                            *acquire // nil for an orphan: a hold that appears only in Describe results
	session                        string
	mode                           history.Mode
	permits, limit                 uint32
	grantLo, grantHi, endLo, endHi int
}

// observation is a Describe call with the holds that it returned.
type observation struct {
	describe
	shows []int // indexes of holds
}

// checkHolds narrows the bounds on the start and end of each hold. It uses the acquire, release and Describe
// calls, the times at which clients acted as holders, fencing token order and mutual exclusion. A lower bound
// that reaches its upper bound is a violation. If the bounds are consistent, checkHolds runs the
// linearizability search.
func (x *index) checkHolds(l *lock) {
	holds, seen := x.holdsOf(l)
	x.checkMinHolds(l, holds)
	for range 4 {
		if !tighten(holds) {
			break
		}
	}
	x.boundByAbsence(holds, seen)
	for range 4 {
		if !tighten(holds) {
			break
		}
	}
	if x.checkBounds(l, holds) || x.checkSettings(l, holds) || x.checkLimit(l, holds) {
		return
	}
	x.checkNotices(l, holds)
	x.checkLinearizable(l, holds, seen)
}

// holdsOf returns a lock's holds in fencing token order and its Describe calls. The bounds of each hold
// reflect only that hold's own events.
func (x *index) holdsOf(l *lock) ([]hold, []observation) {
	end := len(x.ev)
	var holds []hold
	for _, a := range l.granted {
		h := hold{
			token: a.token, acq: a, session: a.session, mode: a.mode, permits: a.permits,
			limit: a.limit, grantLo: a.invoke, grantHi: a.ret, endLo: a.invoke, endHi: end,
		}
		if b := a.belief; b != nil {
			h.endLo = max(a.invoke, x.guaranteedUntil(l, b))
		}
		for _, e := range []int{a.released, a.cancelled} {
			if e != none {
				h.endHi = min(h.endHi, e)
			}
		}
		if e, ok := l.ended[a.token]; ok {
			h.endHi = min(h.endHi, e)
		}
		holds = append(holds, h)
	}
	sortBy(holds, func(h hold) uint64 { return h.token })
	rank := make(map[uint64]int, len(holds))
	for i := range holds {
		rank[holds[i].token] = i
	}
	orphans := x.orphansOf(l, rank)
	if len(orphans) > 0 {
		holds = append(holds, orphans...)
		sortBy(holds, func(h hold) uint64 { return h.token })
		for i := range holds {
			rank[holds[i].token] = i
		}
	}
	seen := make([]observation, 0, len(l.describes))
	for _, d := range l.describes {
		s := observation{describe: d}
		for _, sh := range x.ev[d.ret].Holders {
			i, ok := rank[sh.Token]
			if !ok {
				continue
			}
			s.shows = append(s.shows, i)
			holds[i].grantHi = min(holds[i].grantHi, d.ret)
			holds[i].endLo = max(holds[i].endLo, d.invoke)
		}
		seen = append(seen, s)
	}
	return holds, seen
}

// guaranteedUntil returns the event until which the server must keep a hold: as long as the client acts as
// holder or, with ForgivePaused, until the client's first pause in that time.
func (x *index) guaranteedUntil(l *lock, b *belief) int {
	end := x.beliefEnd(l, b)
	if x.opts.ForgivePaused {
		for _, p := range x.pauses[b.client] {
			if p.from < end && (p.to == none || p.to > b.begin) {
				return min(end, max(p.from, b.begin))
			}
		}
	}
	return end
}

// orphansOf returns the holds that appear only in Describe results. Each was granted no earlier than its
// session's first acquire of the lock.
func (x *index) orphansOf(l *lock, rank map[uint64]int) []hold {
	var orphans []hold
	known := map[uint64]bool{}
	var invoked map[string]int
	var limit uint32
	for _, d := range l.describes {
		for _, sh := range x.ev[d.ret].Holders {
			if _, ok := rank[sh.Token]; ok || known[sh.Token] {
				continue
			}
			known[sh.Token] = true
			if invoked == nil {
				limit = l.limit()
				invoked = map[string]int{"": 0}
				for i, a := range l.acquires {
					if i == 0 {
						invoked[""] = a.invoke
					}
					if _, ok := invoked[a.session]; !ok {
						invoked[a.session] = a.invoke
					}
				}
			}
			h := hold{
				token: sh.Token, session: sh.Session, mode: sh.Mode, permits: sh.Permits, grantLo: invoked[sh.Session],
				grantHi: d.ret, endHi: len(x.ev),
			}
			h.endLo, h.limit = h.grantLo, limit
			if e, ok := l.ended[sh.Token]; ok {
				h.endHi = min(h.endHi, e)
			}
			orphans = append(orphans, h)
		}
	}
	return orphans
}

// limit returns the permit limit that all counted acquires specify, or 0 if they disagree.
func (l *lock) limit() uint32 {
	var n uint32
	for _, a := range l.acquires {
		if a.mode == history.Counted {
			if n != 0 && a.limit != n {
				return 0
			}
			n = a.limit
		}
	}
	return n
}

// tighten propagates bounds between holds: grants occur in fencing token order, and a hold ends before a later
// conflicting hold is granted. It reports whether any bound changed.
func tighten(holds []hold) bool {
	moved := false
	raise := func(p *int, to int) {
		if to > *p {
			*p, moved = to, true
		}
	}
	lower := func(p *int, to int) {
		if to < *p {
			*p, moved = to, true
		}
	}
	var ends [4]int // latest endLo of the earlier holds, by mode
	begin := 0
	for i := range holds {
		h := &holds[i]
		for m, e := range ends {
			if e > 0 && conflict(history.Mode(m), h.mode) {
				raise(&h.grantLo, e)
			}
		}
		raise(&h.grantLo, begin)
		raise(&h.endLo, h.grantLo)
		begin = h.grantLo
		ends[h.mode&3] = max(ends[h.mode&3], h.endLo)
	}
	const far = int(^uint(0) >> 1)
	first := [4]int{far, far, far, far} // earliest grantHi of the later holds, by mode
	next := far
	for i := len(holds) - 1; i >= 0; i-- {
		h := &holds[i]
		for m, g := range first {
			if g < far && conflict(history.Mode(m), h.mode) {
				lower(&h.endHi, g)
			}
		}
		lower(&h.grantHi, next)
		lower(&h.grantHi, h.endHi)
		next = h.grantHi
		first[h.mode&3] = min(first[h.mode&3], h.grantHi)
	}
	return moved
}

// boundByAbsence lowers the upper bound on each hold's end (endHi). A hold that was granted before a Describe
// call began, and is absent from its result, ended before that call returned.
func (x *index) boundByAbsence(holds []hold, seen []observation) {
	var live []int                   // holds certainly granted and possibly not ended
	shown := make([]int, len(holds)) // by hold: 1-based index of the last Describe call that shows it
	next := 0
	for n, s := range seen {
		for _, i := range s.shows {
			shown[i] = n + 1
		}
		for next < len(holds) && holds[next].grantHi < s.invoke {
			live = append(live, next)
			next++
		}
		live = slices.DeleteFunc(live, func(i int) bool { return holds[i].endHi <= s.invoke })
		for _, i := range live {
			if shown[i] != n+1 {
				holds[i].endHi = min(holds[i].endHi, s.ret)
			}
		}
	}
}

// checkBounds reports up to three holds whose grant or end interval is empty. It returns true on a violation.
func (x *index) checkBounds(l *lock, holds []hold) bool {
	end := len(x.ev)
	reported := map[[2]int]bool{} // several holds can have the same contradictory pair of events
	for i := range holds {
		h := &holds[i]
		badGrant, badEnd := h.grantLo >= h.grantHi, h.endLo >= h.endHi && h.endHi < end
		pair := [2]int{h.grantLo, h.grantHi}
		if badEnd {
			pair = [2]int{h.endLo, h.endHi}
		}
		if !badGrant && !badEnd || len(reported) == 3 || reported[pair] {
			continue
		}
		reported[pair] = true
		if badEnd {
			events := []int{h.grantLo, h.grantHi, h.endLo, h.endHi}
			x.report(x.violatedPromise(h.endLo, h.endHi), "held", h.endHi, events,
				"lock %q: contradictory end of a hold: %s held token %d (%s) until at least %s (%s), but the hold "+
					"had ended earlier (%s)",
				l.name, h.actor(), h.token, formatMode(h.mode, h.permits, h.limit), x.at(h.endLo), x.explain(h.endLo),
				x.explain(h.endHi))
			continue
		}
		x.report(x.violatedPromise(h.grantLo, h.grantHi), "held", h.grantHi, []int{h.grantLo, h.grantHi},
			"lock %q: contradictory grant time: token %d cannot have been granted to %s before %s (%s), but was "+
				"granted by %s (%s)",
			l.name, h.token, h.actor(), x.at(h.grantLo), x.explain(h.grantLo), x.at(h.grantHi), x.explain(h.grantHi))
	}
	return len(reported) > 0
}

// violatedPromise classifies a contradiction by the events that set its lower and upper bound.
func (x *index) violatedPromise(lo, hi int) string {
	kind := func(i int) (history.Kind, history.Op) {
		if i < 0 || i >= len(x.ev) {
			return history.BeliefEnds, 0
		}
		return x.ev[i].Kind, x.ev[i].Op
	}
	lk, lop := kind(lo)
	_, hop := kind(hi)
	switch {
	case hop == history.Acquire && lop == history.Describe:
		return "P3"
	case hop == history.Acquire && lk != history.Invoke:
		return "P1"
	case hop == history.Acquire:
		return "P2"
	case hop == history.Release || hop == history.Cancel:
		return "P9"
	case lk == history.BeliefEnds || lk == history.ClientDied:
		return "P9"
	}
	return "P3"
}

func (h *hold) actor() string {
	if h.acq != nil {
		return h.acq.actor()
	}
	return owner(-1, h.session)
}

// checkLimit sums the permits of holds that certainly overlap and compares them with the limit. It returns
// true on a violation.
func (x *index) checkLimit(l *lock, holds []hold) bool {
	type step struct {
		at    int
		delta int64
		hold  int
	}
	var steps []step
	for i := range holds {
		h := &holds[i]
		if h.mode == history.Counted && h.grantHi < h.endLo {
			steps = append(steps, step{h.grantHi, int64(h.permits), i}, step{h.endLo, -int64(h.permits), i})
		}
	}
	// At the same event, subtract the permits of ending holds before adding those of new holds in token order.
	slices.SortFunc(steps, func(a, b step) int {
		return cmp.Or(a.at-b.at, cmp.Compare(min(a.delta, 0), min(b.delta, 0)), a.hold-b.hold)
	})
	sum := int64(0)
	for _, s := range steps {
		sum += s.delta
		h := &holds[s.hold]
		if s.delta > 0 && h.limit > 0 && sum > int64(h.limit) {
			x.report("P1", "held", s.at, []int{h.grantLo, s.at},
				"lock %q: limit exceeded: with token %d of %s, %d permits are in use (%s); the limit is %d",
				l.name, h.token, h.actor(), sum, x.explain(s.at), h.limit)
			return true
		}
	}
	return false
}
