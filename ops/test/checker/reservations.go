package checker

import (
	"slices"

	"github.com/mortise-lock/mortise/ops/test/history"
)

// reservation collects the events of one reservation.
type reservation struct {
	*acquire            // the reserving one
	claims   []*acquire // the granted ones
	// period is the one that ends last, of the requested duration and the acknowledged extensions.
	period minHoldPeriod
	// mayEnd is the first event from which a client or an admin may have ended the reservation.
	mayEnd int
	// ended is the first Return that states its end, and missing the first other event that implies it.
	ended, missing int
	// rollback is the first RolledBack event that affects it. Later events prove nothing about it.
	rollback int
	// successor is the token of the next known grant that is not one of its claims, or 0.
	successor uint64
}

// checkReservations verifies that each reservation lasts for its time, and that only its own claims are granted, and
// only until its end.
func (x *index) checkReservations(l *lock) {
	if !slices.ContainsFunc(l.acquires, func(a *acquire) bool { return x.ev[a.invoke].Key != 0 }) {
		return
	}
	for _, r := range x.reservationsOf(l) {
		if over := min(r.ended, r.missing); over < min(r.mayEnd, r.rollback) && x.ev[over].At < x.endOf(r.period) {
			x.report("P1", "reservation", over, []int{r.invoke, r.period.start, over},
				"lock %q: reservation cut short: that of token %d had %v left at %s or later, but was over by %s",
				l.name, r.token, when(r.period.length), x.at(r.period.start), x.at(over))
		}
		for _, c := range r.claims {
			if c.ret < r.rollback && (r.ended < c.invoke || r.successor != 0 && r.successor < c.token) {
				x.report("P1", "claim", c.ret, []int{r.invoke, r.ended, r.missing, c.invoke, c.ret},
					"lock %q: ended reservation claimed: %s got token %d after the end of the reservation of token %d",
					l.name, c.actor(), c.token, r.token)
			}
		}
	}
}

// reservationsOf returns a lock's reservations in token order. It reports the granted claims that match none.
func (x *index) reservationsOf(l *lock) (all []*reservation) {
	byToken, never := map[uint64]*reservation{}, len(x.ev)
	claimedBy := func(a *acquire) *reservation {
		if r := byToken[x.ev[a.invoke].Reservation]; r != nil && x.ev[r.invoke].Key == x.ev[a.invoke].Key {
			return r
		}
		return nil
	}
	granted := slices.DeleteFunc(slices.Clone(l.acquires), func(a *acquire) bool { return a.outcome != history.OK })
	sortBy(granted, func(a *acquire) uint64 { return a.token })
	var current *reservation
	for _, a := range granted {
		e, r := &x.ev[a.invoke], claimedBy(a)
		if current != nil && current != r {
			current.successor, current.missing, current = a.token, a.ret, nil
		}
		switch {
		case r != nil:
			r.claims = append(r.claims, a)
			x.applyChanges(r, a)
		case e.Reservation != 0:
			x.report("P1", "claim", a.ret, []int{a.invoke, a.ret},
				"lock %q: false claim granted: %s got token %d, but no reservation had token %d and key %d",
				l.name, a.actor(), a.token, e.Reservation, e.Key)
		case e.Key != 0:
			current = &reservation{
				acquire: a, period: minHoldPeriod{a.invoke, e.MinHold}, mayEnd: never, ended: never, missing: never,
				rollback: never,
			}
			if i, _ := slices.BinarySearch(l.rollbacks, a.invoke); i < len(l.rollbacks) {
				current.rollback = l.rollbacks[i]
			}
			byToken[a.token], all = current, append(all, current)
			x.applyChanges(current, a)
		}
	}
	for _, a := range l.acquires {
		if r := claimedBy(a); r != nil && a.outcome == history.Ended && a.invoke > r.ret {
			r.ended = min(r.ended, a.ret)
		}
	}
	for _, r := range all {
		x.applyObservations(l, r)
	}
	return all
}

// applyChanges adds the SetMinHold calls of a hold under the reservation.
func (x *index) applyChanges(r *reservation, a *acquire) {
	for _, i := range a.minHoldChanges {
		p := minHoldPeriod{i, x.ev[i].MinHold}
		if p.length == 0 {
			r.mayEnd = min(r.mayEnd, i)
		}
		switch ret, returned := x.changeReturns[i]; {
		case !returned || ret > r.rollback:
		case x.ev[ret].Outcome == history.Ended, x.ev[ret].Outcome == history.OK && p.length == 0:
			r.ended = min(r.ended, ret)
		case x.ev[ret].Outcome == history.OK && x.endOf(p) > x.endOf(r.period):
			r.period = p
		}
	}
}

// applyObservations adds the cancels and forces that may have ended a reservation, and the first describe without it.
func (x *index) applyObservations(l *lock, r *reservation) {
	if r.cancelling {
		r.mayEnd = r.invoke
	}
	for _, f := range l.forced {
		// A token up to the successor's may be that of an orphaned claim.
		if f.to >= r.invoke && (f.token == 0 || f.token >= r.token && (r.successor == 0 || f.token < r.successor)) {
			r.mayEnd = min(r.mayEnd, f.from)
		}
	}
	for _, ret := range l.forceReturns {
		invoke := x.calls[x.ev[ret].Call]
		e := &x.ev[invoke]
		if e.Reservation == r.token || e.Reservation == 0 && e.Token == 0 && invoke > r.ret ||
			slices.ContainsFunc(r.claims, func(c *acquire) bool { return c.token == e.Token }) {
			r.ended, r.mayEnd = min(r.ended, ret), min(r.mayEnd, invoke)
		}
	}
	// A read counts time that a failover can omit, so an earlier one may miss a reservation that is then extended.
	from := r.ret
	if ret, extended := x.changeReturns[r.period.start]; extended {
		from = ret
	}
	i, _ := slices.BinarySearchFunc(l.describes, from, func(d describe, at int) int { return d.invoke - at })
	for ; i < len(l.describes) && l.describes[i].invoke < r.missing; i++ {
		if ret := l.describes[i].ret; x.ev[ret].Reservation != r.token {
			r.missing = min(r.missing, ret)
		}
	}
}
