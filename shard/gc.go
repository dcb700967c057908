package shard

import "slices"

// gcBudget is the number of garbage records of each kind that one entry frees in the background.
type removals struct {
	holds    int // holds and cached results of ended registrations
	outcomes int // expired cached results
	delays   int // elapsed lock-delays without waiters
	ended    int // expired tombstones
}

var defaultRemovals = removals{holds: 128, outcomes: 256, delays: 128, ended: 64}

type endedReg struct {
	slot   uint32
	number Registration
}

// gc frees a bounded amount of garbage. Its progress is not observable (invariant 9).
func (m *Machine) tidy() {
	m.changes.expire(m.time)
	m.reap(m.removals.holds)
	for i := 0; i < m.removals.outcomes && m.outcomes.head != none; i++ {
		if m.remembers(m.acqs.At(m.outcomes.head)) {
			break
		}
		m.forget(m.outcomes.head)
	}
	for i := 0; i < m.removals.ended && m.ends.head != none; i++ {
		if m.remembersEnded(m.endeds.At(m.ends.head)) {
			break
		}
		m.forgetEnded(m.ends.head)
	}
	m.forgetMoved()
	for i := 0; i < m.removals.delays; i++ {
		t, ok := m.idle.first()
		if !ok || t.at > m.time {
			break
		}
		m.undelay(m.extras.At(t.h).lock)
	}
}

// gcRegistrations frees up to budget holds and cached results of ended registrations.
func (m *Machine) reap(budget int) {
	for len(m.leftovers) > 0 {
		e := m.leftovers[0]
		for {
			r := m.regs.At(e.slot)
			if r.state != regEnded || r.number != e.number || m.isBare(r) {
				break
			}
			if budget == 0 {
				return
			}
			budget--
			switch {
			case r.plain.head != none:
				m.bury(r.plain.head)
			case r.outcomes[bySeqList].head != none:
				m.forget(r.outcomes[bySeqList].head)
			default:
				m.forget(r.outcomes[byRIDList].head)
			}
		}
		m.leftovers = m.leftovers[1:]
	}
	m.leftovers = nil
}

// gcHold frees an uncontended hold of an ended registration. If the hold's lock-delay is still running, the
// lock record stays to enforce it.
func (m *Machine) bury(h uint32) {
	a := m.acqs.At(h)
	lock, slot, token := a.lock, a.reg, Token(a.token)
	until := m.delayOf(a, m.regs.At(slot))
	l := m.locks.Mut(&m.cow, lock)
	l.holder, l.mode = none, 0
	m.dropAcquire(h)
	m.freeIfEmpty(slot)
	if until > 0 {
		m.delayLock(lock, until, token)
	} else {
		m.removeLock(lock)
	}
}

// freeIfEmpty frees an ended registration if no acquire refers to it, and reports whether it did.
func (m *Machine) freeIfEmpty(slot uint32) bool {
	r := m.regs.At(slot)
	if r.state != regEnded || r.kept > 0 || !m.isBare(r) {
		return false
	}
	m.regs.Remove(&m.cow, slot)
	return true
}

// listsEmpty reports whether r has no linked holds, waits or cached results.
func (m *Machine) isBare(r *regRec) bool {
	return r.plain.head == none && r.contended.head == none && r.waits.head == none &&
		r.outcomes[bySeqList].head == none && r.outcomes[byRIDList].head == none
}

// gcSelector frees the holds of ended registrations in sel, so that GC cannot modify the span once it is
// frozen.
func (m *Machine) clearLeftovers(sel *Selector) {
	if len(m.leftovers) == 0 {
		return
	}
	var dead []uint32
	m.each(sel, func(_ uint32, l *lockRec) {
		if a, _ := m.dead(l); a != nil {
			dead = append(dead, l.holder)
		}
	})
	for _, h := range dead {
		m.bury(h)
	}
}

// gcMovedSpan drops the registration list of the oldest moved span that still has one, after MovedRetention.
func (m *Machine) forgetMoved() {
	if m.movedBare == len(m.moved) || m.remembersMoved(&m.moved[m.movedBare]) {
		return
	}
	m.moved = slices.Clone(m.moved)
	m.moved[m.movedBare].regs = nil
	m.movedBare++
}
