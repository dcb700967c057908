package shard

// findAcquire returns the registration's acquire with the given ID, or none. It ignores expired cached
// results.
//
// An acquire of the named lock takes precedence over one of another lock. Both can exist if a session used
// one ID on two shards and a migration then merged them.
func (m *Machine) findAcquire(slot uint32, id AcquireID, name string, hash uint64) uint32 {
	var other uint32
	h := m.byID.Find(m.idHash(slot, id), func(h uint32) bool {
		a := m.acqs.At(h)
		if !m.matchesID(a, slot, id) || a.state() == acqCached && !m.resultLive(a) {
			return false
		}
		if m.matchesName(a, name, hash) {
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

// matchesID reports whether the acquire has the given registration and ID.
func (m *Machine) matchesID(a *acqRec, slot uint32, id AcquireID) bool {
	if a.reg != slot {
		return false
	}
	if a.bits&flagRequestID != 0 {
		return m.requests.At(uint32(a.id)).id == id.RequestID
	}
	return id.Seq != 0 && a.id == id.Seq
}

// findAcquireExact returns the acquire with the given registration, ID and name hash, or none. Unlike
// findAcquire, it includes expired cached results.
func (m *Machine) findAcquireExact(slot uint32, id AcquireID, hash uint64) uint32 {
	return m.byID.Find(m.idHash(slot, id), func(h uint32) bool {
		a := m.acqs.At(h)
		if !m.matchesID(a, slot, id) {
			return false
		}
		if a.state() == acqCached {
			return uint64(a.aux) == hash
		}
		return HashName(string(m.nameOf(m.locks.At(a.lock)))) == hash
	})
}

// newAcquire allocates and indexes an acquire without linking it into any list. The combination of
// registration, ID and lock name must be new.
func (m *Machine) newAcquire(slot uint32, id AcquireID) uint32 {
	h := m.acqs.Add(&m.cow)
	a := m.acqs.Mut(&m.cow, h)
	a.reg = slot
	if id.Seq != 0 {
		a.id = id.Seq
	} else {
		rid := m.requests.Add(&m.cow)
		m.requests.Mut(&m.cow, rid).id = id.RequestID
		a.id = uint64(rid)
		a.bits |= flagRequestID
	}
	m.byID.Insert(m.idHash(slot, id), h)
	return h
}

// dropAcquire unlinks an acquire from its registration and frees it. The caller must unlink it from its lock.
func (m *Machine) dropAcquire(h uint32) {
	a := m.acqs.At(h)
	m.byID.Remove(m.idHash(a.reg, m.acquireID(a)), h)
	if a.bits&flagRetained != 0 {
		m.regs.Mut(&m.cow, a.reg).numRetained--
	} else {
		m.unlinkFromRegistration(h)
	}
	m.setOptions(h, acquireOptions{})
	if a = m.acqs.At(h); resultIndexedByToken(a) {
		m.byToken.Remove(m.tokenHash(Token(a.token)), h)
	}
	if a.bits&flagRequestID != 0 {
		m.requests.Remove(&m.cow, uint32(a.id))
	}
	m.acqs.Remove(&m.cow, h)
}

// listOf returns the registration's list for acquires in the given acquire's state, and that list's length
// counter if it has one.
func listOf(r *regRec, a *acqRec) (*list, *uint32) {
	switch a.state() {
	case acqGranted:
		if a.bits&flagContended != 0 {
			return &r.contended, &r.numContended
		}
		return &r.uncontended, nil
	case acqWaiting:
		return &r.waits, &r.numWaits
	case acqCached:
		k := bySeqList
		if a.bits&flagRequestID != 0 {
			k = byRequestList
		}
		return &r.results[k], &r.numResults[k]
	}
	panic("shard: acquire has no state")
}

// linkToRegistration appends an acquire to its registration's list for its state, and updates the counters.
func (m *Machine) linkToRegistration(h uint32) {
	a := m.acqs.Mut(&m.cow, h)
	r := m.regs.Mut(&m.cow, a.reg)
	l, n := listOf(r, a)
	if n != nil {
		*n++
	}
	if a.state() == acqGranted {
		r.numHolds++
		m.armCollection(h)
	}
	r.checksum += a.checksum()
	m.countAcquire(h, 1)
	m.countOptions(r, h, 1)
	acquireChain.push(&m.acqs, &m.cow, &l.head, &l.tail, h)
}

// unlinkFromRegistration reverses linkToRegistration.
func (m *Machine) unlinkFromRegistration(h uint32) {
	a := m.acqs.At(h)
	r := m.regs.Mut(&m.cow, a.reg)
	l, n := listOf(r, a)
	if n != nil {
		*n--
	}
	if a.state() == acqGranted {
		r.numHolds--
		m.uncollected.drop(h)
	}
	r.checksum -= a.checksum()
	m.countAcquire(h, -1)
	m.countOptions(r, h, -1)
	acquireChain.remove(&m.acqs, &m.cow, &l.head, &l.tail, h)
}

// setContended moves a hold between its registration's contended and uncontended lists.
func (m *Machine) setContended(h uint32, on bool) {
	a := m.acqs.At(h)
	if (a.bits&flagContended != 0) == on {
		return
	}
	m.unlinkFromRegistration(h)
	a = m.acqs.Mut(&m.cow, h)
	a.bits ^= flagContended
	m.linkToRegistration(h)
}
