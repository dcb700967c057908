package checker

import "slices"

// checkMinHolds reports a grant that is certain to have occurred within an earlier hold's minimum hold. holds is in
// token order.
//
// A minimum hold starts when the leader proposes the grant. That follows the acquire's invocation and the end of all
// earlier beliefs, but may precede a Describe that still shows the previous holder, so grantLo is no bound for it. The
// leader's clock may be 1% fast.
func (x *index) checkMinHolds(l *lock, holds []hold) {
	// next[i] is the hold after holds[i] that was observed first.
	next := make([]*hold, len(holds))
	for i := len(holds) - 2; i >= 0; i-- {
		next[i] = &holds[i+1]
		if next[i+1] != nil && next[i+1].grantHi < next[i].grantHi {
			next[i] = next[i+1]
		}
	}
	believedUntil := 0
	for i := range holds {
		a, n := holds[i].acq, next[i]
		if a == nil {
			continue
		}
		start, minHold := max(a.invoke, believedUntil), x.ev[a.invoke].MinHold
		// A Forced event may follow the proposal of its entry, and thus of the next grant.
		if a.belief != nil && !(x.opts.ForcesMarked && x.forcedAt(l, a.belief) < len(x.ev)) {
			believedUntil = max(believedUntil, x.guaranteedUntil(l, a.belief))
		}
		ended := func(f force) bool {
			return (f.token == 0 || f.token == a.token) && f.to >= a.invoke && f.from <= n.grantHi
		}
		if minHold == 0 || a.cancelling || n == nil || start >= n.grantHi || slices.ContainsFunc(l.forced, ended) {
			continue
		}
		if x.ev[n.grantHi].At < x.ev[start].At+minHold/101*100 {
			x.report("P1", "min-hold", n.grantHi, []int{a.invoke, start, n.grantHi},
				"lock %q: minimum hold cut short: %s got token %d no earlier than %s with a minimum hold of %v, but "+
					"token %d was granted by %s", l.name, a.actor(), a.token, x.at(start), when(minHold), n.token,
				x.at(n.grantHi))
			return
		}
	}
}

// checkValues reports a Describe result that shows a hold with another value than its acquire had.
func (x *index) checkValues(l *lock) {
	for _, d := range l.describes {
		for _, h := range x.ev[d.ret].Holders {
			if a := l.granted[h.Token]; a != nil && !x.ev[d.ret].Listed && h.Value != x.ev[a.invoke].Value {
				x.report("P3", "value", d.ret, []int{a.invoke, d.ret},
					"lock %q: wrong value: %s acquired token %d with %.40q, but a describe at %s shows %.40q",
					l.name, a.actor(), h.Token, x.ev[a.invoke].Value, x.at(d.ret), h.Value)
				return
			}
		}
	}
}
