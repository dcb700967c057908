package shard

// A lock has a record while it has a holder, a waiter or a delay. Code that removes one of these must
// call Machine.settle afterwards, which grants the lock to unblocked waiters and frees unused records
// (invariants 4 and 5).

// findLock returns the handle of a lock's record, or none. The record may belong to a free lock that awaits
// GC.
func (m *Machine) findLock(name string) uint32 {
	return m.byName.Find(m.indexKey.String(name), func(h uint32) bool {
		return string(m.nameOf(m.locks.At(h))) == name
	})
}

// findLiveLock is like findLock, but first removes a hold of an ended registration, or an elapsed lock-delay,
// that awaits GC. It returns none if the lock is then free.
func (m *Machine) findLiveLock(name string) uint32 {
	h := m.findLock(name)
	if h == none {
		return none
	}
	l := m.locks.At(h)
	if a, _ := m.garbageHold(l); a != nil {
		m.gcHold(l.holder)
		if h = m.findLock(name); h == none {
			return none
		}
		l = m.locks.At(h)
	}
	if l.ext != none {
		if x := m.exts.At(l.ext); x.waiters == 0 && x.delay.until != 0 && x.delay.until <= m.time {
			if !m.clearDelay(h) {
				return none
			}
		}
	}
	return h
}

// addLock creates the record of a lock that has none.
func (m *Machine) addLock(name string, hash uint64) uint32 {
	h, h32 := m.locks.Add(&m.cow), m.indexKey.String(name)
	*m.locks.Mut(&m.cow, h) = lockRec{
		cell: m.names.Add(&m.cow, name), length: uint16(len(name)), hash: h32, hashTop: uint8(hash >> 56),
	}
	m.byName.Insert(h32, h)
	m.inNameOrder.Insert(h)
	return h
}

// removeLock frees the record of a lock without holders or waiters.
func (m *Machine) removeLock(h uint32) {
	l := m.locks.At(h)
	if l.ext != none {
		m.dropExt(l.ext)
	}
	m.byName.Remove(l.hash, h)
	m.inNameOrder.Remove(h)
	m.names.Remove(l.cell, l.length)
	m.locks.Remove(&m.cow, h)
}

func (m *Machine) dropExt(x uint32) {
	m.countMinHold(m.exts.At(x), -1)
	delete(m.queues, m.exts.At(x).lock) // a purge frees a lock together with its queue
	m.delayTimers.drop(x)
	m.gcDelayTimers.drop(x)
	m.exts.Remove(&m.cow, x)
}

// ensureExt returns a lock's extension record for writing, creating it if needed.
func (m *Machine) ensureExt(lock uint32) *lockExt {
	l := m.locks.Mut(&m.cow, lock)
	if l.ext == none {
		l.ext = m.exts.Add(&m.cow)
		x := m.exts.Mut(&m.cow, l.ext)
		x.lock = lock
		if l.holder != none {
			x.lastHolder, x.holders, x.used = l.holder, 1, 1
		}
	}
	return m.exts.Mut(&m.cow, l.ext)
}

// grant turns the unlinked acquire h into a hold with the next fencing token.
func (m *Machine) grant(lock, h uint32, permits uint32) {
	a := m.acqs.Mut(&m.cow, h)
	a.setState(acqGranted)
	a.token = m.nextToken
	m.nextToken++
	a.at, a.aux = m.time, m.wallMS
	a.lock, a.permits = lock, permits
	a.lprev, a.lnext = none, none
	l := m.locks.Mut(&m.cow, lock)
	l.mode = a.mode
	a.bits &^= flagContended
	if l.ext == none {
		l.holder = h
	} else {
		x := m.exts.Mut(&m.cow, l.ext)
		m.appendHolder(l, x, h)
		if a.mode != Exclusive {
			a.bits |= flagContended
		}
	}
	if a.mode != Exclusive {
		m.byToken.Insert(m.tokenHash(Token(a.token)), h)
	}
	m.linkToRegistration(h)
	m.numHolds++
}

// appendHolder appends h to the lock's list of holds.
func (m *Machine) appendHolder(l *lockRec, x *lockExt, h uint32) {
	lockChain.push(&m.acqs, &m.cow, &l.holder, &x.lastHolder, h)
	x.holders++
	x.used += m.acqs.At(h).permits
}

// removeHolder unlinks a hold from its lock but not from its registration. The caller must settle the lock.
func (m *Machine) removeHolder(h uint32) {
	a := m.acqs.At(h)
	l := m.locks.Mut(&m.cow, a.lock)
	if a.mode != Exclusive {
		m.byToken.Remove(m.tokenHash(Token(a.token)), h)
	}
	if l.ext == none {
		l.holder = none
		return
	}
	x := m.exts.Mut(&m.cow, l.ext)
	x.holders--
	x.used -= a.permits
	lockChain.remove(&m.acqs, &m.cow, &l.holder, &x.lastHolder, h)
}

// enqueue turns the unlinked acquire h into a wait and starts its timer.
func (m *Machine) enqueue(lock, h uint32, permits uint32, deadline int64) {
	x := m.ensureExt(lock)
	w := m.waits.Add(&m.cow)
	*m.waits.Mut(&m.cow, w) = waitRec{deadline: deadline, acq: h}
	a := m.acqs.Mut(&m.cow, h)
	a.setState(acqWaiting)
	a.token = m.nextArrival
	m.nextArrival++
	a.at, a.aux = m.time, int64(w)
	a.lock, a.permits = lock, permits
	m.appendWaiter(x, h)
	m.linkToRegistration(h)
	m.numWaits++
	m.waitTimers.set(w, deadline)
}

// appendWaiter appends h to the lock's queue.
func (m *Machine) appendWaiter(x *lockExt, h uint32) {
	lockChain.push(&m.acqs, &m.cow, &x.firstWaiter, &x.lastWaiter, h)
	x.waiters++
	m.queues.push(m.acqs.At(h))
}

// dequeue unlinks a wait from its lock but not from its registration. The caller must settle the lock.
func (m *Machine) dequeue(h uint32) {
	a := m.acqs.At(h)
	w := uint32(a.aux)
	x := m.exts.Mut(&m.cow, m.locks.At(a.lock).ext)
	lockChain.remove(&m.acqs, &m.cow, &x.firstWaiter, &x.lastWaiter, h)
	x.waiters--
	m.queues.remove(a)
	m.waitTimers.drop(w)
	m.waits.Remove(&m.cow, w)
}

// settle grants the lock to the grantable waiters at the head of its queue, then frees its extension or
// record if no longer needed. It ignores a lock that is already freed.
func (m *Machine) settle(lock uint32) {
	l := m.locks.At(lock)
	if l.length == 0 {
		return
	}
	if l.ext == none {
		if l.holder == none {
			m.removeLock(lock)
		}
		return
	}
	l = m.locks.Mut(&m.cow, lock)
	x := m.exts.Mut(&m.cow, l.ext)
	for x.waiters > 0 {
		a := m.acqs.At(x.firstWaiter)
		if !m.grantable(l, x, a.mode, a.permits) {
			break
		}
		m.grantWaiter(lock, x.firstWaiter)
	}
	switch {
	case x.holders == 0 && x.waiters == 0:
		l.mode, x.limit = 0, permitLimit{}
		if x.delay.until <= m.time {
			m.removeLock(lock)
			return
		}
	case x.holders == 0:
		l.mode = m.acqs.At(x.firstWaiter).mode
	case l.mode == Exclusive:
		m.setContended(l.holder, x.waiters > 0)
		if x.waiters == 0 {
			// An exclusive grant implies that no lock-delay remains, so the extension is unused.
			m.dropExt(l.ext)
			l.ext = none
			return
		}
	}
	m.updateDelayTimer(lock)
}

// grantWaiter grants the lock to its first waiter, h, and emits EventGranted.
func (m *Machine) grantWaiter(lock, h uint32) {
	permits := m.acqs.At(h).permits
	m.dequeue(h)
	m.unlinkFromRegistration(h)
	m.numWaits--
	m.grant(lock, h, permits)
	a := m.acqs.At(h)
	r := m.regs.At(a.reg)
	m.emit(Event{
		Kind: EventGranted, Session: r.session, Registration: r.number, Epoch: r.epoch,
		Acquire: m.acquireID(a), Name: string(m.nameOf(m.locks.At(lock))), Token: Token(a.token),
		MinHold: m.optionsOf(h).requested.PlainMinHold(), Client: r.client,
	})
}

// emitWaitEnded emits the event for a wait that ends without a grant.
func (m *Machine) emitWaitEnded(h uint32, reason Reason, status Status) {
	a := m.acqs.At(h)
	r := m.regs.At(a.reg)
	l := m.locks.At(a.lock)
	e := Event{
		Kind: EventWaitEnded, Session: r.session, Registration: r.number, Epoch: r.epoch,
		Acquire: m.acquireID(a), Name: string(m.nameOf(l)), Reason: reason, Status: status,
	}
	if reason == ReasonWaitTimeout {
		e.Holders = m.holdersOf(l)
	}
	m.emit(e)
}
