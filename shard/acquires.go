package shard

// findAcquire returns the registration's acquire with that identity, or none.
// One about another name is returned only if there is none about this one: a
// session that used an identity for two names in two shards has both once they
// are in one. Outcomes whose time is over don't count.
func (m *Machine) findAcquire(slot uint32, id AcquireID, name string, hash uint64) uint32 {
	var other uint32
	h := m.byID.find(idHash(slot, id), func(h uint32) bool {
		a := m.acqs.at(h)
		if !m.identified(a, slot, id) || a.state() == acqOutcome && !m.remembers(a) {
			return false
		}
		if m.isNamed(a, name, hash) {
			return true
		}
		other = h
		return false
	})
	if h == none {
		return other
	}
	return h
}

// identified reports whether an acquire is the registration's with that
// identity.
func (m *Machine) identified(a *acqRec, slot uint32, id AcquireID) bool {
	if a.reg != slot {
		return false
	}
	if a.bits&byRequest != 0 {
		if mutantMixedRequests {
			return id.Seq == 0
		}
		return m.rids.at(uint32(a.id)).id == id.RequestID
	}
	return id.Seq != 0 && a.id == id.Seq
}

// known returns the registration's acquire with that identity about a name with
// that hash, also one whose time is over, or none.
func (m *Machine) known(slot uint32, id AcquireID, hash uint64) uint32 {
	return m.byID.find(idHash(slot, id), func(h uint32) bool {
		a := m.acqs.at(h)
		if !m.identified(a, slot, id) {
			return false
		}
		if a.state() == acqOutcome {
			return uint64(a.wall) == hash
		}
		return HashName(string(m.nameOf(m.locks.at(a.lock)))) == hash
	})
}

// newAcquire adds an acquire of a registration that has none with that identity
// about its name yet. It is in no list.
func (m *Machine) newAcquire(slot uint32, id AcquireID) uint32 {
	h := m.acqs.add(&m.cow)
	a := m.acqs.mut(&m.cow, h)
	a.reg = slot
	if id.Seq != 0 {
		a.id = id.Seq
	} else {
		rid := m.rids.add(&m.cow)
		m.rids.mut(&m.cow, rid).id = id.RequestID
		a.id = uint64(rid)
		a.bits |= byRequest
	}
	m.byID.insert(idHash(slot, id), h)
	return h
}

// dropAcquire takes an acquire out of its registration and forgets it. Its
// name must have been dealt with.
func (m *Machine) dropAcquire(h uint32) {
	a := m.acqs.at(h)
	m.byID.remove(idHash(a.reg, m.acquireID(a)), h)
	if a.bits&kept != 0 {
		m.regs.mut(&m.cow, a.reg).kept--
	} else {
		m.unlist(h)
	}
	if a = m.acqs.at(h); tokenRemembered(a) {
		m.byToken.remove(tokenHash(Token(a.token)), h)
	}
	if a.bits&byRequest != 0 {
		m.rids.remove(&m.cow, uint32(a.id))
	}
	m.acqs.remove(&m.cow, h)
}

// listOf returns the registration's list that the acquire belongs in, by its
// state and bits, and the count that goes with it.
func listOf(r *regRec, a *acqRec) (*list, *uint32) {
	switch a.state() {
	case acqGranted:
		if a.bits&contended != 0 {
			return &r.contended, &r.contends
		}
		return &r.plain, nil
	case acqWaiting:
		return &r.waits, &r.waiting
	case acqOutcome:
		k := bySeqList
		if a.bits&byRequest != 0 {
			k = byRIDList
		}
		return &r.outcomes[k], &r.remembered[k]
	}
	panic("shard: an acquire without a state has no list")
}

// enlist appends the acquire to the list that its state calls for.
func (m *Machine) enlist(h uint32) {
	a := m.acqs.mut(&m.cow, h)
	r := m.regs.mut(&m.cow, a.reg)
	l, n := listOf(r, a)
	if n != nil {
		*n++
	}
	if a.state() == acqGranted {
		r.holds++
		m.armCollection(h)
	}
	r.checksum += a.checksum()
	a.prev, a.next = l.tail, none
	if l.tail != none {
		m.acqs.mut(&m.cow, l.tail).next = h
	} else {
		l.head = h
	}
	l.tail = h
}

// unlist takes the acquire out of that list.
func (m *Machine) unlist(h uint32) {
	a := m.acqs.at(h)
	prev, next := a.prev, a.next
	r := m.regs.mut(&m.cow, a.reg)
	l, n := listOf(r, a)
	if n != nil {
		*n--
	}
	if a.state() == acqGranted {
		r.holds--
		m.uncollected.drop(h)
	}
	r.checksum -= a.checksum()
	if prev != none {
		m.acqs.mut(&m.cow, prev).next = next
	} else {
		l.head = next
	}
	if next != none {
		m.acqs.mut(&m.cow, next).prev = prev
	} else {
		l.tail = prev
	}
}

// setContended moves a hold between its registration's two lists of holds.
func (m *Machine) setContended(h uint32, on bool) {
	a := m.acqs.at(h)
	if (a.bits&contended != 0) == on {
		return
	}
	m.unlist(h)
	a = m.acqs.mut(&m.cow, h)
	a.bits ^= contended
	m.enlist(h)
}

// remembers reports whether an outcome is still remembered by rule.
func (s *state) remembers(a *acqRec) bool {
	return a.at > s.time-OutcomeRetention && s.regs.at(a.reg).state == regLive
}

// remember turns an acquire that is in no list of its registration and has
// nothing to do with its name any more into an outcome.
func (m *Machine) remember(h uint32, hash uint64, why Reason, status Status, code limitCode) {
	a := m.acqs.mut(&m.cow, h)
	if a.bits&byRequest == 0 && isDone(a.id, m.regs.at(a.reg).firstIncompleteSeq, a.token, why) {
		m.byID.remove(idHash(a.reg, m.acquireID(a)), h)
		m.acqs.remove(&m.cow, h)
		return
	}
	a.setState(acqOutcome)
	m.setPollDeadline(h, 0)
	a.bits &^= contended
	a.at, a.wall = m.time, int64(hash)
	a.lock, a.delay = none, 0
	a.permits = uint32(why) | uint32(status)<<8 | uint32(code)<<16
	a.lprev, a.lnext = m.outcomes.tail, none
	if m.outcomes.tail != none {
		m.acqs.mut(&m.cow, m.outcomes.tail).lnext = h
	} else {
		m.outcomes.head = h
	}
	m.outcomes.tail = h
	m.enlist(h)
	if tokenRemembered(m.acqs.at(h)) {
		m.byToken.insert(tokenHash(Token(m.acqs.at(h).token)), h)
	}
}

// isDone reports whether first_incomplete_seq lets the outcome of an acquire with that seq go.
// It does not where the acquire held its name until somebody else ended that: since
// first_incomplete_seq passes holds, its session may not know yet, and a release that comes then
// must not be told that it was in time.
func isDone(seq, firstIncompleteSeq, token uint64, why Reason) bool {
	return seq != 0 && seq < firstIncompleteSeq && (token == 0 || releasedFor(why))
}

// tokenRemembered: the outcome of a hold that a unary call had, to be found by
// its token.
func tokenRemembered(a *acqRec) bool {
	return a.state() == acqOutcome && a.bits&byRequest != 0 && a.token != 0
}

// forget drops an outcome.
func (m *Machine) forget(h uint32) {
	a := m.acqs.at(h)
	prev, next, slot := a.lprev, a.lnext, a.reg
	if prev != none {
		m.acqs.mut(&m.cow, prev).lnext = next
	} else {
		m.outcomes.head = next
	}
	if next != none {
		m.acqs.mut(&m.cow, next).lprev = prev
	} else {
		m.outcomes.tail = prev
	}
	m.dropAcquire(h)
	m.freeIfEmpty(slot)
}

// raiseFirstIncompleteSeq forgets the outcomes of seqs that a session is done with, but for
// what it may not know yet: by looking each up, or by going through the list,
// whichever is shorter.
func (m *Machine) raiseFirstIncompleteSeq(slot uint32, to uint64) {
	r := m.regs.at(slot)
	from := r.firstIncompleteSeq
	if to <= from {
		return
	}
	m.regs.mut(&m.cow, slot).firstIncompleteSeq = to
	n := uint64(m.regs.at(slot).remembered[bySeqList])
	if n == 0 {
		return
	}
	if to-from <= n {
		for seq := max(from, 1); seq < to; seq++ {
			m.forgetDone(slot, AcquireID{Seq: seq}, to)
		}
		return
	}
	for h := m.regs.at(slot).outcomes[bySeqList].head; h != none; {
		a := m.acqs.at(h)
		next := a.next
		if isDone(a.id, to, a.token, a.reason()) {
			m.forget(h)
		}
		h = next
	}
}

// forgetDone forgets every outcome with that identity that first_incomplete_seq lets go.
func (m *Machine) forgetDone(slot uint32, id AcquireID, firstIncompleteSeq uint64) {
	for {
		h := m.byID.find(idHash(slot, id), func(h uint32) bool {
			a := m.acqs.at(h)
			return a.state() == acqOutcome && m.identified(a, slot, id) && isDone(id.Seq, firstIncompleteSeq, a.token, a.reason())
		})
		if h == none {
			return
		}
		m.forget(h)
	}
}

// rememberedBy counts a registration's outcomes. The count includes some whose
// time is over only while it is below limit.
func (m *Machine) rememberedBy(slot uint32, limit uint32) uint32 {
	r := m.regs.at(slot)
	if r.remembered[0]+r.remembered[1] < limit {
		return r.remembered[0] + r.remembered[1]
	}
	for k := range r.outcomes {
		for {
			h := m.regs.at(slot).outcomes[k].head
			if h == none || m.remembers(m.acqs.at(h)) {
				break
			}
			m.forget(h)
		}
	}
	r = m.regs.at(slot)
	return r.remembered[0] + r.remembered[1]
}
