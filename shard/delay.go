package shard

// delay keeps a lock from being granted after a hold has ended. It enforces the hold's lock-delay and its minimum hold,
// whichever ends later. docs/internals/minimum-hold.md explains why failovers and migrations cannot shorten it.
type delay struct {
	until int64 // leader time; 0: no delay
	token Token // of the ended hold, or of a take-over
	// minHold is the final part of the delay, in ns, that is due only to a minimum hold. A forced release removes it.
	// Only exclusive holds have one, so the lock has no holder while it is not 0.
	minHold int64
	// owner and minHoldSeq are those of the ended hold, and are used only while minHold is not 0.
	owner      Owner
	minHoldSeq uint64
	// reservation is set if the minimum hold is one. It ends with the delay, unless minHold is 0.
	reservation *reservation
}

// delayAfter returns the delay that follows hold h if it ends at the given leader time and for the given reason. It
// returns the zero value if there is none or it has elapsed.
func (s *state) delayAfter(h uint32, endedAt int64, reason Reason) delay {
	a := s.acqs.At(h)
	if a.bits&flagProvisional != 0 { // no application has acted as its holder
		return delay{}
	}
	d, o := delay{until: endedAt, token: Token(a.token)}, s.optionsOf(h)
	if isInvoluntary(reason) {
		d.until += o.requested.LockDelay()
	}
	// After a cancel, or the timeout of an uncollected grant, the application has not seen the grant. A minimum hold
	// would then suppress work that was never started. A claim only continues the minimum hold of an earlier grant.
	unseen := (reason == ReasonCancelled || reason == ReasonWaitTimeout) && !o.requested.IsClaim()
	if o.minHold > 0 && !unseen && reason != ReasonForced {
		d.minHold = max(a.at+o.minHold-d.until, 0)
		d.until += d.minHold
		d.owner, d.minHoldSeq = s.regs.At(a.reg).session.Owner(), o.minHoldSeq
		d.reservation = s.reservationOfHold(h)
	}
	if d.until <= s.time {
		return delay{}
	}
	return d
}

// delayAfterRegistration is delayAfter for a hold whose registration has ended.
func (s *state) delayAfterRegistration(h uint32) delay {
	r := s.regs.At(s.acqs.At(h).reg)
	return s.delayAfter(h, r.endedAt, r.reason)
}

// valid reports whether the delay is in range at the given leader time.
func (d delay) valid(now int64) bool {
	if d.until == 0 {
		return d == delay{}
	}
	return d.until > 0 && d.token != 0 && d.minHold >= 0 && d.minHold <= MaxMinHold &&
		(d.reservation == nil || d.reservation.valid(d)) &&
		d.until-d.minHold <= now+MaxTTL+MaxLockDelay // see endRetained
}

// setDelay replaces the delay in a lock's extension. The caller must update its timer.
func (m *Machine) setDelay(x *lockExt, d delay) {
	m.countMinHold(x, -1)
	x.delay = d
	m.countMinHold(x, 1)
}

// extendDelay starts or extends a lock's delay. It never shortens one, and ignores the zero value.
func (m *Machine) extendDelay(lock uint32, d delay) {
	if d.until == 0 {
		return
	}
	x := m.ensureExt(lock)
	if d.until > x.delay.until || d.until == x.delay.until && d.token > x.delay.token {
		m.setDelay(x, d)
	}
	m.updateDelayTimer(lock)
}

// clearDelay ends a lock's delay, settles the lock and reports whether its record still exists.
func (m *Machine) clearDelay(lock uint32) bool {
	m.setDelay(m.exts.Mut(&m.cow, m.locks.At(lock).ext), delay{})
	m.settle(lock)
	return m.locks.At(lock).length != 0
}

// endMinHold shortens a lock's delay to its lock-delay if the delay includes the minimum hold of the given token, or of
// any token if that is 0. It reports whether it did.
func (m *Machine) endMinHold(lock uint32, token Token) bool {
	h := m.locks.At(lock).ext
	if h == none {
		return false
	}
	d := m.exts.At(h).delay
	kind, started, client := LossOfMinHold, d.token, ""
	if d.reservation != nil {
		kind, started, client = LossOfReservation, d.reservation.token, d.reservation.client
	}
	if d.minHold == 0 && d.reservation == nil || token != 0 && token != started {
		return false
	}
	m.reportEndedMinHold(kind, started, client)
	d.reservation = nil
	m.replaceMinHold(lock, d, 0)
	return true
}

// replaceMinHold gives a lock the delay d, with a minimum hold that ends after the given time in ns. The
// lock-delay in d is unchanged.
func (m *Machine) replaceMinHold(lock uint32, d delay, left int64) {
	lockDelayEnd := max(d.until-d.minHold, m.time)
	d.until = max(lockDelayEnd, m.time+left)
	d.minHold = d.until - lockDelayEnd
	if d.until <= m.time {
		d = delay{}
	}
	m.setDelay(m.exts.Mut(&m.cow, m.locks.At(lock).ext), d)
	m.settle(lock)
}

// setMinHold changes the end of a running minimum hold, whether or not its hold has ended. It never starts one, so it
// cannot delay the successor of a hold, and needs no limit of its own.
func (m *Machine) setMinHold(c *Command, res *Result) {
	if !m.serves(c.Name, HashName(c.Name), res) {
		return
	}
	lock := m.findLiveLock(c.Name)
	if lock == none {
		res.Status = StatusTokenNotCurrent
		return
	}
	if h := m.holdByToken(lock, c.Token); h != none {
		a, o := m.acqs.At(h), m.optionsOf(h)
		if o.requested.parse().key != 0 {
			m.changeReservation(h, c, res)
		} else if m.admitMinHoldChange(c, res, a.at+o.minHold, m.regs.At(a.reg).session.Owner(), o.minHoldSeq) {
			m.setMinHoldOf(h, c.MinHoldLeft, c.MinHoldSeq)
		}
		return
	}
	var d delay
	if ext := m.locks.At(lock).ext; ext != none {
		d = m.exts.At(ext).delay
	}
	if d.minHold == 0 || d.token != c.Token || d.reservation != nil {
		res.Status = StatusTokenNotCurrent
	} else if m.admitMinHoldChange(c, res, d.until, d.owner, d.minHoldSeq) {
		d.minHoldSeq = c.MinHoldSeq
		m.replaceMinHold(lock, d, c.MinHoldLeft)
	}
}

// setMinHoldOf makes the minimum hold of hold h end after the given time in ns.
func (m *Machine) setMinHoldOf(h uint32, left int64, seq uint64) {
	o := m.optionsOf(h)
	o.minHold, o.minHoldSeq = m.time+left-m.acqs.At(h).at, seq
	m.setOptions(h, o)
	m.minHoldsEnd = max(m.minHoldsEnd, m.time+left)
}

// admitMinHoldChange sets the result of a KindSetMinHold for a minimum hold that ends at the given leader time, and
// reports whether the command takes effect.
func (m *Machine) admitMinHoldChange(c *Command, res *Result, end int64, owner Owner, lastSeq uint64) bool {
	switch {
	case end <= m.time:
		res.Status = StatusTokenNotCurrent
	case c.Owner != 0 && c.Owner != owner:
		res.Status = StatusNotHolder
	case c.MinHoldSeq <= lastSeq:
		res.Token, res.MinHoldLeft = c.Token, end-m.time
	default:
		res.Token, res.MinHoldLeft = c.Token, c.MinHoldLeft
		return true
	}
	return false
}

// updateDelayTimer moves a delay's timer to delayTimers if the lock has waiters, and otherwise to gcDelayTimers.
func (m *Machine) updateDelayTimer(lock uint32) {
	h := m.locks.At(lock).ext
	x := m.exts.At(h)
	if x.delay.until != 0 && x.waiters > 0 {
		m.delayTimers.set(h, x.delay.until)
	} else {
		m.delayTimers.drop(h)
	}
	if x.delay.until != 0 && x.waiters == 0 {
		m.gcDelayTimers.set(h, x.delay.until)
	} else {
		m.gcDelayTimers.drop(h)
	}
}
