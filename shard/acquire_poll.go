package shard

// A polled acquire stays queued between the calls of its client, and may be granted between them.
//
// With a seq it has no timeout, and a poll changes nothing: the client cancels the acquires that it abandons, and finds
// any others as orphans.
//
// With a request ID the grant is "uncollected" until a poll returns it. If the client stopped polling, its KeepAlives
// would preserve a grant that it never saw. So the wait has a deadline that each poll extends, and an uncollected
// grant inherits that deadline. KindWaitTimeout enforces both.

// waitDeadline returns the timeout of a new wait.
func (m *Machine) waitDeadline(c *Command) int64 {
	if c.Poll && c.Acquire.Seq != 0 {
		return never
	}
	return m.time + c.Wait
}

// RepeatedWait returns the result of an acquire without applying it, if the acquire is queued already and applying
// it would only advance the watermark. That excludes a poll with a request ID.
func (m *Machine) RepeatedWait(c *Command) (res Result, ok bool) {
	if c.Kind != KindAcquire || !c.MayWait() || c.Poll && c.Acquire.Seq == 0 {
		return res, false
	}
	slot, live := m.regByNumber[c.Registration]
	if !live || m.regs.At(slot).numWaits == 0 || m.fromCopy(c) {
		return res, false
	}
	hash := HashName(c.Name)
	h := m.findAcquire(slot, c.Acquire, c.Name, hash)
	if h == none || m.acqs.At(h).state() != acqWaiting || !m.isDuplicate(m.acqs.At(h), c, hash) ||
		!m.serves(c.Name, hash, &res) {
		return Result{}, false
	}
	m.reportRegistration(slot, &res)
	m.reportDuplicate(h, c.Name, &res)
	return res, true
}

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

// poll extends the deadline of wait h, or marks grant h as seen by its client, if c is a poll with a request ID.
func (m *Machine) poll(h uint32, c *Command) {
	if !c.Poll || c.Acquire.Seq != 0 {
		return
	}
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
