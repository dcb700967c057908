package shard

// A polled acquire stays queued between the client's calls. If the client stops polling, its KeepAlives would preserve
// a grant that it never saw. So the wait has a deadline that each poll extends, and the grant inherits that deadline
// until a poll collects it. KindWaitTimeout enforces both.

// pollDeadline returns the deadline of a polled wait or an uncollected grant, and 0 for any other acquire.
func (s *state) pollDeadline(a *acqRec) int64 {
	if a.bits&flagRequestID == 0 {
		return 0
	}
	return s.requests.At(uint32(a.id)).pollDeadline
}

func (m *Machine) setPollDeadline(h uint32, at int64) {
	if a := m.acqs.At(h); a.bits&flagRequestID != 0 {
		m.requests.Mut(&m.cow, uint32(a.id)).pollDeadline = at
	}
}

// poll extends a wait or collects a grant.
func (m *Machine) poll(h uint32, c *Command) {
	a := m.acqs.At(h)
	if a.state() != acqWaiting {
		m.setPollDeadline(h, 0)
		m.uncollected.drop(h)
		return
	}
	// A delayed copy of an earlier poll must not shorten the current one.
	at := max(m.pollDeadline(a), m.time+c.Wait+m.regs.At(a.reg).ttl)
	m.setPollDeadline(h, at)
	w := m.waits.Mut(&m.cow, uint32(a.aux))
	w.deadline = min(at, a.at+MaxWait)
	m.waitTimers.set(uint32(a.aux), w.deadline)
}

// armCollection starts the timer of a hold if it is uncollected.
func (m *Machine) armCollection(h uint32) {
	a := m.acqs.At(h)
	if at := m.pollDeadline(a); at != 0 && a.state() == acqGranted && a.bits&flagRetained == 0 {
		m.uncollected.set(h, at)
	}
}
