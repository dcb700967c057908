package checker

import "github.com/mortise-lock/mortise/ops/test/history"

// checkTokens verifies that each fencing token exceeds those observed before its acquire was invoked, and
// that Describe results list each token with the session and mode of its grant.
func (x *index) checkTokens(l *lock) {
	for _, a := range l.acquires {
		if a.ret == none || a.outcome != history.OK {
			continue
		}
		switch {
		case a.token == 0:
			x.report("P2", "token", a.ret, []int{a.ret}, "lock %q: at %s %s was granted without a token",
				l.name, x.at(a.ret), a.actor())
		case a.token <= a.floor && a.floorEvent != none:
			x.report("P2", "token", a.ret, []int{a.floorEvent, a.invoke, a.ret}, "lock %q: token did not increase: %s "+
				"invoked an acquire at %s and was granted token %d at %s, but token %d was observed earlier (%s)",
				l.name, a.actor(), x.at(a.invoke), a.token, x.at(a.ret), a.floor, x.explain(a.floorEvent))
		}
	}
	for _, d := range l.describes {
		for _, h := range x.ev[d.ret].Holders {
			a := l.granted[h.Token]
			if a == nil {
				continue
			}
			if h.Session != "" && a.session != "" && h.Session != a.session {
				x.report("P2", "token", d.ret, []int{a.ret, d.invoke, d.ret}, "lock %q: token %d was granted to %s, "+
					"but the describe that ended at %s shows it as held by session %s",
					l.name, h.Token, a.actor(), x.at(d.ret), h.Session)
			}
			if h.Mode != 0 && a.mode != 0 && h.Mode != a.mode || h.Mode == history.Counted && h.Permits != a.permits {
				x.report("P3", "token", d.ret, []int{a.ret, d.invoke, d.ret},
					"lock %q: token %d was granted to %s as %s, but the describe that ended at %s shows it as %s",
					l.name, h.Token, a.actor(), formatMode(a.mode, a.permits, a.limit), x.at(d.ret),
					formatMode(h.Mode, h.Permits, a.limit))
			}
		}
	}
}

// checkFIFO verifies that an acquire invoked after another was acknowledged as queued gets the greater fencing
// token. This applies to all modes, because a blocked waiter blocks those behind it. It skips waits that were
// requeued (a different Seq at the grant) or may have been (no Seq).
func (x *index) checkFIFO(l *lock) {
	var waits []*acquire
	for _, a := range l.acquires {
		if a.waiting != none && a.waitingSeq != 0 && a.ret != none && a.outcome == history.OK && a.seq == a.waitingSeq {
			waits = append(waits, a)
		}
	}
	sortBy(waits, func(a *acquire) int { return a.waiting })
	var ahead *acquire // of the waits acknowledged so far, the one with the greatest fencing token
	for _, b := range l.acquires {
		for len(waits) > 0 && waits[0].waiting < b.invoke {
			if ahead == nil || waits[0].token > ahead.token {
				ahead = waits[0]
			}
			waits = waits[1:]
		}
		claim := x.ev[b.invoke].Reservation != 0 // a claim passes the waiters
		if ahead != nil && !claim && b.ret != none && b.outcome == history.OK && b.token < ahead.token {
			x.report("P5", "fifo", b.ret, []int{ahead.invoke, ahead.waiting, b.invoke, b.ret, ahead.ret},
				"lock %q: waiter overtaken: %s was queued by %s; %s invoked its acquire at %s but got token %d at "+
					"%s, ahead of the waiter's token %d",
				l.name, ahead.actor(), x.at(ahead.waiting), b.actor(), x.at(b.invoke), b.token, x.at(b.ret),
				ahead.token)
		}
	}
}
