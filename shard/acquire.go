package shard

// validAcquire repeats the gateway's argument checks, because a malformed command must not corrupt the state.
func acquireOK(c *Command) bool {
	if ValidateName(c.Name) != nil || !oneID(c.Acquire) || c.Poll && c.Acquire.Seq != 0 {
		return false
	}
	if c.Wait < 0 || c.Wait > MaxWait || c.LockDelay < 0 || c.LockDelay > MaxLockDelay {
		return false
	}
	return validModeArgs(c)
}

// validID reports whether exactly one of Seq and RequestID is set.
func oneID(id AcquireID) bool { return (id.Seq != 0) != (id.RequestID != [16]byte{}) }

// acquire grants, enqueues or rejects an acquire. A retry returns the current state of the original.
func (m *Machine) acquire(c *Command, res *Result) {
	if !acquireOK(c) {
		res.Status = StatusInvalid
		return
	}
	slot, ok := m.acting(c, res)
	if !ok {
		return
	}
	m.inForce(slot, res)
	if r := m.regs.At(slot); r.attachment != 0 && r.holds+r.waiting == 0 {
		defer func() { res.Activated = res.State == AcquireGranted || res.State == AcquireWaiting }()
	}
	hash := HashName(c.Name)
	if !m.serves(c.Name, hash, res) {
		return
	}
	if c.Acquire.Seq != 0 && c.Acquire.Seq < m.regs.At(slot).firstIncompleteSeq {
		res.Status = StatusStale
		return
	}
	if h := m.findAcquire(slot, c.Acquire, c.Name, hash); h != none && !mutantNoDedup {
		a := m.acqs.At(h)
		if !m.isNamed(a, c.Name, hash) || a.mode != 0 && (a.mode != c.Mode || !m.isShaped(a, c)) {
			res.Status = StatusMismatch
			return
		}
		if c.Poll {
			m.poll(h, c)
		}
		m.present(h, c.Name, hash, res)
		return
	}
	if n := m.limits.OutcomesPerRegistration; m.rememberedBy(slot, n) >= n {
		m.reject(slot, c, hash, ReasonNone, StatusLimit, limitOutcomesPerRegistration, res)
		return
	}
	if m.holds+m.waitN >= uint64(m.limits.Holds) {
		m.reject(slot, c, hash, ReasonNone, StatusLimit, limitHolds, res)
		return
	}
	r := m.regs.At(slot)
	if r.holds+r.waiting >= m.limits.HoldsPerRegistration {
		m.reject(slot, c, hash, ReasonNone, StatusLimit, limitHoldsPerRegistration, res)
		return
	}
	if m.limits.ContendedPerRegistration <= r.contends+r.waiting && c.Mode != Exclusive {
		m.reject(slot, c, hash, ReasonNone, StatusLimit, limitContendedPerRegistration, res)
		return
	}
	lock := m.touch(c.Name, hash)
	if lock == none {
		m.grantNew(slot, c, hash, res)
		return
	}
	l := m.locks.At(lock)
	one := extraRec{holders: 1, used: 1}
	x := &one
	if l.extra != none {
		x = m.extras.At(l.extra)
	}
	if x.holders+x.waiters > 0 {
		if modesConflict(l.mode, c.Mode) {
			m.reject(slot, c, hash, ReasonNone, StatusModeConflict, limitNone, res)
			return
		}
		if c.Mode == Counted && x.limit != c.Limit {
			m.reject(slot, c, hash, ReasonNone, StatusLimitDisagrees, limitNone, res)
			return
		}
	}
	if x.waiters == 0 && m.fits(l, x, c.Mode, c.Permits) {
		// The acquire is shared or counted: a lock that has a record and no waiters is held or in a
		// lock-delay.
		h := m.newAcquire(slot, c.Acquire)
		m.shape(h, c)
		m.hold(lock, h, permitsOf(c))
		m.granted(h, res)
		return
	}
	if c.Wait == 0 && !c.Poll {
		m.reject(slot, c, hash, ReasonBusy, StatusOK, limitNone, res)
		return
	}
	if code := m.mayWait(slot, l, x); code != limitNone {
		m.reject(slot, c, hash, ReasonNone, StatusLimit, code, res)
		return
	}
	h := m.newAcquire(slot, c.Acquire)
	m.shape(h, c)
	m.enqueue(lock, h, permitsOf(c), m.time+c.Wait)
	if c.Poll {
		m.poll(h, c)
	}
	// A lock in a lock-delay with no holder takes its mode and limit from its first waiter.
	if y := m.extras.Mut(&m.cow, m.locks.At(lock).extra); y.waiters == 1 {
		if y.holders == 0 {
			y.limit = c.Limit
		}
		m.settle(lock)
	}
	res.State = AcquireWaiting
	res.Position = m.position(h)
	res.Holders = m.holdersOf(m.locks.At(lock))
}

// checkWaitLimits returns the limit that one more wait would exceed, or limitNone.
func (m *Machine) mayWait(slot uint32, l *lockRec, x *extraRec) limitCode {
	r := m.regs.At(slot)
	most := m.limits.ContendedPerRegistration
	switch {
	case m.waitN >= uint64(m.limits.Waits):
		return limitWaits
	case x.waiters >= m.limits.WaitersPerName:
		return limitWaitersPerName
	case r.waiting >= m.limits.WaitsPerRegistration:
		return limitWaitsPerRegistration
	case r.contends+r.waiting >= most:
		return limitContendedPerRegistration
	}
	if l.mode == Exclusive && x.holders == 1 && x.waiters == 0 {
		// The first waiter makes the existing hold contended, which counts against the holder's limit.
		holder := m.acqs.At(l.holder).reg
		n := m.regs.At(holder).contends + m.regs.At(holder).waiting
		if holder == slot {
			n++
		}
		if n >= most {
			return limitContendedPerRegistration
		}
	}
	return limitNone
}

// setParams stores the mode, lock-delay and fingerprint of c in acquire h.
func (m *Machine) shape(h uint32, c *Command) {
	a := m.acqs.Mut(&m.cow, h)
	a.mode = c.Mode
	a.delay = uint16((c.LockDelay + millisecond - 1) / millisecond)
	m.setShape(h, shapeOf(c))
}

// grantNew grants a lock that has no record yet.
func (m *Machine) grantNew(slot uint32, c *Command, hash uint64, res *Result) {
	h := m.newAcquire(slot, c.Acquire)
	m.shape(h, c)
	lock := m.addLock(c.Name, hash)
	if c.Mode != Exclusive {
		m.extra(lock).limit = c.Limit
	}
	m.hold(lock, h, permitsOf(c))
	m.granted(h, res)
}

func (m *Machine) granted(h uint32, res *Result) {
	res.State = AcquireGranted
	res.Token = Token(m.acqs.At(h).token)
}

// reject rejects a new acquire and caches the result, so that a delayed duplicate is not granted after the
// client has seen the rejection.
func (m *Machine) reject(slot uint32, c *Command, hash uint64, why Reason, status Status, code limitCode, res *Result) {
	if code != limitOutcomesPerRegistration || m.spareOutcome(slot) {
		h := m.newAcquire(slot, c.Acquire)
		m.shape(h, c)
		m.remember(h, hash, why, status, code)
	}
	m.ended(c.Name, hash, why, status, code, res)
}

// reportEnded fills res for an acquire that has ended. For a busy lock, a timeout or a conflict, it includes
// the current holders.
func (m *Machine) ended(name string, hash uint64, why Reason, status Status, code limitCode, res *Result) {
	res.Status, res.State, res.Reason = status, AcquireEnded, why
	res.LimitName, res.LimitValue = m.limits.name(code)
	if status != StatusModeConflict && status != StatusLimitDisagrees && why != ReasonBusy && why != ReasonWaitOver {
		return
	}
	if h := m.findLock(name, hash); h != none {
		if v, ok := m.look(m.locks.At(h)); ok {
			res.Holders = m.holdersOf(m.locks.At(h))
			if why == ReasonNone {
				res.Mode, res.Limit = v.mode, v.limit
			}
		}
	}
}

// reportDuplicate fills res with the current state of acquire h.
func (m *Machine) present(h uint32, name string, hash uint64, res *Result) {
	a := m.acqs.At(h)
	switch a.state() {
	case acqGranted:
		m.granted(h, res)
	case acqWaiting:
		res.State = AcquireWaiting
		res.Position = m.position(h)
		res.Holders = m.holdersOf(m.locks.At(a.lock))
	case acqOutcome:
		m.ended(name, hash, a.reason(), a.status(), a.limit(), res)
	}
}

// matchesName reports whether a is an acquire of the named lock. A cached result keeps only the name's hash.
func (m *Machine) isNamed(a *acqRec, name string, hash uint64) bool {
	if a.state() == acqOutcome {
		return uint64(a.wall) == hash
	}
	return string(m.nameOf(m.locks.At(a.lock))) == name
}

// maxExactPosition bounds the queue walk in position.
const positionExact = 100

// position returns the number of waits ahead of wait h. Above maxExactPosition it is an upper bound, which
// may include waits that have left the queue.
func (m *Machine) position(h uint32) int {
	a := m.acqs.At(h)
	n := 0
	for at := a.lprev; at != none; at = m.acqs.At(at).lprev {
		if n++; n > positionExact {
			x := m.extras.At(m.locks.At(a.lock).extra)
			first := m.waits.At(uint32(m.acqs.At(x.firstWaiter).wall)).place
			return int(min(uint64(x.waiters-1), m.waits.At(uint32(a.wall)).place-first))
		}
	}
	return n
}
