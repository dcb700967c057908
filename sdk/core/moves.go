package core

import "slices"

// Names move between shards while they are held and waited for. What that means
// for leases is in doc.go ("Holds that move").

// isStray: the hold has left its registration, and no list has shown it since.
func (a *acquire) isStray() bool {
	return a.token != 0 && a.reg.Number == 0 && (a.phase == phaseHeld || a.phase == phaseBacked || a.phase == phaseLingering)
}

// stray takes an acquire out of its registration, since it may be in another one.
// A hold keeps its lease; a wait is asked for again under its seq, which finds it in
// its place wherever it is. If no answer comes while the lease lasts that it moved
// with, its place may be lost, and then it is asked for under a new seq, like all
// waits whose registration ended.
func (s *Session) stray(a *acquire, now Time, out *Output) {
	if a.phase == phaseWaiting {
		a.own = max(a.own, a.firstSent+s.ttl)
	}
	s.belong(a, Registration{}, now, out)
	switch {
	case a.isStray():
		s.strays = append(s.strays, a)
		s.lookAgain(now)
	case a.phase == phaseWaiting:
		s.due.set(a, max(a.own-s.Margin(), now+1))
		s.ask(a, now, out)
	case a.phase == phaseReleasing:
		a.resent = true
		s.emitRelease(a, out)
	}
}

// expectStrays marks shards to renew and list until every stray hold is found.
func (s *Session) expectStrays(shards []uint32) {
	if len(s.strays) > 0 {
		for _, id := range shards {
			s.shard(id).mayHaveStrays = true
		}
	}
}

// pruneStrays drops the holds that were found or have ended, and reports whether any remain.
func (s *Session) pruneStrays() bool {
	if len(s.strays) == 0 {
		return false
	}
	s.strays = slices.DeleteFunc(s.strays, func(a *acquire) bool { return !a.isStray() || a.id == 0 || s.bySeq[a.seq] != a })
	if len(s.strays) > 0 {
		return true
	}
	for _, r := range s.shards {
		r.mayHaveStrays = false
	}
	s.strays = nil
	return false
}

// settled: a wait was found under a registration.
func (s *Session) settled(a *acquire, reg Registration) {
	s.assign(a, reg)
	a.own = 0
	s.due.set(a, 0)
}

// lookAgain asks for lists until every hold is in one. The lists that come with
// renewals show most of them before that.
func (s *Session) lookAgain(now Time) { s.inventoryAt = earlier(s.inventoryAt, now+s.ttl/6) }

// belong gives an acquire to another registration, with the lease that it has.
func (s *Session) belong(a *acquire, reg Registration, now Time, out *Output) {
	a.own = s.lease(a)
	s.assign(a, reg)
	if a.phase != phaseHeld {
		return
	}
	s.watch(a)
	m := Move{ID: a.id, Registration: reg, Deadline: a.own - s.Margin()}
	if a.toldAt == now {
		for i := range out.Results { // maybe in this very output
			if r := &out.Results[i]; r.ID == a.id && r.Kind == ResultGranted {
				r.Registration, r.Deadline = m.Registration, m.Deadline
				return
			}
		}
	}
	out.Moves = append(out.Moves, m)
}
