package shard

// delay keeps a lock from being granted after a hold has ended. It enforces the hold's lock-delay and its minimum hold,
// whichever ends later. docs/internals/minimum-hold.md explains why failovers and migrations cannot shorten it.
type delay struct {
	until int64 // leader time; 0: no delay
	token Token // of the ended hold
	// minHold is the final part of the delay, in ns, that is due only to a minimum hold. A forced release removes it.
	// Only exclusive holds have one, so the lock has no holder while it is not 0.
	minHold int64
}

// delayAfter returns the delay that follows hold h if it ends at the given leader time and for the given reason. It
// returns the zero value if there is none or it has elapsed.
func (s *state) delayAfter(h uint32, endedAt int64, reason Reason) delay {
	a := s.acqs.At(h)
	if a.bits&flagProvisional != 0 { // no application has acted as its holder
		return delay{}
	}
	d := delay{until: endedAt, token: Token(a.token)}
	if isInvoluntary(reason) {
		d.until += int64(a.delay) * millisecond
	}
	// After a cancel, or the timeout of an uncollected grant, the application has not seen the grant. A minimum hold
	// would then suppress work that was never started.
	unseen := reason == ReasonCancelled || reason == ReasonWaitTimeout
	if minHold := s.optionsOf(h).minHold; minHold > 0 && !unseen && reason != ReasonForced {
		d.minHold = max(a.at+minHold-d.until, 0)
		d.until += d.minHold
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
	if d.minHold == 0 || token != 0 && token != d.token {
		return false
	}
	if d.until, d.minHold = d.until-d.minHold, 0; d.until <= m.time {
		d = delay{}
	}
	m.setDelay(m.exts.Mut(&m.cow, h), d)
	m.settle(lock)
	return true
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
