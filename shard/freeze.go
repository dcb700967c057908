package shard

import (
	"cmp"
	"slices"

	"github.com/cespare/xxhash/v2"
)

// The source's side of a migration. Freezing writes nothing to the names of the
// slice: it finds them, by a scan over the lock records, and takes their timers
// away. From then on every command that names one of them is answered before it
// looks at it, and what ends a registration leaves its holds and waits there as
// they are, marked (keep). So the lists made when the slice was frozen stay
// valid until it is unfrozen or purged.

func (m *Machine) freeze(h *Migration, res *Result) {
	sel := h.Selector.clone()
	i := slices.IndexFunc(m.frozen, func(f frozenRec) bool { return f.sel.Overlaps(sel) })
	switch {
	case !Covers(m.owns, sel):
		res.Status = StatusNotOwner
		return
	case i >= 0 && !mutantFrozenTwice:
		res.Status, res.Shard = StatusFrozen, m.frozen[i].to
		return
	case m.tooMany(len(m.frozen)+1, limitFrozenSlices, res),
		m.tooMany(len(Without(m.owns, sel)), limitSelectors, res):
		return
	}
	f := frozenRec{migration: h.ID, slice: h.Slice, to: h.Peer, sel: sel}
	m.clearLeftovers(&f.sel)
	m.collect(&f)
	for _, l := range h.Left {
		slot, ok := m.numbers[l.Registration]
		if !ok || m.regs.at(slot).epoch != l.Epoch || l.Left < 0 || l.Left > m.regs.at(slot).ttl {
			continue
		}
		if first, end := f.of(l.Registration); first < end {
			f.left = append(f.left, Remaining{Registration: l.Registration, Left: l.Left})
		}
	}
	slices.SortStableFunc(f.left, func(a, b Remaining) int { return cmp.Compare(a.Registration, b.Registration) })
	f.left = slices.CompactFunc(f.left, func(a, b Remaining) bool { return a.Registration == b.Registration })
	m.frozen = append(slices.Clone(m.frozen), f)
	m.suspend(&f)
	m.settleSlice(h, SliceFrozen)
	m.tellMembers(&f, ChangeFrozen)
}

// each calls yield with the records of names in use that a selector contains,
// in no particular order. The upper byte of the hash in each record spares most
// names of other slices a look.
func (s *state) each(sel *Selector, yield func(h uint32, l *lockRec, hash uint64)) {
	first, last := uint8(sel.HashFirst>>56), uint8(sel.HashLast>>56)
	for k, page := range s.locks.pages {
		for i := range page {
			l := &page[i]
			if l.length == 0 || l.top < first || l.top > last {
				continue
			}
			name := s.nameOf(l)
			if hash := xxhash.Sum64(name); hash >= sel.HashFirst && hash <= sel.HashLast && selects(sel, name) {
				yield(uint32(k<<pageShift|i), l, hash)
			}
		}
	}
}

// clearLeftovers removes from a selector what is over by rule, so that only
// what is frozen stays in place.
func (m *Machine) clearLeftovers(sel *Selector) {
	if len(m.leftovers) == 0 {
		return
	}
	var dead []uint32
	m.each(sel, func(_ uint32, l *lockRec, _ uint64) {
		if a, _ := m.dead(l); a != nil {
			dead = append(dead, l.holder)
		}
	})
	for _, h := range dead {
		m.bury(h)
	}
}

// collect finds what is in a slice.
func (m *Machine) collect(f *frozenRec) {
	f.locks, f.members = nil, nil
	m.each(&f.sel, func(h uint32, l *lockRec, _ uint64) {
		v, ok := m.look(l)
		if !ok {
			return // free by rule: it may be removed at any time
		}
		f.locks = append(f.locks, h)
		for _, first := range []uint32{v.holder, v.waiter} {
			for a := first; a != none; a = m.acqs.at(a).lnext {
				r := m.acqs.at(a)
				f.members = append(f.members, member{m.regs.at(r.reg).number, r.token, r.checksum(), a, r.state() == acqWaiting})
				if l.extra == none {
					break
				}
			}
		}
	})
	slices.SortFunc(f.members, func(a, b member) int {
		switch {
		case a.reg != b.reg:
			return cmp.Compare(a.reg, b.reg)
		case a.waits != b.waits:
			if b.waits {
				return -1
			}
			return 1
		case a.token != b.token:
			return cmp.Compare(a.token, b.token)
		}
		return m.order(m.acqs.at(a.acq), m.acqs.at(b.acq))
	})
}

// order compares two holds by token, or two waits by their place among all waits.
// Holds that came from different shards may have the same token.
func (m *Machine) order(a, b *acqRec) int {
	if a.token != b.token {
		return cmp.Compare(a.token, b.token)
	}
	return slices.Compare(m.nameOf(m.locks.at(a.lock)), m.nameOf(m.locks.at(b.lock)))
}

// suspend takes the timers of a frozen slice away: nothing is due there.
func (m *Machine) suspend(f *frozenRec) {
	for _, h := range f.locks {
		if x := m.locks.at(h).extra; x != none {
			m.delays.drop(x)
			m.idle.drop(x)
		}
	}
	for _, x := range f.members {
		m.uncollected.drop(x.acq)
		if x.waits {
			m.deadlines.drop(uint32(m.acqs.at(x.acq).wall))
		}
	}
}

// resume gives them back.
func (m *Machine) resume(f *frozenRec) {
	for _, h := range f.locks {
		if m.locks.at(h).extra != none {
			m.retime(h)
		}
	}
	for _, x := range f.members {
		m.armCollection(x.acq)
		if x.waits {
			w := uint32(m.acqs.at(x.acq).wall)
			m.deadlines.set(w, m.waits.at(w).deadline)
		}
	}
}

// tellMembers makes a change of the whole slice news for each live registration
// that has something in it.
func (m *Machine) tellMembers(f *frozenRec, what Change) {
	var last Registration
	sel := f.sel
	for _, x := range f.members {
		if x.reg == last {
			continue
		}
		last = x.reg
		if slot, ok := m.numbers[x.reg]; ok {
			m.news(slot, f.seqs(x.reg), EpochEvent{Change: what, Selector: &sel, Shard: f.to}, 0)
		}
	}
}

// keep takes what an ending registration has in frozen slices out of its lists
// and marks it: it stays in the way until the slice is unfrozen or imported.
func (m *Machine) keep(slot uint32) {
	number := m.regs.at(slot).number
	for i := range m.frozen {
		f := &m.frozen[i]
		first, end := f.of(number)
		for _, x := range f.members[first:end] {
			if x.waits {
				m.emitEnded(x.acq, ReasonRegistrationEnded)
			}
			m.unlist(x.acq)
			a := m.acqs.mut(&m.cow, x.acq)
			a.bits = a.bits&^contended | kept
			m.regs.mut(&m.cow, slot).kept++
		}
	}
}

// endMarked ends what was marked in a slice that is served again: first all of
// it goes, then the names pass on, so that none goes to a waiter who is marked.
func (m *Machine) endMarked(members []member) {
	touched := m.touched[:0]
	for _, x := range members {
		a := m.acqs.at(x.acq)
		if a.bits&kept == 0 {
			continue
		}
		touched = append(touched, a.lock)
		slot := a.reg
		if a.state() == acqGranted {
			m.endContended(x.acq)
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

// takeFrozen takes a slice out of the list of those that are frozen.
func (m *Machine) takeFrozen(h *Migration) frozenRec {
	i := slices.IndexFunc(m.frozen, func(f frozenRec) bool { return f.migration == h.ID && f.slice == h.Slice })
	f := m.frozen[i]
	m.frozen = slices.Delete(slices.Clone(m.frozen), i, i+1)
	return f
}

// unfreeze serves a slice again that its destination has rejected.
func (m *Machine) unfreeze(h *Migration) {
	f := m.takeFrozen(h)
	m.settleSlice(h, SliceUnfrozen)
	m.resume(&f)
	m.tellMembers(&f, ChangeUnfrozen)
	m.endMarked(f.members)
}

// purge removes a slice that its destination has imported.
func (m *Machine) purge(h *Migration) {
	f := m.takeFrozen(h)
	m.settleSlice(h, SlicePurged)
	m.sendOff(&f)
}

// sendOff removes a slice whose names are another shard's.
func (m *Machine) sendOff(f *frozenRec) {
	m.crossed(f.sel)
	m.owns = Without(m.owns, f.sel)
	v := movedRec{migration: f.migration, slice: f.slice, to: f.to, sel: f.sel, at: m.time}
	for _, x := range f.members {
		// Also those that have ended since: the slice may have been taken in before that.
		if n := len(v.regs); n == 0 || v.regs[n-1] != x.reg {
			v.regs = append(v.regs, x.reg)
		}
	}
	m.removeAll(f)
	m.moved = append(slices.Clone(m.moved), v)
	if n := len(m.moved) - int(m.limits.MovedSlices); n > 0 {
		m.moved = m.moved[n:]
		m.movedBare = max(m.movedBare-n, 0)
	}
	m.tellMembers(f, ChangeMoved)
}

// removeAll forgets what was collected of a slice.
func (m *Machine) removeAll(f *frozenRec) {
	for _, x := range f.members {
		m.removeMember(x.acq)
	}
	for _, lock := range f.locks {
		m.removeLock(lock)
	}
}

// removeMember forgets a hold or wait whose name is about to be removed.
func (m *Machine) removeMember(h uint32) {
	a := m.acqs.at(h)
	live := a.bits&kept == 0
	slot := a.reg
	if a.state() == acqGranted {
		if a.mode != Exclusive {
			m.byToken.remove(tokenHash(Token(a.token)), h)
		}
		if live {
			m.holds--
		}
	} else {
		m.waits.remove(&m.cow, uint32(a.wall))
		if live {
			m.waitN--
		}
	}
	m.dropAcquire(h)
	m.freeIfEmpty(slot)
}

// forgetMoved drops the registrations of the oldest moved slice that still has
// them, once their time is over.
func (m *Machine) forgetMoved() {
	if m.movedBare == len(m.moved) || m.remembersMoved(&m.moved[m.movedBare]) {
		return
	}
	m.moved = slices.Clone(m.moved)
	m.moved[m.movedBare].regs = nil
	m.movedBare++
}
