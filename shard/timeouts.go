package shard

// Due returns the timer commands (KindWaitTimeout, KindEndLockDelay and KindDropIdle) whose deadlines have
// passed at the given time. It returns at most maxCommands of them, in no particular order. A command stays
// due until it is applied, so the caller must track its in-flight proposals. Due does not modify replicated
// state.
func (m *Machine) Due(now LeaderTime, maxCommands int) []Command {
	var out []Command
	if maxCommands <= 0 {
		return nil
	}
	addWaitTimeout := func(h uint32) bool {
		a := m.acqs.At(h)
		out = append(out, Command{
			Kind: KindWaitTimeout, Registration: m.regs.At(a.reg).number,
			Acquire: m.acquireID(a), Name: string(m.nameOf(m.locks.At(a.lock))),
		})
		return len(out) < maxCommands
	}
	m.waitTimers.due(int64(now), func(w uint32) bool { return addWaitTimeout(m.waits.At(w).acq) })
	if len(out) < maxCommands {
		m.uncollected.due(int64(now), addWaitTimeout)
	}
	if len(out) >= maxCommands {
		return out
	}
	m.delayTimers.due(int64(now), func(h uint32) bool {
		x := m.exts.At(h)
		out = append(out, Command{
			Kind: KindEndLockDelay, Name: string(m.nameOf(m.locks.At(x.lock))), Token: x.delay.token,
		})
		return len(out) < maxCommands
	})
	// Idle timers are not reset on each use, so they can fire early. Reschedule those that did.
	var stillDue []uint32
	for len(out) < maxCommands {
		t, ok := m.idleTimers.first()
		if !ok || t.at > int64(now) {
			break
		}
		r := m.regs.At(t.h)
		switch {
		case m.isIdle(r, int64(now)):
			out = append(out, Command{Kind: KindDropIdle, Registration: r.number})
			m.idleTimers.drop(t.h)
			stillDue = append(stillDue, t.h)
		case r.numHolds == 0 && r.numWaits == 0:
			m.idleTimers.set(t.h, r.lastUsed+m.idleTimeout())
		default:
			m.idleTimers.set(t.h, int64(now)+m.idleTimeout())
		}
	}
	for _, h := range stillDue {
		m.idleTimers.set(h, m.regs.At(h).lastUsed+m.idleTimeout())
	}
	return out
}

// HasClientTimers reports whether a wait timeout, a lock-delay with waiters, an uncollected grant, a minimum hold or a
// checkpoint may depend on leader time advancing. Idle timers are excluded, so that a shard with only idle sessions
// writes no entries.
func (m *Machine) HasClientTimers() bool {
	w, wait := m.waitTimers.first()
	_, delay := m.delayTimers.first()
	_, grant := m.uncollected.first()
	return wait && w.at != never || delay || grant || m.time < m.minHoldsEnd || m.MinHolds() > 0 || m.numCheckpoints > 0
}

// HasWaiters reports whether an acquire waits for a lock that is not frozen.
func (m *Machine) HasWaiters() bool {
	_, wait := m.waitTimers.first()
	return wait
}

// NextDue returns the earliest time at which Due may return a command, or false if no timer is set. It is
// exact except for idle timers.
func (m *Machine) NextDue() (LeaderTime, bool) {
	at, found := int64(never), false
	for _, t := range []*timerHeap{&m.waitTimers, &m.delayTimers, &m.idleTimers, &m.uncollected} {
		if f, ok := t.first(); ok && f.at < at {
			at, found = f.at, true
		}
	}
	if !found {
		return 0, false
	}
	return LeaderTime(at), true
}

// waitTimeout ends a wait or an uncollected grant whose deadline has passed. It never ends any other hold.
func (m *Machine) waitTimeout(c *Command, res *Result) {
	res.Status = StatusNoEffect
	slot, ok := m.regByNumber[c.Registration]
	if !ok || !validID(c.Acquire) {
		return
	}
	hash := HashName(c.Name)
	if m.frozenSpanOf(c.Name, hash) != nil {
		return
	}
	h := m.findAcquire(slot, c.Acquire, c.Name, hash)
	if h == none {
		return
	}
	a := m.acqs.At(h)
	if at := m.pollDeadline(a); a.state() == acqGranted && at != 0 && at <= m.time && m.matchesName(a, c.Name, hash) {
		m.endHold(h, hash, ReasonWaitTimeout)
		res.Status = StatusOK
		return
	}
	if a.state() != acqWaiting || !m.matchesName(a, c.Name, hash) || m.waits.At(uint32(a.aux)).deadline > m.time {
		return
	}
	m.endWait(h, hash, ReasonWaitTimeout)
	m.reportRegistration(slot, res)
	res.Status = StatusOK
}

// endLockDelay ends an elapsed lock-delay. c.Token must be the fencing token of the hold that started the
// delay, so that a duplicate command cannot end a later one.
func (m *Machine) endLockDelay(c *Command, res *Result) {
	res.Status = StatusNoEffect
	hash := HashName(c.Name)
	if m.frozenSpanOf(c.Name, hash) != nil {
		return
	}
	lock := m.findLiveLock(c.Name)
	if lock == none || m.locks.At(lock).ext == none {
		return
	}
	x := m.exts.At(m.locks.At(lock).ext)
	if x.delay.until == 0 || x.delay.token != c.Token || x.delay.until > m.time {
		return
	}
	m.clearDelay(lock)
	res.Status = StatusOK
}
