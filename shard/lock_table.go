package shard

// A lock has a record while it has a holder, a waiter or a lock-delay. Code that removes a hold, wait or
// delay must call settle afterwards to restore invariants 4 and 5.

// findLock returns the handle of a lock's record, which may be garbage, or none.
func (m *Machine) findLock(name string, hash uint64) uint32 {
	h32 := nameHash32(hash)
	return m.byName.Find(h32, func(h uint32) bool {
		l := m.locks.At(h)
		return l.hash == h32 && string(m.nameOf(l)) == name
	})
}

// findLiveLock frees a lock's garbage and returns its handle, or none if the lock is free.
func (m *Machine) touch(name string, hash uint64) uint32 {
	h := m.findLock(name, hash)
	if h == none {
		return none
	}
	l := m.locks.At(h)
	if a, _ := m.dead(l); a != nil {
		m.bury(l.holder)
		if h = m.findLock(name, hash); h == none {
			return none
		}
		l = m.locks.At(h)
	}
	if l.extra != none {
		if x := m.extras.At(l.extra); x.waiters == 0 && x.delayUntil != 0 && x.delayUntil <= m.time {
			if !m.undelay(h) {
				return none
			}
		}
	}
	return h
}

// addLock creates the record of a lock that has none.
func (m *Machine) addLock(name string, hash uint64) uint32 {
	h := m.locks.Add(&m.cow)
	*m.locks.Mut(&m.cow, h) = lockRec{cell: m.names.Add(&m.cow, name), length: uint16(len(name)), hash: nameHash32(hash), top: uint8(hash >> 56)}
	m.byName.Insert(nameHash32(hash), h)
	return h
}

// removeLock frees the record of a lock without holders or waiters.
func (m *Machine) removeLock(h uint32) {
	l := m.locks.At(h)
	m.byName.Remove(l.hash, h)
	m.names.Remove(l.cell, l.length)
	if l.extra != none {
		m.dropExtra(l.extra)
	}
	m.locks.Remove(&m.cow, h)
}

func (m *Machine) dropExtra(x uint32) {
	m.delays.drop(x)
	m.idle.drop(x)
	m.extras.Remove(&m.cow, x)
}

// ensureExt returns a lock's extension record for writing, creating it if needed.
func (m *Machine) extra(lock uint32) *extraRec {
	l := m.locks.Mut(&m.cow, lock)
	if l.extra == none {
		l.extra = m.extras.Add(&m.cow)
		x := m.extras.Mut(&m.cow, l.extra)
		x.lock = lock
		if l.holder != none {
			x.lastHolder, x.holders, x.used = l.holder, 1, 1
		}
	}
	return m.extras.Mut(&m.cow, l.extra)
}

// grant turns the unlinked acquire h into a hold with the next fencing token.
func (m *Machine) hold(lock, h uint32, permits uint32) {
	a := m.acqs.Mut(&m.cow, h)
	a.setState(acqGranted)
	a.token = m.nextTok
	m.nextTok++
	a.at, a.wall = m.time, m.wallMS
	a.lock, a.permits = lock, permits
	a.lprev, a.lnext = none, none
	l := m.locks.Mut(&m.cow, lock)
	l.mode = a.mode
	a.bits &^= contended
	if l.extra == none {
		l.holder = h
	} else {
		x := m.extras.Mut(&m.cow, l.extra)
		m.appendHolder(l, x, h)
		if a.mode != Exclusive {
			a.bits |= contended
		}
	}
	if a.mode != Exclusive {
		m.byToken.Insert(tokenHash(Token(a.token)), h)
	}
	m.enlist(h)
	m.holds++
}

// appendHolder appends h to the lock's list of holds.
func (m *Machine) appendHolder(l *lockRec, x *extraRec, h uint32) {
	a := m.acqs.Mut(&m.cow, h)
	a.lprev, a.lnext = x.lastHolder, none
	if x.lastHolder != none {
		m.acqs.Mut(&m.cow, x.lastHolder).lnext = h
	} else {
		l.holder = h
	}
	x.lastHolder = h
	x.holders++
	x.used += a.permits
}

// removeHolder unlinks a hold from its lock but not from its registration. The caller must settle the lock.
func (m *Machine) unhold(h uint32) {
	a := m.acqs.At(h)
	l := m.locks.Mut(&m.cow, a.lock)
	if a.mode != Exclusive {
		m.byToken.Remove(tokenHash(Token(a.token)), h)
	}
	if l.extra == none {
		l.holder = none
		return
	}
	x := m.extras.Mut(&m.cow, l.extra)
	prev, next := a.lprev, a.lnext
	x.holders--
	x.used -= a.permits
	if prev != none {
		m.acqs.Mut(&m.cow, prev).lnext = next
	} else {
		l.holder = next
	}
	if next != none {
		m.acqs.Mut(&m.cow, next).lprev = prev
	} else {
		x.lastHolder = prev
	}
}

// enqueue turns the unlinked acquire h into a wait and starts its timer.
func (m *Machine) enqueue(lock, h uint32, permits uint32, deadline int64) {
	x := m.extra(lock)
	w := m.waits.Add(&m.cow)
	*m.waits.Mut(&m.cow, w) = waitRec{deadline: deadline, place: x.enqueued, acq: h}
	x.enqueued++
	a := m.acqs.Mut(&m.cow, h)
	a.setState(acqWaiting)
	a.token = m.nextOrd
	m.nextOrd++
	a.at, a.wall = m.time, int64(w)
	a.lock, a.permits = lock, permits
	m.appendWaiter(x, h)
	m.enlist(h)
	m.waitN++
	m.deadlines.set(w, deadline)
}

// appendWaiter appends h to the lock's queue.
func (m *Machine) appendWaiter(x *extraRec, h uint32) {
	a := m.acqs.Mut(&m.cow, h)
	a.lprev, a.lnext = x.lastWaiter, none
	if x.lastWaiter != none {
		m.acqs.Mut(&m.cow, x.lastWaiter).lnext = h
	} else {
		x.firstWaiter = h
	}
	x.lastWaiter = h
	x.waiters++
}

// dequeue unlinks a wait from its lock but not from its registration. The caller must settle the lock.
func (m *Machine) dequeue(h uint32) {
	a := m.acqs.At(h)
	w := uint32(a.wall)
	x := m.extras.Mut(&m.cow, m.locks.At(a.lock).extra)
	prev, next := a.lprev, a.lnext
	if prev != none {
		m.acqs.Mut(&m.cow, prev).lnext = next
	} else {
		x.firstWaiter = next
	}
	if next != none {
		m.acqs.Mut(&m.cow, next).lprev = prev
	} else {
		x.lastWaiter = prev
	}
	x.waiters--
	if x.waiters == 0 {
		x.enqueued = 0
	}
	m.deadlines.drop(w)
	m.waits.Remove(&m.cow, w)
}

// extendLockDelay starts or extends a lock-delay. It never shortens one.
func (m *Machine) delayLock(lock uint32, until int64, token Token) {
	x := m.extra(lock)
	if until > x.delayUntil || until == x.delayUntil && token > x.delayToken {
		x.delayUntil, x.delayToken = until, token
	}
	m.retime(lock)
}

// clearLockDelay ends a lock-delay, settles the lock and reports whether its record still exists.
func (m *Machine) undelay(lock uint32) bool {
	x := m.extras.Mut(&m.cow, m.locks.At(lock).extra)
	x.delayUntil, x.delayToken = 0, 0
	m.settle(lock)
	return m.locks.At(lock).length != 0
}

// updateDelayTimer moves a lock-delay's timer to delayTimers if the lock has waiters, and otherwise to
// gcDelayTimers.
func (m *Machine) retime(lock uint32) {
	h := m.locks.At(lock).extra
	x := m.extras.At(h)
	if x.delayUntil != 0 && x.waiters > 0 {
		m.delays.set(h, x.delayUntil)
	} else {
		m.delays.drop(h)
	}
	if x.delayUntil != 0 && x.waiters == 0 {
		m.idle.set(h, x.delayUntil)
	} else {
		m.idle.drop(h)
	}
}

// settle grants the lock to the grantable waiters at the head of its queue, then frees its extension or
// record if no longer needed. It ignores a lock that is already freed.
func (m *Machine) settle(lock uint32) {
	l := m.locks.At(lock)
	if l.length == 0 {
		return
	}
	if l.extra == none {
		if l.holder == none {
			m.removeLock(lock)
		}
		return
	}
	l = m.locks.Mut(&m.cow, lock)
	x := m.extras.Mut(&m.cow, l.extra)
	for x.waiters > 0 {
		a := m.acqs.At(x.firstWaiter)
		if !m.fits(l, x, a.mode, a.permits) {
			break
		}
		m.grantWaiter(lock, x.firstWaiter)
	}
	switch {
	case x.holders == 0 && x.waiters == 0:
		l.mode, x.limit = 0, 0
		if x.delayUntil <= m.time {
			m.removeLock(lock)
			return
		}
	case x.holders == 0:
		l.mode = m.acqs.At(x.firstWaiter).mode
	case l.mode == Exclusive:
		m.setContended(l.holder, x.waiters > 0)
		if x.waiters == 0 {
			// An exclusive grant implies that no lock-delay remains, so the extension is unused.
			m.dropExtra(l.extra)
			l.extra = none
			return
		}
	}
	m.retime(lock)
}

// grantWaiter grants the lock to its first waiter, h, and emits EventGranted.
func (m *Machine) grantWaiter(lock, h uint32) {
	permits := m.acqs.At(h).permits
	m.dequeue(h)
	m.unlist(h)
	m.waitN--
	m.hold(lock, h, permits)
	a := m.acqs.At(h)
	r := m.regs.At(a.reg)
	m.event(Event{
		Kind: EventGranted, Session: r.session, Registration: r.number, Epoch: r.epoch,
		Acquire: m.acquireID(a), Name: string(m.nameOf(m.locks.At(lock))), Token: Token(a.token),
	})
}

// emitWaitEnded emits the event for a wait that ends without a grant.
func (m *Machine) emitEnded(h uint32, why Reason) {
	a := m.acqs.At(h)
	r := m.regs.At(a.reg)
	l := m.locks.At(a.lock)
	e := Event{
		Kind: EventEnded, Session: r.session, Registration: r.number, Epoch: r.epoch,
		Acquire: m.acquireID(a), Name: string(m.nameOf(l)), Reason: why,
	}
	if why == ReasonWaitOver {
		e.Holders = m.holdersOf(l)
	}
	m.event(e)
}
