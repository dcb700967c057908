package checker

import (
	"cmp"
	"slices"

	"github.com/mortise-lock/mortise/ops/test/history"
)

// checkMinHolds reports a grant that is certain to have occurred within an earlier hold's minimum hold. holds is in
// token order.
//
// A minimum hold starts when the leader proposes the grant. That follows the acquire's invocation and the end of all
// earlier beliefs, but may precede a Describe that still shows the previous holder, so grantLo is no bound for it.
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
		if x.ev[a.invoke].Key != 0 { // see checkReservations
			continue
		}
		ended := func(f force) bool {
			return (f.token == 0 || f.token == a.token) && f.to >= a.invoke && f.from <= n.grantHi
		}
		if minHold == 0 || a.cancelling || n == nil || start >= n.grantHi || slices.ContainsFunc(l.forced, ended) {
			continue
		}
		if m := x.earliestMinHold(a, start); x.ev[n.grantHi].At < x.endOf(m) {
			x.report("P1", "min-hold", n.grantHi, []int{a.invoke, m.start, n.grantHi},
				"lock %q: minimum hold cut short: %s had token %d with a minimum hold of %v from %s or later, but "+
					"token %d was granted by %s", l.name, a.actor(), a.token, when(m.length), x.at(m.start), n.token,
				x.at(n.grantHi))
			return
		}
	}
}

// minHoldPeriod is a minimum hold that began no earlier than the event start.
type minHoldPeriod struct {
	start  int
	length history.Time
}

// endOf returns the earliest end of a minimum hold. The leader's clock may be 1% fast.
func (x *index) endOf(m minHoldPeriod) history.Time { return x.ev[m.start].At + m.length/101*100 }

// earliestMinHold returns the minimum hold that ends first among those that may apply to a grant, which followed the
// event start. A successful SetMinHold replaces the acquire's minimum hold and all changes with a lower seq. A change
// with a higher seq may have taken effect even though its caller saw no success.
func (x *index) earliestMinHold(a *acquire, start int) minHoldPeriod {
	var possible []minHoldPeriod
	if a.minHoldSeq == 0 {
		possible = append(possible, minHoldPeriod{start, x.ev[a.invoke].MinHold})
	}
	for _, i := range a.minHoldChanges {
		if x.ev[i].Seq >= a.minHoldSeq {
			possible = append(possible, minHoldPeriod{i, x.ev[i].MinHold})
		}
	}
	return slices.MinFunc(possible, func(p, q minHoldPeriod) int { return cmp.Compare(x.endOf(p), x.endOf(q)) })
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
