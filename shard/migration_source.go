package shard

import (
	"cmp"
	"slices"

	"github.com/cespare/xxhash/v2"
)

// This file is the source side of a migration. A freeze scans the lock records for the span's holds and waits
// and stops their timers. The span is then immutable (invariant 13): commands on its names are rejected, and
// an ending registration leaves its acquires in place. The handles collected at the freeze therefore stay
// valid until the span is unfrozen or purged. The destination keeps an incoming span frozen in the same way.

func (m *Machine) freeze(h *Migration, res *Result) {
	sel := h.Selector.clone()
	i := slices.IndexFunc(m.frozen, func(f frozenSpan) bool { return f.sel.Overlaps(sel) })
	switch {
	case !Covers(m.owns, sel):
		res.Status = StatusNotOwner
		return
	case i >= 0:
		res.Status, res.Shard = StatusFrozen, m.frozen[i].destination()
		return
	case m.exceedsLimit(len(m.frozen)+1, limitFrozenSpans, res),
		m.exceedsLimit(len(Without(m.owns, sel)), limitSelectors, res):
		return
	}
	m.gcSelector(&sel)
	m.addFrozen(frozenSpan{migration: h.ID, span: h.Span, peer: h.Peer, sel: sel})
	m.setSpanState(h, SpanFrozen)
}

// addFrozen collects a span's members, stops their timers and adds it to m.frozen.
func (m *Machine) addFrozen(f frozenSpan) {
	m.collectMembers(&f)
	m.suspendTimers(&f)
	m.frozen = append(slices.Clone(m.frozen), f)
}

// SpanSessions returns the sessions that have holds or waits in a frozen span, with their live or ended registrations.
func (m *Machine) SpanSessions(migration uint64, span uint32) map[SessionID]Registration {
	out := make(map[SessionID]Registration)
	for _, x := range m.frozen[m.frozenIndex(migration, span)].members {
		out[m.regs.At(m.acqs.At(x.acq).reg).session] = x.reg
	}
	return out
}

// frozenIndex returns the index of a span in s.frozen, or -1.
func (s *state) frozenIndex(migration uint64, span uint32) int {
	return slices.IndexFunc(s.frozen, func(f frozenSpan) bool { return f.migration == migration && f.span == span })
}

// eachLock calls yield for every lock record in sel, in no particular order. The top hash byte in each record
// avoids hashing most names outside the range.
func (s *state) eachLock(sel *Selector, yield func(h uint32, l *lockRec)) {
	first, last := uint8(sel.HashFirst>>56), uint8(sel.HashLast>>56)
	for h := uint32(1); h < s.locks.End(); h++ {
		l := s.locks.At(h)
		if l.length == 0 || l.hashTop < first || l.hashTop > last {
			continue
		}
		name := s.nameOf(l)
		if hash := xxhash.Sum64(name); hash >= sel.HashFirst && hash <= sel.HashLast && matchesPrefixes(sel, name) {
			yield(h, l)
		}
	}
}

// collectMembers fills f.locks and f.members with the locks, holds and waits in f.sel.
func (m *Machine) collectMembers(f *frozenSpan) {
	f.locks, f.members = nil, nil
	m.eachLock(&f.sel, func(h uint32, l *lockRec) {
		v, ok := m.logicalLock(l)
		if !ok {
			return // skip a logically free lock: GC may free its record while the span is frozen
		}
		f.locks = append(f.locks, h)
		for _, first := range []uint32{v.holder, v.waiter} {
			for a := first; a != none; a = m.acqs.At(a).lnext {
				r := m.acqs.At(a)
				f.members = append(f.members, spanMember{
					reg: m.regs.At(r.reg).number, seq: r.checksum(), acq: a, waits: r.state() == acqWaiting,
				})
				if l.ext == none {
					break
				}
			}
		}
	})
	slices.SortFunc(f.members, func(a, b spanMember) int {
		switch {
		case a.reg != b.reg:
			return cmp.Compare(a.reg, b.reg)
		case a.waits && !b.waits:
			return 1
		case b.waits && !a.waits:
			return -1
		}
		return m.compareAcquires(m.acqs.At(a.acq), m.acqs.At(b.acq))
	})
}

// compareAcquires orders two holds by token or two waits by arrival. The lock name breaks ties, since holds
// imported from different shards can have equal tokens.
func (m *Machine) compareAcquires(a, b *acqRec) int {
	if a.token != b.token {
		return cmp.Compare(a.token, b.token)
	}
	return slices.Compare(m.nameOf(m.locks.At(a.lock)), m.nameOf(m.locks.At(b.lock)))
}

// suspendTimers stops the wait, poll and lock-delay timers of a frozen span.
func (m *Machine) suspendTimers(f *frozenSpan) {
	for _, h := range f.locks {
		if x := m.locks.At(h).ext; x != none {
			m.delayTimers.drop(x)
			m.gcDelayTimers.drop(x)
		}
	}
	for _, x := range f.members {
		m.uncollected.drop(x.acq)
		if x.waits {
			m.waitTimers.drop(uint32(m.acqs.At(x.acq).aux))
		}
	}
}

// resumeTimers restarts the timers of an unfrozen span with their original deadlines.
func (m *Machine) resumeTimers(f *frozenSpan) {
	for _, h := range f.locks {
		if m.locks.At(h).ext != none {
			m.updateDelayTimer(h)
		}
	}
	for _, x := range f.members {
		m.armCollection(x.acq)
		if x.waits {
			w := uint32(m.acqs.At(x.acq).aux)
			m.waitTimers.set(w, m.waits.At(w).deadline)
		}
	}
}

// notifyMembers raises the epoch of each live registration with a hold or wait in the span. kind is EventMoved or
// EventImported.
func (m *Machine) notifyMembers(f *frozenSpan, kind EventKind, leases spanLeases) {
	var last Registration
	sel, discarded := f.sel, kind == EventMoved && m.cmd.Kind == KindAssign
	for _, x := range f.members {
		if x.reg == last {
			continue
		}
		last = x.reg
		if slot, ok := m.regByNumber[x.reg]; ok {
			m.regs.Mut(&m.cow, slot).lastUsed = m.time // the session must learn of the change before an idle timeout
			if kind == EventImported {
				m.setCheckpoint(slot, 0) // the other shard may have promised more (invariant 17)
			}
			m.raiseEpoch(slot, f.seqs(x.reg), Event{
				Kind: kind, Selector: &sel, Shard: f.peer, LeaseRemaining: leases.remaining(m.regs.At(slot)),
				LosesHolds: discarded && !x.waits, // holds precede waits
			})
		}
	}
}

// retainFrozen keeps an ending registration's frozen holds and waits, because a frozen span is immutable
// (invariant 13). They are unlinked from the registration and flagged as retained, but stay on their locks
// until the span is unfrozen, purged or activated.
func (m *Machine) retainFrozen(slot uint32) {
	number := m.regs.At(slot).number
	for i := range m.frozen {
		for _, x := range m.frozen[i].membersOf(number) {
			if x.waits {
				m.emitWaitEnded(x.acq, ReasonRegistrationEnded, StatusOK)
			}
			m.unlinkFromRegistration(x.acq)
			a := m.acqs.Mut(&m.cow, x.acq)
			a.bits = a.bits&^flagContended | flagRetained
			m.regs.Mut(&m.cow, slot).numRetained++
		}
	}
}

// endRetained ends the holds and waits of ended registrations in a span that was just unfrozen or activated.
// It removes all of them before granting, so that no lock goes to an ended registration.
func (m *Machine) endRetained(f *frozenSpan, leases spanLeases) {
	touched := m.touched[:0]
	for _, x := range f.members {
		a := m.acqs.At(x.acq)
		if a.bits&flagRetained == 0 {
			continue
		}
		touched = append(touched, a.lock)
		slot := a.reg
		if a.state() == acqGranted {
			r := m.regs.At(slot)
			endedAt := r.endedAt
			if f.incoming && r.ttl != 0 { // the registration ended here, not at the source
				// The close or revocation may have missed the source, which then renewed the hold until the purge.
				endedAt = m.time + leases.remaining(r)
			}
			m.endContended(x.acq, m.delayAfter(x.acq, endedAt, r.reason))
		} else {
			m.dequeue(x.acq)
			m.dropAcquire(x.acq)
		}
		m.freeIfEmpty(slot)
	}
	for _, lock := range touched {
		m.settle(lock)
	}
	m.touched = touched[:0]
}

// takeFrozen removes a span from m.frozen and returns it.
func (m *Machine) takeFrozen(h *Migration) frozenSpan {
	i := m.frozenIndex(h.ID, h.Span)
	f := m.frozen[i]
	m.frozen = slices.Delete(slices.Clone(m.frozen), i, i+1)
	return f
}

// unfreeze starts serving a span: an outgoing one that the destination has rejected, or an incoming one that the source
// has purged.
func (m *Machine) unfreeze(h *Migration) {
	f, leases := m.takeFrozen(h), newSpanLeases(h.Leases)
	m.resumeTimers(&f)
	if f.incoming {
		m.setSpanState(h, SpanActive)
		m.notifyMembers(&f, EventImported, leases)
	} else {
		m.setSpanState(h, SpanUnfrozen)
	}
	m.endRetained(&f, leases)
}

// purge removes a span that its destination has imported.
func (m *Machine) purge(h *Migration) {
	f := m.takeFrozen(h)
	m.setSpanState(h, SpanPurged)
	m.disownSpan(&f)
}

// disownSpan deletes a span's locks, records a redirect to its destination and notifies its sessions.
func (m *Machine) disownSpan(f *frozenSpan) {
	m.recordOwnershipChange(f.sel)
	m.owns = Without(m.owns, f.sel)
	v := movedSpan{to: f.peer, sel: f.sel, at: m.time}
	for _, x := range f.members {
		// Include ended registrations: the destination may have imported their holds before they ended.
		if n := len(v.regs); n == 0 || v.regs[n-1] != x.reg {
			v.regs = append(v.regs, x.reg)
		}
	}
	m.removeAll(f)
	m.moved = append(slices.Clone(m.moved), v)
	// A close needs the recent redirects to find the migrated holds of its session.
	for len(m.moved) > int(m.limits.MovedSpans) && !m.movedRecently(&m.moved[0]) {
		m.discards[DiscardEvictedRedirect]++
		m.moved = m.moved[1:]
		m.movedTrimmed = max(m.movedTrimmed-1, 0)
	}
	m.notifyMembers(f, EventMoved, nil)
}

// removeAll frees the locks, holds and waits collected in f.
func (m *Machine) removeAll(f *frozenSpan) {
	for _, x := range f.members {
		m.removeMember(x.acq)
	}
	for _, lock := range f.locks {
		m.removeLock(lock)
	}
}

// removeMember frees a hold or wait without unlinking it from its lock, which the caller frees next.
func (m *Machine) removeMember(h uint32) {
	a := m.acqs.At(h)
	live := a.bits&flagRetained == 0
	slot := a.reg
	if a.state() == acqGranted {
		if a.mode != Exclusive {
			m.byToken.Remove(m.tokenHash(Token(a.token)), h)
		}
		if live {
			m.numHolds--
		}
	} else {
		m.waits.Remove(&m.cow, uint32(a.aux))
		if live {
			m.numWaits--
		}
	}
	m.dropAcquire(h)
	m.freeIfEmpty(slot)
}
