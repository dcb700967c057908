package shard

import "slices"

// gcBudget is the maximum number of garbage records of each kind that are freed after each log entry.
type gcBudget struct {
	holds      int // holds and cached results of ended registrations
	results    int // expired cached results
	delays     int // elapsed lock-delays without waiters
	tombstones int // expired tombstones
}

var defaultGCBudget = gcBudget{holds: 128, results: 256, delays: 128, tombstones: 64}

type endedReg struct {
	slot   uint32
	number Registration
}

// gc frees a bounded number of logically deleted records. No result or read depends on how far it has
// progressed (invariant 9).
func (m *Machine) gc() {
	m.changes.expire(m.time)
	m.gcRegistrations(m.gcBudget.holds)
	for i := 0; i < m.gcBudget.results && m.results.head != none; i++ {
		if m.resultLive(m.acqs.At(m.results.head)) {
			break
		}
		if m.regs.At(m.acqs.At(m.results.head).reg).state == regLive {
			m.discards[DiscardExpiredResult]++
		}
		m.dropResult(m.results.head)
	}
	for i := 0; i < m.gcBudget.tombstones && m.tombstoneList.head != none; i++ {
		if m.tombstoneLive(m.tombstones.At(m.tombstoneList.head)) {
			break
		}
		m.discards[DiscardExpiredTombstone]++
		m.dropTombstone(m.tombstoneList.head)
	}
	m.gcMovedSpan()
	for i := 0; i < m.gcBudget.delays; i++ {
		t, ok := m.gcDelayTimers.first()
		if !ok || t.at > m.time {
			break
		}
		m.clearDelay(m.exts.At(t.h).lock)
	}
}

// gcRegistrations frees up to budget holds and cached results of ended registrations.
func (m *Machine) gcRegistrations(budget int) {
	for len(m.gcQueue) > 0 {
		e := m.gcQueue[0]
		for {
			r := m.regs.At(e.slot)
			if r.state != regEnded || r.number != e.number || m.listsEmpty(r) {
				break
			}
			if budget == 0 {
				return
			}
			budget--
			switch {
			case r.uncontended.head != none:
				m.gcHold(r.uncontended.head)
			case r.results[bySeqList].head != none:
				m.dropResult(r.results[bySeqList].head)
			default:
				m.dropResult(r.results[byRequestList].head)
			}
		}
		m.gcQueue = m.gcQueue[1:]
	}
	m.gcQueue = nil
}

// gcHold frees an uncontended hold of an ended registration. If the hold's delay is still running, the
// lock record stays to enforce it.
func (m *Machine) gcHold(h uint32) {
	a := m.acqs.At(h)
	lock, slot, d := a.lock, a.reg, m.delayAfterRegistration(h)
	l := m.locks.Mut(&m.cow, lock)
	l.holder, l.mode = none, 0
	m.dropAcquire(h)
	m.freeIfEmpty(slot)
	if d.until > 0 {
		m.extendDelay(lock, d)
	} else {
		m.removeLock(lock)
	}
}

// freeIfEmpty frees an ended registration if no acquire refers to it, and reports whether it did.
func (m *Machine) freeIfEmpty(slot uint32) bool {
	r := m.regs.At(slot)
	if r.state != regEnded || r.numRetained > 0 || !m.listsEmpty(r) {
		return false
	}
	m.regs.Remove(&m.cow, slot)
	return true
}

// listsEmpty reports whether r has no linked holds, waits or cached results.
func (m *Machine) listsEmpty(r *regRec) bool {
	return r.uncontended.head == none && r.contended.head == none && r.waits.head == none &&
		r.results[bySeqList].head == none && r.results[byRequestList].head == none
}

// gcSelector frees the holds of ended registrations in sel, so that GC cannot modify the span once it is
// frozen.
func (m *Machine) gcSelector(sel *Selector) {
	if len(m.gcQueue) == 0 {
		return
	}
	var dead []uint32
	m.eachLock(sel, func(_ uint32, l *lockRec) {
		if a, _ := m.garbageHold(l); a != nil {
			dead = append(dead, l.holder)
		}
	})
	for _, h := range dead {
		m.gcHold(h)
	}
}

// gcMovedSpan frees the registration list of at most one moved span that is older than Retention.Redirects.
func (m *Machine) gcMovedSpan() {
	if m.movedTrimmed == len(m.moved) || m.movedRecently(&m.moved[m.movedTrimmed]) {
		return
	}
	m.moved = slices.Clone(m.moved)
	m.moved[m.movedTrimmed].regs = nil
	m.movedTrimmed++
	m.discards[DiscardExpiredRedirect]++
}
