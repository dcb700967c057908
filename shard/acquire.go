package shard

// acquire grants, enqueues or rejects an acquire. A retry returns the current state of the original.
func (m *Machine) acquire(c *Command, res *Result) {
	slot, ok := m.useRegistration(c, res)
	if !ok {
		return
	}
	m.reportRegistration(slot, res)
	if v := m.registrationView(slot); !v.NeedsLease() {
		defer func() { res.Activated = res.State == AcquireGranted || res.State == AcquireWaiting }()
	}
	hash := HashName(c.Name)
	if !m.serves(c.Name, hash, res) {
		return
	}
	if h := m.findAcquire(slot, c.Acquire, c.Name, hash); h != none {
		duplicate := m.isDuplicate(m.acqs.At(h), c, hash)
		if c.Nonce != 0 && !duplicate || m.regs.At(slot).hasOtherNonce(c.Nonce) {
			res.Status = StatusCopied
			return
		}
		if !duplicate {
			res.Status = StatusRequestMismatch
			return
		}
		if m.withholdRecovered(h, res) {
			return
		}
		m.poll(h, c)
		m.reportDuplicate(h, c.Name, res)
		return
	}
	if m.isStale(slot, c.Acquire) {
		res.Status = StatusStaleSeq
		return
	}
	if c.Mode == Counted && !m.acceptStamp(c.Setting, res) {
		return
	}
	m.adoptNonce(slot, c.Nonce)
	if c.Mode == Counted {
		m.followSetting(c.Name, c.Setting)
		if status := limitRejection(c); status != StatusOK {
			m.reject(slot, c, hash, ReasonNone, status, res)
			return
		}
	}
	if code := m.checkHoldLimits(slot, c); code != limitNone {
		m.reportLimit(code, res)
		return
	}
	lock := m.findLiveLock(c.Name)
	if c.Options.IsClaim() {
		m.claim(slot, lock, c, hash, res)
		return
	}
	if lock == none && !c.Setting.pauses() {
		m.grantNew(slot, c, hash, res)
		return
	}
	// x is a copy, so that a rejected acquire leaves the limit unchanged. A paused lock may have no record yet.
	l, x := new(lockRec), new(lockExt)
	if lock != none {
		l, x.holders, x.used = m.locks.At(lock), 1, 1
	}
	if l.ext != none {
		*x = *m.exts.At(l.ext)
	}
	if c.Mode == Counted && m.isReserved(l) { // a counted waiter would conflict with the next claim
		m.reject(slot, c, hash, ReasonNone, StatusModeConflict, res)
		return
	}
	switch {
	case x.holders+x.waiters == 0: // the lock is delayed or paused, and takes its limit from its first waiter
		x.limit = limitOf(c)
	case modesConflict(l.mode, c.Mode):
		m.reject(slot, c, hash, ReasonNone, StatusModeConflict, res)
		return
	case c.Mode == Counted:
		x.limit, ok = x.limit.join(c)
		if !ok {
			m.reject(slot, c, hash, ReasonNone, StatusPermitLimitMismatch, res)
			return
		}
	}
	if x.waiters == 0 && m.grantable(l, x, c.Mode, c.Permits) {
		// Only a shared or counted acquire gets here, to join the current holders. Free locks were handled
		// above.
		h := m.newAcquire(slot, c.Acquire)
		m.setParams(h, c)
		m.ensureExt(lock).limit = x.limit
		m.grant(lock, h, permitsOf(c))
		m.reportGranted(h, res)
		return
	}
	if !c.MayWait() {
		m.reject(slot, c, hash, ReasonBusy, StatusOK, res)
		return
	}
	if code := m.checkWaitLimits(slot, l, x); code != limitNone {
		m.reportLimit(code, res)
		return
	}
	h := m.newAcquire(slot, c.Acquire)
	m.setParams(h, c)
	if lock == none {
		lock = m.addLock(c.Name, hash)
	}
	m.enqueue(lock, h, permitsOf(c), m.waitDeadline(c))
	m.poll(h, c)
	m.ensureExt(lock).limit = x.limit
	if c.Setting.Matches {
		m.waits.Mut(&m.cow, uint32(m.acqs.At(h).aux)).stated = c.Limit
	}
	if x.waiters == 0 {
		m.settle(lock)
	}
	res.State = AcquireWaiting
	res.Position = m.queues.position(m.acqs.At(h))
	res.Holders = m.holdersOf(m.locks.At(lock))
}

// confirm makes the lock-delay and the minimum hold of a provisional hold effective. The token distinguishes the grant
// that the client has seen from one to a delayed copy of the same acquire.
func (m *Machine) confirm(c *Command, res *Result) {
	if !m.serves(c.Name, HashName(c.Name), res) {
		return
	}
	h := m.findHold(c.Name, c.Token)
	if h == none || !m.isSender(c, m.acqs.At(h)) {
		res.Status = StatusStaleSeq
		return
	}
	m.reportRegistration(m.acqs.At(h).reg, res)
	if m.withholdRecovered(h, res) {
		return
	}
	m.acqs.Mut(&m.cow, h).bits &^= flagProvisional
	m.reportGranted(h, res)
}

// isSender reports whether c has the session and the ID of acquire a.
func (m *Machine) isSender(c *Command, a *acqRec) bool {
	r := m.regs.At(a.reg)
	return (c.Registration == r.number || c.NamesSession() && c.Session == r.session) && c.Acquire == m.acquireID(a)
}

// checkHoldLimits returns the limit that the hold of c would exceed, or limitNone.
func (m *Machine) checkHoldLimits(slot uint32, c *Command) limitCode {
	r := m.regs.At(slot)
	switch {
	case m.numHolds+m.numWaits >= uint64(m.limits.Holds):
		return limitHolds
	case r.numHolds+r.numWaits >= m.limits.HoldsPerRegistration:
		return limitHoldsPerRegistration
	case r.numContended+r.numWaits >= m.limits.ContendedPerRegistration && c.Mode != Exclusive:
		return limitContendedPerRegistration
	}
	return m.checkValueLimits(r, c.Options.ValueBytes())
}

// checkWaitLimits returns the limit that one more wait would exceed, or limitNone.
func (m *Machine) checkWaitLimits(slot uint32, l *lockRec, x *lockExt) limitCode {
	r := m.regs.At(slot)
	limit := m.limits.ContendedPerRegistration
	switch {
	case m.numWaits >= uint64(m.limits.Waits):
		return limitWaits
	case x.waiters >= m.limits.WaitersPerName:
		return limitWaitersPerName
	case r.numWaits >= m.limits.WaitsPerRegistration:
		return limitWaitsPerRegistration
	case r.numContended+r.numWaits >= limit:
		return limitContendedPerRegistration
	}
	if l.mode == Exclusive && x.holders == 1 && x.waiters == 0 {
		// The first waiter makes the existing hold contended, which counts against the holder's limit.
		holder := m.acqs.At(l.holder).reg
		n := m.regs.At(holder).numContended + m.regs.At(holder).numWaits
		if holder == slot {
			n++
		}
		if n >= limit {
			return limitContendedPerRegistration
		}
	}
	return limitNone
}

// setParams stores the mode, options and fingerprint of c in acquire h.
func (m *Machine) setParams(h uint32, c *Command) {
	a := m.acqs.Mut(&m.cow, h)
	a.mode = c.Mode
	if c.Provisional {
		a.bits |= flagProvisional
	}
	o := newAcquireOptions(c.Options)
	if c.KeepsValue {
		o.reservedValue = c.Options.ReservedValue()
	}
	if c.KeepsStart && c.Options.Reserves() {
		o.reservedMS = m.wallMS
	}
	m.setOptions(h, o)
	m.setFingerprint(h, fingerprintOf(c))
}

// grantNew grants a lock that has no record yet.
func (m *Machine) grantNew(slot uint32, c *Command, hash uint64, res *Result) {
	h := m.newAcquire(slot, c.Acquire)
	m.setParams(h, c)
	lock := m.addLock(c.Name, hash)
	if c.Mode != Exclusive {
		m.ensureExt(lock).limit = limitOf(c)
	}
	m.grant(lock, h, permitsOf(c))
	m.reportGranted(h, res)
}

func (m *Machine) reportGranted(h uint32, res *Result) {
	res.State = AcquireGranted
	res.Token = Token(m.acqs.At(h).token)
}

// reject rejects a new acquire and caches the result, so that a delayed duplicate is not granted after the
// client has seen the rejection. A limit does not reject in this way, because a retry must succeed once there is room.
func (m *Machine) reject(slot uint32, c *Command, hash uint64, reason Reason, status Status, res *Result) {
	h := m.newAcquire(slot, c.Acquire)
	m.setParams(h, c)
	m.endAcquire(h, hash, reason, status)
	m.reportEnded(c.Name, reason, status, res)
}

// reportEnded fills res for an acquire that has ended. For a busy lock, a timeout or a conflict, it includes
// the current holders.
func (m *Machine) reportEnded(name string, reason Reason, status Status, res *Result) {
	res.Status, res.State, res.Reason = status, AcquireEnded, reason
	if status != StatusModeConflict && status != StatusPermitLimitMismatch && reason != ReasonBusy &&
		reason != ReasonWaitTimeout {
		return
	}
	if h := m.findLock(name); h != none {
		if v, ok := m.logicalLock(m.locks.At(h)); ok {
			res.Holders = m.holdersOf(m.locks.At(h))
			if reason == ReasonNone {
				res.Mode, res.Limit = v.mode, v.limit.value
				if m.runningReservation(&v) != nil {
					res.Mode = Exclusive
				}
			}
		}
	}
}

// reportDuplicate fills res with the current state of acquire h.
func (m *Machine) reportDuplicate(h uint32, name string, res *Result) {
	a := m.acqs.At(h)
	switch a.state() {
	case acqGranted:
		m.reportGranted(h, res)
	case acqWaiting:
		res.State = AcquireWaiting
		res.Position = m.queues.position(a)
		res.Holders = m.holdersOf(m.locks.At(a.lock))
	case acqCached:
		m.reportEnded(name, a.reason(), a.status(), res)
	}
}

// isDuplicate reports whether c has the parameters of acquire a, whose ID it has.
func (m *Machine) isDuplicate(a *acqRec, c *Command, hash uint64) bool {
	return m.matchesName(a, c.Name, hash) && (a.mode == 0 || a.mode == c.Mode && m.fingerprintMatches(a, c))
}

// matchesName reports whether the acquire is for the named lock. A cached result keeps only the name's hash.
func (m *Machine) matchesName(a *acqRec, name string, hash uint64) bool {
	if a.state() == acqCached {
		return uint64(a.aux) == hash
	}
	return string(m.nameOf(m.locks.At(a.lock))) == name
}
