package shard

import (
	"cmp"
	"slices"
	"strings"
)

// What the shard remembers of registrations that have ended: the last one of
// each session, for EndedRetention of leader time after its end, with the
// reason and the holds that it lost. Register rejects a caller without a stream (attachment 0)
// after an expiry, because the outcomes that deduplicate its requests are gone. A stream is
// told of an expiry and registers anew; what was closed or revoked is over for
// streams as well. A stream that was superseded before that end registers nothing: a
// gateway that was cut off may still have what its client asked for long ago.
//
// Memory is bounded by two limits, EndedRegistrations and LostHolds; beyond
// them the oldest are forgotten first.

// endedRec is one registration that has ended.
type endedRec struct {
	session SessionID
	number  Registration
	at      int64 // leader time of the end
	reason  Reason
	// attachment is the one that was in force.
	attachment uint64
	by, why    string // of a revocation
	holds      uint32 // that it lost
	lost       []LostHold
	links      []Link // of a home registration, for a retried close
	next       uint32 // in order of end
	prev       uint32
}

// LostHold names a hold that ended with its registration.
type LostHold struct {
	Name    string
	Token   Token
	Acquire AcquireID
}

// EndedView is a registration that has ended as the host sees it.
type EndedView struct {
	Session      SessionID
	Registration Registration
	At           LeaderTime
	Reason       Reason
	StreamGen    uint64 // that was in force
	By, Why      string
	// Holds that were lost; Lost names them in order of token, or none of them
	// if there were more than MaxLostNamed.
	Holds int
	Lost  []LostHold
}

// Ended tells how the last registration of a session ended, as far as that is
// still remembered. The caller must not change the slices.
func (m *Machine) Ended(s SessionID) (EndedView, bool) {
	h := m.findEnded(s)
	if h == none {
		return EndedView{}, false
	}
	e := m.endeds.at(h)
	return EndedView{Session: s, Registration: e.number, At: LeaderTime(e.at), Reason: e.reason, StreamGen: e.attachment,
		By: e.by, Why: e.why, Holds: int(e.holds), Lost: e.lost}, true
}

// remembersEnded reports whether an end is still remembered by rule.
func (s *state) remembersEnded(e *endedRec) bool { return e.at > s.time-EndedRetention }

// findEnded returns the handle of what is remembered of a session, or none.
func (m *Machine) findEnded(s SessionID) uint32 {
	h := m.endedOf[s]
	if h == none || !m.remembersEnded(m.endeds.at(h)) {
		return none
	}
	return h
}

// wasClosed reports whether a session ended here for good, by its own act or by an
// operator's.
func (m *Machine) wasClosed(s SessionID) bool {
	h := m.findEnded(s)
	return h != none && (m.endeds.at(h).reason == ReasonClosed || m.endeds.at(h).reason == ReasonRevoked)
}

// mayRegister rejects a session that has ended; see the top of this file.
func (m *Machine) mayRegister(c *Command, res *Result) bool {
	h := m.findEnded(c.Session)
	if h == none {
		return true
	}
	e := m.endeds.at(h)
	if c.StreamGen != 0 && c.StreamGen < e.attachment && !mutantOldStreamGen && (e.reason == ReasonLeft || e.reason == ReasonExpired) {
		res.Status, res.StreamGen = StatusOldStreamGen, e.attachment
		return false
	}
	if e.reason == ReasonLeft || e.reason == ReasonExpired && c.StreamGen != 0 {
		return true
	}
	res.Status, res.Reason, res.By, res.Why = StatusSessionEnded, e.reason, e.by, e.why
	return false
}

// losses names what a registration that is about to end for that reason loses:
// nothing if that is the session's own act.
func (m *Machine) losses(r *regRec, why Reason) []LostHold {
	if !isLoss(why) || r.holds > MaxLostNamed {
		return nil
	}
	var out []LostHold
	for _, l := range []list{r.plain, r.contended} {
		for h := l.head; h != none; h = m.acqs.at(h).next {
			a := m.acqs.at(h)
			out = append(out, LostHold{Name: string(m.nameOf(m.locks.at(a.lock))), Token: Token(a.token), Acquire: m.acquireID(a)})
		}
	}
	slices.SortFunc(out, func(a, b LostHold) int {
		return cmp.Or(cmp.Compare(a.Token, b.Token), cmp.Compare(a.Name, b.Name))
	})
	return out
}

// isLoss reports whether an end for that reason takes holds away from a session
// that did not ask for it.
func isLoss(why Reason) bool { return why == ReasonExpired || why == ReasonRevoked }

// rememberEnded remembers the end of a registration in place of an earlier one
// of the same session.
func (m *Machine) rememberEnded(e endedRec) {
	if h := m.endedOf[e.session]; h != none {
		m.forgetEnded(h)
	}
	m.addEnded(e)
	for m.ends.head != none && (m.endedN > m.limits.EndedRegistrations || m.lostN > uint64(m.limits.LostHolds)) {
		m.forgetEnded(m.ends.head)
	}
}

func (m *Machine) addEnded(e endedRec) {
	h := m.endeds.add(&m.cow)
	e.prev, e.next = m.ends.tail, none
	*m.endeds.mut(&m.cow, h) = e
	if e.prev != none {
		m.endeds.mut(&m.cow, e.prev).next = h
	} else {
		m.ends.head = h
	}
	m.ends.tail = h
	m.endedN++
	m.lostN += uint64(len(e.lost))
	m.endedOf[e.session] = h
}

func (m *Machine) forgetEnded(h uint32) {
	e := m.endeds.at(h)
	prev, next := e.prev, e.next
	if prev != none {
		m.endeds.mut(&m.cow, prev).next = next
	} else {
		m.ends.head = next
	}
	if next != none {
		m.endeds.mut(&m.cow, next).prev = prev
	} else {
		m.ends.tail = prev
	}
	e = m.endeds.at(h)
	m.endedN--
	m.lostN -= uint64(len(e.lost))
	delete(m.endedOf, e.session)
	m.endeds.remove(&m.cow, h)
}

// endedRecord codes one of them for a snapshot.
func (c *coder) endedRecord(e *endedRec) {
	c.uvarint((*uint64)(&e.number))
	c.raw16((*[16]byte)(&e.session))
	c.varint(&e.at)
	c.small((*uint8)(&e.reason))
	if c.format >= 4 {
		c.uvarint(&e.attachment)
	}
	c.links(&e.links)
	c.text(&e.by)
	c.text(&e.why)
	c.uvarint32(&e.holds)
	n := c.count(len(e.lost))
	if c.reading && n > 0 && c.err == nil {
		e.lost = make([]LostHold, n)
	}
	for i := range e.lost {
		l := &e.lost[i]
		c.text(&l.Name)
		c.uvarint((*uint64)(&l.Token))
		c.id(&l.Acquire)
	}
}

// writeEnded writes one; false if it is over by rule.
func (s *state) writeEnded(c *coder, h uint32) bool {
	e := s.endeds.at(h)
	if !s.remembersEnded(e) {
		return false
	}
	c.kind(recEnded)
	c.endedRecord(e)
	return true
}

// restoreEnded takes one from a snapshot.
func (l *loader) restoreEnded(e *endedRec) string {
	m := l.m
	switch {
	case e.number < 1 || uint64(e.number) >= m.nextReg || e.session == SessionID{}:
		return "an ended registration without a session, or of a number never given out"
	case e.at < 0 || e.at <= m.time-EndedRetention || e.at > m.time || m.ends.tail != none && m.endeds.at(m.ends.tail).at > e.at:
		return "ended registrations out of order, or too old"
	case e.reason != ReasonClosed && e.reason != ReasonLeft && !isLoss(e.reason):
		return "a registration with an unknown end"
	case len(e.by) > MaxText || len(e.why) > MaxText:
		return "a text that is too long"
	case len(e.lost) > MaxLostNamed || len(e.lost) > 0 && len(e.lost) != int(e.holds):
		return "the lost holds are miscounted"
	case m.endedOf[e.session] != none:
		return "a session has ended twice"
	}
	if slot, ok := m.sessions[e.session]; ok && m.regs.at(slot).number <= e.number {
		return "a registration is both live and ended"
	}
	e.by, e.why = strings.Clone(e.by), strings.Clone(e.why)
	for i := range e.lost {
		x := &e.lost[i]
		if ValidateName(x.Name) != nil || uint64(x.Token) >= m.nextTok || !oneID(x.Acquire) {
			return "a value of a lost hold is out of range"
		}
		x.Name = strings.Clone(x.Name)
	}
	m.addEnded(*e)
	l.n.ended++
	if m.endedN > m.limits.EndedRegistrations || m.lostN > uint64(m.limits.LostHolds) {
		return "more ended registrations than the limits allow"
	}
	return ""
}
