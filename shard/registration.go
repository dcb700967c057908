package shard

import (
	"slices"
	"strings"
)

// useRegistration returns the slot of a command's registration, after updating its stream generation, last
// use and first incomplete seq. If the registration is not live or the stream is superseded, it fills res and
// returns false.
func (m *Machine) acting(c *Command, res *Result) (slot uint32, ok bool) {
	slot, ok = m.numbers[c.Registration]
	if !ok || m.regs.At(slot).dormant {
		m.followed(c, res)
		return none, false
	}
	r := m.regs.At(slot)
	if c.StreamGen > 0 && c.StreamGen < r.attachment && !mutantOldStreamGen {
		res.Status = StatusOldStreamGen
		m.inForce(slot, res)
		return none, false
	}
	r = m.regs.Mut(&m.cow, slot)
	r.attachment = max(r.attachment, c.StreamGen)
	r.lastUsed = m.time
	m.raiseFirstIncompleteSeq(slot, c.FirstIncompleteSeq)
	return slot, true
}

// reportRegistration copies a registration's number, epoch and stream generation to res.
func (m *Machine) inForce(slot uint32, res *Result) {
	r := m.regs.At(slot)
	res.Registration, res.Epoch, res.StreamGen = r.number, r.epoch, r.attachment
}

// fromHolder reports whether c has an acquire ID and the current stream generation. The client then knows
// that the hold ends, and needs no epoch event.
func (m *Machine) own(slot uint32, c *Command) bool {
	return c.Acquire != (AcquireID{}) && c.StreamGen == m.regs.At(slot).attachment
}

func (m *Machine) register(c *Command, res *Result) {
	if ValidateClient(c.Client) != nil || c.TTL < MinTTL || c.TTL > MaxTTL || c.Session == (SessionID{}) {
		res.Status = StatusInvalid
		return
	}
	if slot, ok := m.sessions[c.Session]; ok {
		if m.regs.At(slot).dormant {
			if !m.mayRegister(c, res) {
				return
			}
			m.wakeUp(slot, 0)
		}
		as := Command{Registration: m.regs.At(slot).number, StreamGen: c.StreamGen, FirstIncompleteSeq: c.FirstIncompleteSeq}
		if _, ok := m.acting(&as, res); ok {
			m.inForce(slot, res)
		}
		return
	}
	if !m.mayRegister(c, res) || m.tooMany(int(m.regN)+1, limitRegistrations, res) {
		return
	}
	slot := m.regs.Add(&m.cow)
	*m.regs.Mut(&m.cow, slot) = regRec{
		number: Registration(m.nextReg), session: c.Session, client: strings.Clone(c.Client), ttl: c.TTL,
		epoch: m.epoch0, attachment: c.StreamGen, firstIncompleteSeq: c.FirstIncompleteSeq, lastUsed: m.time, state: regLive,
	}
	if c.Home {
		m.regs.Mut(&m.cow, slot).links = []Link{{Shard: m.id, Active: true}}
	}
	m.nextReg++
	m.enrol(slot)
	m.inForce(slot, res)
	m.emitRegistered(slot, 0)
}

// emitRegistered emits EventRegistered. from is the source shard if an import created the registration, and
// otherwise 0.
func (m *Machine) emitRegistered(slot uint32, from ID) {
	r := m.regs.At(slot)
	m.event(Event{Kind: EventRegistered, Session: r.session, Registration: r.number, Epoch: r.epoch, TTL: r.ttl, Shard: from})
}

// activateDormant makes a dormant registration visible and emits EventRegistered.
func (m *Machine) wakeUp(slot uint32, from ID) {
	m.regs.Mut(&m.cow, slot).dormant = false
	m.emitRegistered(slot, from)
}

// linkRegistration adds a registration to the live list and the indexes, and starts its idle timer.
func (m *Machine) enrol(slot uint32) {
	r := m.regs.Mut(&m.cow, slot)
	r.prev, r.next = m.lastReg, none
	if m.lastReg != none {
		m.regs.Mut(&m.cow, m.lastReg).next = slot
	} else {
		m.firstReg = slot
	}
	m.lastReg = slot
	m.regN++
	m.sessions[r.session] = slot
	m.numbers[r.number] = slot
	m.leaves.set(slot, r.lastUsed+LeaveAfter)
}

// addEpochEvent advances a registration's epoch, and records and emits e. seqs are the affected acquires.
// left is the remaining lease, for ChangeImported.
func (m *Machine) news(slot uint32, seqs []uint64, e EpochEvent, left int64) {
	r := m.regs.Mut(&m.cow, slot)
	r.epoch++
	e.Epoch = r.epoch
	m.changes.add(changeKey{r.number, r.epoch}, seqs)
	r.events = append(r.events, e)
	if n := len(r.events) - int(m.limits.EventsPerRegistration); n > 0 {
		for _, evicted := range r.events[:n] {
			if evicted.forced() {
				r.lossEpoch = evicted.Epoch
			}
		}
		r.events = r.events[n:]
	}
	if e.forced() && r.attachment == 0 {
		r.lastUsed = m.time // an idle drop would discard the loss before the next KeepAlive
	}
	m.event(Event{
		Kind:    [changes]EventKind{EventLost, EventFrozen, EventUnfrozen, EventMoved, EventImported}[e.Change],
		Session: r.session, Registration: r.number, Epoch: r.epoch,
		Acquire: e.Acquire, Name: e.Name, Token: e.Token, Reason: e.Reason, By: e.By, Why: e.Why,
		Selector: e.Selector, Shard: e.Shard, Left: left,
	})
}

func (m *Machine) expire(c *Command, res *Result) {
	slot, ok := m.numbers[c.Registration]
	if !ok || m.regs.At(slot).dormant || m.regs.At(slot).epoch != c.Epoch || c.Term != m.term {
		res.Status = StatusNoEffect
		return
	}
	res.Registration, res.Epoch = c.Registration, c.Epoch
	res.Ended = m.endRegistration(slot, ReasonExpired)
}

func (m *Machine) close(c *Command, res *Result) {
	if len(c.By) > MaxText || len(c.Why) > MaxText {
		res.Status = StatusInvalid
		return
	}
	slot, ok := m.acting(c, res)
	if !ok {
		return
	}
	m.inForce(slot, res)
	reason := c.Reason
	if reason != ReasonRevoked {
		reason = ReasonClosed
	}
	res.Client, res.Waits = m.regs.At(slot).client, int(m.regs.At(slot).waiting)
	session := m.regs.At(slot).session
	res.Elsewhere = m.Elsewhere(c.Registration)
	res.Ended = m.endRegistration(slot, reason)
	if e, ok := m.Ended(session); ok {
		res.Lost, res.By, res.Why = e.Lost, e.By, e.Why
	}
}

func (m *Machine) leave(c *Command, res *Result) {
	slot, ok := m.numbers[c.Registration]
	if !ok || !m.mayLeave(m.regs.At(slot), m.time) {
		res.Status = StatusNoEffect
		return
	}
	m.endRegistration(slot, ReasonLeft)
}

func (m *Machine) mayLeave(r *regRec, now int64) bool {
	return r.holds == 0 && r.waiting == 0 && !r.isHome() && now-r.lastUsed >= LeaveAfter
}

// endRegistration ends a registration and returns the number of holds it had.
//
// It removes all contended holds and waits before granting, so that the registration cannot be granted a
// lock. The affected locks are settled in a deterministic order: holds by token, then waits by arrival.
// Uncontended holds become garbage for GC. Holds and waits in frozen spans are retained.
func (m *Machine) endRegistration(slot uint32, why Reason) int {
	r := m.regs.Mut(&m.cow, slot)
	ended := int(r.holds)
	m.event(Event{Kind: EventRegistrationEnded, Session: r.session, Registration: r.number, Epoch: r.epoch, Reason: why, By: m.now.By, Why: m.now.Why})
	m.rememberEnded(endedRec{session: r.session, number: r.number, at: m.time, reason: why, attachment: r.attachment,
		by: strings.Clone(m.now.By), why: strings.Clone(m.now.Why), holds: r.holds, lost: m.losses(r, why),
		links: m.Links(r.session)})
	r.state, r.endedAt, r.reason = regEnded, m.time, why
	r.events = nil
	m.holds -= uint64(r.holds)
	m.waitN -= uint64(r.waiting)
	m.unenrol(slot)
	if !mutantFrozenExpiry {
		m.keep(slot)
	}

	holds := m.gather(r.contended)
	touched := m.touched[:0]
	for _, h := range holds {
		touched = append(touched, m.acqs.At(h).lock)
	}
	for _, h := range holds {
		m.endContended(h)
	}
	waits := m.gather(m.regs.At(slot).waits)
	if mutantDeadWaiter {
		waits = nil
	}
	for _, h := range waits {
		touched = append(touched, m.acqs.At(h).lock)
		m.emitEnded(h, ReasonRegistrationEnded)
		m.dequeue(h)
		m.dropAcquire(h)
	}
	for _, lock := range touched {
		m.settle(lock)
	}
	m.touched = touched[:0]
	if mutantFrozenExpiry {
		m.freezeAnew()
	}
	if !m.freeIfEmpty(slot) {
		m.leftovers = append(m.leftovers, endedReg{slot, m.regs.At(slot).number})
	}
	return ended
}

// endContended removes a hold of an ended registration and starts its lock-delay, if any. The caller must
// settle the lock.
func (m *Machine) endContended(h uint32) {
	a := m.acqs.At(h)
	lock, token, until := a.lock, Token(a.token), m.delayOf(a, m.regs.At(a.reg))
	m.unhold(h)
	m.dropAcquire(h)
	if until > 0 {
		m.delayLock(lock, until, token)
	}
}

// sortedAcquires returns the holds in l by token, or the waits by arrival. The result is valid until the next
// call.
func (m *Machine) gather(l list) []uint32 {
	out := m.scratch[:0]
	for h := l.head; h != none; h = m.acqs.At(h).next {
		out = append(out, h)
	}
	slices.SortFunc(out, func(a, b uint32) int { return m.order(m.acqs.At(a), m.acqs.At(b)) })
	m.scratch = out
	return out
}

func (m *Machine) unenrol(slot uint32) {
	r := m.regs.At(slot)
	prev, next := r.prev, r.next
	if prev != none {
		m.regs.Mut(&m.cow, prev).next = next
	} else {
		m.firstReg = next
	}
	if next != none {
		m.regs.Mut(&m.cow, next).prev = prev
	} else {
		m.lastReg = prev
	}
	m.regN--
	if mutantReusedRegistration && uint64(r.number) == m.nextReg-1 {
		m.nextReg--
	}
	delete(m.sessions, r.session)
	delete(m.numbers, r.number)
	m.leaves.drop(slot)
}

// forced reports whether the event is a loss that the holder cannot have caused.
func (e *EpochEvent) forced() bool { return e.Change == ChangeLost && e.Reason == ReasonForced }
