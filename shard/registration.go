package shard

import (
	"slices"
	"strings"
)

// useRegistration returns the slot of a command's registration, after updating its last use and seqs. If the command
// names its session, it first registers that and sets c.Registration. If there is no live registration, or it serves a
// copy of the client, it fills res and returns false.
func (m *Machine) useRegistration(c *Command, res *Result) (slot uint32, ok bool) {
	if m.fromCopy(c) {
		if c.Kind == KindClose || m.serves(c.Name, HashName(c.Name), res) {
			res.Status = StatusCopied
		}
		return none, false
	}
	if c.NamesSession() {
		if c.Kind != KindClose && !m.serves(c.Name, HashName(c.Name), res) {
			return none, false
		}
		if slot, ok = m.register(c, res); !ok {
			return none, false
		}
	} else if slot, ok = m.regByNumber[c.Registration]; !ok || m.regs.At(slot).dormant {
		res.Status = StatusNoRegistration
		return none, false
	}
	r := m.regs.Mut(&m.cow, slot)
	c.Registration = r.number
	r.highestSeq, r.lastUsed = max(r.highestSeq, c.Acquire.Seq), m.time
	m.raiseFirstIncompleteSeq(slot, c.FirstIncompleteSeq)
	return slot, true
}

// reportRegistration copies a registration's number and epoch to res.
func (m *Machine) reportRegistration(slot uint32, res *Result) {
	r := m.regs.At(slot)
	res.Registration, res.Epoch = r.number, r.epoch
}

// register finds or creates the registration of a command's session. If it does neither, it fills res.
func (m *Machine) register(c *Command, res *Result) (slot uint32, ok bool) {
	slot, found := m.regBySession[c.Session]
	switch {
	case c.TTL > m.limits.Retention.maxTTL():
		res.Status = StatusInvalid
		return none, false
	case found && !m.regs.At(slot).dormant:
	case !m.mayRegister(c, res):
		return none, false
	case found:
		m.activateDormant(slot, 0)
	case m.exceedsLimit(int(m.numRegs)+1, limitRegistrations, res):
		return none, false
	default:
		slot = m.addRegistration(regRec{session: c.Session, client: c.Client, ttl: c.TTL})
		m.emitRegistered(slot, 0)
	}
	return slot, true
}

// addRegistration adds r as a live registration with the next number, and returns its slot.
func (m *Machine) addRegistration(r regRec) uint32 {
	if h := m.findTombstone(r.session); h != none {
		r.firstIncompleteSeq = max(r.firstIncompleteSeq, m.tombstones.At(h).firstIncompleteSeq)
	}
	r.number, r.client = Registration(m.nextReg), strings.Clone(r.client)
	r.epoch, r.lastUsed, r.state = m.firstEpoch, m.time, regLive
	m.nextReg++
	slot := m.regs.Add(&m.cow)
	*m.regs.Mut(&m.cow, slot) = r
	m.linkRegistration(slot)
	return slot
}

// emitRegistered emits EventRegistered. If an import created the registration, sourceShard is the migration's
// source; otherwise it is 0.
func (m *Machine) emitRegistered(slot uint32, sourceShard ID) {
	r := m.regs.At(slot)
	m.emit(Event{
		Kind: EventRegistered, Session: r.session, Registration: r.number, Epoch: r.epoch,
		TTL: r.ttl, Shard: sourceShard,
	})
}

// activateDormant turns a dormant registration, which only stores imported cached results, into a regular one
// and emits EventRegistered.
func (m *Machine) activateDormant(slot uint32, sourceShard ID) {
	m.regs.Mut(&m.cow, slot).dormant = false
	m.emitRegistered(slot, sourceShard)
}

// linkRegistration adds a registration to the live list and the indexes, and starts its idle timer.
func (m *Machine) linkRegistration(slot uint32) {
	registrationChain.push(&m.regs, &m.cow, &m.firstReg, &m.lastReg, slot)
	r := m.regs.At(slot)
	m.numRegs++
	m.openUsage(slot)
	m.regBySession[r.session] = slot
	m.regByNumber[r.number] = slot
	m.idleTimers.set(slot, r.lastUsed+m.idleTimeout())
}

// raiseEpoch advances a registration's epoch because of event e, which it completes and emits. seqs identifies the
// affected acquires.
func (m *Machine) raiseEpoch(slot uint32, seqs []uint64, e Event) {
	r := m.regs.Mut(&m.cow, slot)
	r.epoch++
	m.changes.add(changeKey{r.number, r.epoch}, seqs)
	e.Session, e.Registration, e.Epoch = r.session, r.number, r.epoch
	m.emit(e)
}

func (m *Machine) expire(c *Command, res *Result) {
	v, ok := m.Get(c.Registration)
	if !ok || v.Epoch != c.Epoch || c.Term != m.term || v.Incoming > 0 && !v.NeedsLease() {
		res.Status = StatusNoEffect
		return
	}
	res.Registration, res.Epoch = c.Registration, c.Epoch
	res.NumEnded = m.expireRegistration(m.regByNumber[c.Registration])
}

func (m *Machine) close(c *Command, res *Result) {
	slot, ok := m.useRegistration(c, res)
	if !ok {
		return
	}
	m.reportRegistration(slot, res)
	reason := c.Reason
	if reason != ReasonRevoked {
		reason = ReasonClosed
	}
	res.Client, res.Waits = m.regs.At(slot).client, int(m.regs.At(slot).numWaits)
	res.Actor, res.Comment = strings.Clone(c.Actor), strings.Clone(c.Comment)
	res.Lost = m.lostHolds(m.regs.At(slot), reason)
	res.NumEnded = m.endRegistration(slot, reason)
}

func (m *Machine) dropIdle(c *Command, res *Result) {
	slot, ok := m.regByNumber[c.Registration]
	if !ok || !m.isIdle(m.regs.At(slot), m.time) {
		res.Status = StatusNoEffect
		return
	}
	m.discards[DiscardIdleRegistration]++
	m.endRegistration(slot, ReasonIdle)
}

func (m *Machine) idleTimeout() int64 { return int64(m.limits.Retention.Idle) }

func (m *Machine) isIdle(r *regRec, now int64) bool {
	return r.numHolds == 0 && r.numWaits == 0 && now-r.lastUsed >= m.idleTimeout()
}

// endRegistration ends a registration and returns the number of holds it had.
//
// It removes all contended holds and waits before granting, so that the registration cannot be granted a
// lock. The affected locks are settled in a deterministic order: holds by token, then waits by arrival.
// Uncontended holds become garbage for GC. Holds and waits in frozen spans are retained.
func (m *Machine) endRegistration(slot uint32, reason Reason) int {
	r := m.regs.Mut(&m.cow, slot)
	ended := int(r.numHolds)
	lost := isInvoluntary(reason) && ended > 0
	m.emit(Event{
		Kind: EventRegistrationEnded, Session: r.session, Registration: r.number, Epoch: r.epoch, Reason: reason,
		LosesHolds: lost,
	})
	if lost {
		m.reportLoss(slot, Loss{
			Reason: reason, Actor: m.cmd.Actor, Comment: m.cmd.Comment, Holds: ended, Listed: m.lostHolds(r, reason),
		})
	}
	m.putTombstone(r, reason)
	r.state, r.endedAt, r.reason = regEnded, m.time, reason
	r.losses = nil
	m.numHolds -= uint64(r.numHolds)
	m.numWaits -= uint64(r.numWaits)
	m.valueBytes -= r.valueBytes
	m.setCheckpoint(slot, 0)
	m.unlinkRegistration(slot)
	m.retainFrozen(slot)

	holds := m.sortedAcquires(r.contended)
	touched := m.touched[:0]
	for _, h := range holds {
		touched = append(touched, m.acqs.At(h).lock)
	}
	for _, h := range holds {
		m.endContended(h, m.delayAfterRegistration(h))
	}
	waits := m.sortedAcquires(m.regs.At(slot).waits)
	for _, h := range waits {
		touched = append(touched, m.acqs.At(h).lock)
		m.emitWaitEnded(h, ReasonRegistrationEnded, StatusOK)
		m.dequeue(h)
		m.dropAcquire(h)
	}
	for _, lock := range touched {
		m.settle(lock)
	}
	m.touched = touched[:0]
	if !m.freeIfEmpty(slot) {
		m.gcQueue = append(m.gcQueue, endedReg{slot, m.regs.At(slot).number})
	}
	return ended
}

// endContended removes a hold of an ended registration and starts the delay d, if any. The caller must
// settle the lock.
func (m *Machine) endContended(h uint32, d delay) {
	lock := m.acqs.At(h).lock
	m.removeHolder(h)
	m.dropAcquire(h)
	m.extendDelay(lock, d)
}

// sortedAcquires returns the holds in l by token, or the waits by arrival. The result is valid until the next
// call.
func (m *Machine) sortedAcquires(l list) []uint32 {
	out := m.scratch[:0]
	for h := l.head; h != none; h = m.acqs.At(h).next {
		out = append(out, h)
	}
	slices.SortFunc(out, func(a, b uint32) int { return m.compareAcquires(m.acqs.At(a), m.acqs.At(b)) })
	m.scratch = out
	return out
}

func (m *Machine) unlinkRegistration(slot uint32) {
	r := m.regs.At(slot)
	registrationChain.remove(&m.regs, &m.cow, &m.firstReg, &m.lastReg, slot)
	m.numRegs--
	m.closeUsage(slot)
	delete(m.regBySession, r.session)
	delete(m.regByNumber, r.number)
	m.idleTimers.drop(slot)
}
