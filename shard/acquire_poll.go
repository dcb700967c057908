package shard

// A polled acquire stays queued between the calls of its unary client, and may be granted between them. The
// grant is "uncollected" until a poll returns it. If the client stopped polling, its KeepAlives would
// preserve a grant that it never saw. So the wait has a deadline that each poll extends, and an uncollected
// grant inherits that deadline. KindWaitTimeout enforces both.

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

// poll handles a poll for acquire h. It extends the deadline of a wait, or marks a grant as seen by its
// client.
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

// armCollection starts the timeout of a hold that its polling client has not seen yet. It ignores other
// acquires.
func (m *Machine) armCollection(h uint32) {
	a := m.acqs.At(h)
	if at := m.pollDeadline(a); at != 0 && a.state() == acqGranted && a.bits&flagRetained == 0 {
		m.uncollected.set(h, at)
	}
}
