package shard

func (m *Machine) release(c *Command, res *Result) {
	hash := HashName(c.Name)
	slot := none
	if _, registered := m.regBySession[c.Session]; c.NamesSession() && !registered {
		m.releaseUnregistered(c, hash, res)
		return
	}
	if c.Registration != 0 || c.NamesSession() {
		var ok bool
		if slot, ok = m.useRegistration(c, res); !ok {
			return
		}
		defer func() { m.reportRegistration(slot, res) }()
	}
	if !m.serves(c.Name, hash, res) {
		return
	}
	if c.Acquire != (AcquireID{}) {
		m.releaseByID(slot, c, hash, res)
		return
	}
	h := m.findHold(c.Name, c.Token)
	if h == none {
		if slot == none || !m.releasedBefore(slot, c.Token, hash) {
			res.Status = StatusTokenNotCurrent
		}
		return
	}
	holder := m.acqs.At(h).reg
	if slot != none && holder != slot || c.Owner != 0 && m.regs.At(holder).session.Owner() != c.Owner {
		res.Status = StatusNotHolder
		return
	}
	m.endHold(h, hash, ReasonReleasedByToken)
}

// releaseUnregistered handles the release of a session that has no registration, and therefore no hold.
func (m *Machine) releaseUnregistered(c *Command, hash uint64, res *Result) {
	if !m.serves(c.Name, hash, res) {
		return
	}
	switch e, ended := m.Ended(c.Session); {
	case !ended || e.Reason == ReasonIdle:
		m.releaseUnknown(none, c.FirstIncompleteSeq, c, res)
	case e.Reason == ReasonExpired && c.Acquire.Seq != 0: // the session continues
		res.Status = StatusTokenNotCurrent
	default:
		reportSessionEnded(&e, res)
	}
}

// releaseUnknown handles the release of an acquire that has no record. A seq below the deduplication watermark has
// already ended, so its release succeeds. Any other release fails.
func (m *Machine) releaseUnknown(slot uint32, firstIncompleteSeq uint64, c *Command, res *Result) {
	if c.Acquire.Seq != 0 && c.Acquire.Seq < firstIncompleteSeq {
		return
	}
	res.Status = StatusTokenNotCurrent
	if h := m.findHold(c.Name, c.Token); h != none && m.acqs.At(h).reg != slot {
		res.Status = StatusNotHolder
	}
}

// releasedBefore reports whether a cached result shows that the registration's hold with this token was
// released. It makes a release without a request ID idempotent.
func (m *Machine) releasedBefore(slot uint32, token Token, hash uint64) bool {
	return m.byToken.Find(m.tokenHash(token), func(h uint32) bool {
		a := m.acqs.At(h)
		return a.state() == acqCached && a.reg == slot && a.token == uint64(token) && uint64(a.aux) == hash &&
			m.resultLive(a) && isRelease(a.reason())
	}) != none
}

// isRelease reports whether a hold ended by a release or cancel, so that a repeated release succeeds.
func isRelease(reason Reason) bool {
	return reason == ReasonReleased || reason == ReasonReleasedByToken || reason == ReasonCancelled
}

// releaseByID releases the hold that c.Acquire identifies.
func (m *Machine) releaseByID(slot uint32, c *Command, hash uint64, res *Result) {
	h := m.findAcquire(slot, c.Acquire, c.Name, hash)
	if h == none {
		m.releaseUnknown(slot, m.regs.At(slot).firstIncompleteSeq, c, res)
		return
	}
	a := m.acqs.At(h)
	if !m.matchesName(a, c.Name, hash) {
		res.Status = StatusRequestMismatch
		return
	}
	tokenMatches := c.Token == 0 || uint64(c.Token) == a.token
	switch a.state() {
	case acqGranted:
		if !tokenMatches {
			res.Status = StatusTokenNotCurrent
			return
		}
		m.endHold(h, hash, ReasonReleased)
	case acqWaiting:
		res.Status = StatusTokenNotCurrent
	case acqCached:
		if !isRelease(a.reason()) || !tokenMatches || a.token == 0 {
			res.Status, res.Reason = StatusTokenNotCurrent, a.reason()
		}
	}
}

// findHold returns the named lock's current hold with the given token, or none.
func (m *Machine) findHold(name string, token Token) uint32 {
	lock := m.findLiveLock(name)
	if lock == none || token == 0 {
		return none
	}
	return m.holdByToken(lock, token)
}

// holdByToken returns the lock record's hold with the given token, or none.
func (m *Machine) holdByToken(lock uint32, token Token) uint32 {
	l := m.locks.At(lock)
	if l.holder == none {
		return none
	}
	if l.mode == Exclusive {
		if m.acqs.At(l.holder).token == uint64(token) {
			return l.holder
		}
		return none
	}
	return m.byToken.Find(m.tokenHash(token), func(h uint32) bool {
		a := m.acqs.At(h)
		return a.token == uint64(token) && a.lock == lock
	})
}

// endHold ends a hold of a live registration and grants the lock to the next waiters.
func (m *Machine) endHold(h uint32, hash uint64, reason Reason) {
	lock := m.acqs.At(h).lock
	m.retireHold(h, hash, reason)
	m.settle(lock)
}

// fromHolder reports whether the current command is the holder's own release or cancel of an acquire: it has the
// acquire's registration and ID. Only then does the client know that the hold ends.
// A cancel under a request ID does not count, because it may be a gateway's, of a hold that a search has listed.
// Neither does a cancel in a mixed registration, because it may be a copy's.
func (m *Machine) fromHolder(a *acqRec) bool {
	c, r := m.cmd, m.regs.At(a.reg)
	return (c.Kind == KindRelease || c.Kind == KindCancel && c.Acquire.Seq != 0) && c.Registration == r.number &&
		c.Acquire == m.acquireID(a) && !r.hasOtherNonce(c.Nonce)
}

// retireHold is endHold without granting the lock to waiters.
func (m *Machine) retireHold(h uint32, hash uint64, reason Reason) {
	a := m.acqs.At(h)
	if !m.fromHolder(a) { // invariant 15
		m.loseHold(h, reason)
	}
	m.removeHolder(h)
	m.extendDelay(a.lock, m.delayAfter(h, m.time, reason))
	m.unlinkFromRegistration(h)
	m.numHolds--
	m.endAcquire(h, hash, reason, StatusOK)
}

// endWait ends a wait of a live registration and grants any waiters that it was blocking.
func (m *Machine) endWait(h uint32, hash uint64, reason Reason) {
	lock := m.acqs.At(h).lock
	m.removeWait(h, hash, reason, StatusOK)
	m.settle(lock)
}

// removeWait ends a wait without a grant. The caller must settle the lock.
func (m *Machine) removeWait(h uint32, hash uint64, reason Reason, status Status) {
	m.emitWaitEnded(h, reason, status)
	m.dequeue(h)
	m.unlinkFromRegistration(h)
	m.numWaits--
	m.acqs.Mut(&m.cow, h).token = 0
	m.endAcquire(h, hash, reason, status)
}

func (m *Machine) cancel(c *Command, res *Result) {
	slot, ok := m.useRegistration(c, res)
	if !ok {
		return
	}
	defer func() { m.reportRegistration(slot, res) }()
	hash := HashName(c.Name)
	if !m.serves(c.Name, hash, res) {
		return
	}
	h := m.findAcquire(slot, c.Acquire, c.Name, hash)
	if h == none {
		m.cancelUnseen(slot, c, hash)
		return
	}
	a := m.acqs.At(h)
	if !m.matchesName(a, c.Name, hash) {
		res.Status = StatusRequestMismatch
		return
	}
	switch a.state() {
	case acqGranted:
		res.NumEnded = 1
		if m.regs.At(slot).hasOtherNonce(c.Nonce) {
			m.cancelMixed(h, hash)
		} else {
			m.endHold(h, hash, ReasonCancelled)
		}
	case acqWaiting:
		m.endWait(h, hash, ReasonCancelled)
	case acqCached:
		// The acquire has already ended.
	}
}

// cancelUnseen caches a cancel that arrived before its acquire, so that the acquire is never granted.
func (m *Machine) cancelUnseen(slot uint32, c *Command, hash uint64) {
	if !m.isStale(slot, c.Acquire) {
		m.endAcquire(m.newAcquire(slot, c.Acquire), hash, ReasonCancelled, StatusOK)
	}
}

// forceRelease ends one or all holds of a lock for an admin. It starts no lock-delay, since the admin asserts
// that the holder has stopped, but a running lock-delay continues. It ends a minimum hold, even that of an ended hold.
func (m *Machine) forceRelease(c *Command, res *Result) {
	hash := HashName(c.Name)
	if !m.serves(c.Name, hash, res) {
		return
	}
	lock := m.findLiveLock(c.Name)
	if lock == none {
		if c.Token != 0 {
			res.Status = StatusTokenNotCurrent
		}
		return
	}
	res.MinHoldEnded = m.endMinHold(lock, c.Token)
	if res.MinHoldEnded {
		return
	}
	if c.Token != 0 {
		h := m.holdByToken(lock, c.Token)
		if h == none {
			h = m.claimOf(lock, c.Token)
		}
		if h == none {
			res.Status = StatusTokenNotCurrent
			return
		}
		res.EndedHolds = append(res.EndedHolds, m.holderView(m.acqs.At(h)))
		res.NumEnded = 1
		m.endHold(h, hash, ReasonForced)
		return
	}
	for h := m.locks.At(lock).holder; h != none; h = m.locks.At(lock).holder {
		if res.NumEnded < MaxHoldersShown {
			res.EndedHolds = append(res.EndedHolds, m.holderView(m.acqs.At(h)))
		}
		res.NumEnded++
		m.retireHold(h, hash, ReasonForced)
	}
	m.settle(lock)
}
