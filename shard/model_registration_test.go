package shard

import (
	"cmp"
	"slices"
)

// This file has the model's registrations, with their cached results and tombstones.

type mTombstone struct {
	EndedView
	firstIncompleteSeq uint64
}

func (e *mTombstone) rejection() Result {
	return Result{Status: StatusSessionEnded, Reason: e.Reason, Actor: e.Actor, Comment: e.Comment}
}

// ended returns a session's unexpired tombstone, or nil.
func (m *model) ended(s SessionID) *mTombstone {
	for i := range m.ends {
		if e := &m.ends[i]; e.Session == s && int64(e.At)+int64(defaultRetention.Tombstones) > m.time {
			return e
		}
	}
	return nil
}

func namesSession(c Command) bool { return c.Registration == 0 && c.Session != SessionID{} }

// lookup returns a session's live registration, or nil.
func (m *model) lookup(s SessionID) *mReg {
	for _, r := range m.regs {
		if r.view.Session == s {
			return r
		}
	}
	return nil
}

// register finds or creates the registration of a command's session. If it does neither, it fills res and returns nil.
func (m *model) register(c Command, res *Result) *mReg {
	if r := m.lookup(c.Session); r != nil {
		return r
	}
	r := &mReg{acqs: map[AcquireID]*mAcq{}}
	if e := m.ended(c.Session); e != nil {
		deduplicated := c.Acquire.Seq != 0 || c.Kind == KindClose
		if e.Reason == ReasonClosed || e.Reason == ReasonRevoked || e.Reason == ReasonExpired && !deduplicated {
			*res = e.rejection()
			return nil
		}
		if e.Reason == ReasonExpired && c.Acquire.Seq != 0 && c.Acquire.Seq < e.firstIncompleteSeq {
			m.covered["old seq after an expiry"]++
		}
		r.firstIncompleteSeq = e.firstIncompleteSeq
	}
	if uint32(len(m.regs)) >= m.limits.Registrations {
		*res = Result{
			Status: StatusLimitExceeded, LimitName: "registrations", LimitValue: uint64(m.limits.Registrations),
		}
		return nil
	}
	r.view = RegistrationView{
		Session: c.Session, Client: c.Client, TTL: c.TTL, Registration: Registration(m.reg), Epoch: m.firstEpoch,
	}
	m.reg++
	m.regs[r.view.Registration] = r
	m.events = append(m.events, Event{
		Kind: EventRegistered, Session: c.Session, Registration: r.view.Registration, Epoch: r.view.Epoch, TTL: c.TTL,
	})
	return r
}

// sender returns the registration of a command, or fills res and returns nil.
func (m *model) sender(c Command, res *Result) *mReg {
	switch r := m.regs[c.Registration]; {
	case r != nil:
		return r
	case namesSession(c) && c.Kind != KindClose && !m.owns.Contains(c.Name):
		res.Status = StatusNotOwner
	case namesSession(c):
		return m.register(c, res)
	default:
		res.Status = StatusNoRegistration
	}
	return nil
}

func (m *model) useRegistration(c Command, res *Result) *mReg {
	r := m.sender(c, res)
	if r == nil {
		return nil
	}
	defer m.reportRegistration(r, res)
	r.firstIncompleteSeq = max(r.firstIncompleteSeq, c.FirstIncompleteSeq)
	r.highestSeq = max(r.highestSeq, c.Acquire.Seq)
	r.lastUsed = m.time
	m.clean()
	return r
}

func (m *model) reportRegistration(r *mReg, res *Result) {
	res.Registration, res.Epoch = r.view.Registration, r.view.Epoch
}

func (m *model) checkpoint(c Command) (res Result) {
	for _, x := range c.Checkpoints {
		if r := m.regs[x.Registration]; r != nil && (x.Deadline == 0 || x.Epoch == r.view.Epoch) {
			r.checkpoint = x.Deadline
		} else if r != nil {
			res.Status = StatusNoEffect
		}
	}
	return res
}

func (r *mReg) isStale(id AcquireID) bool { return id.Seq != 0 && id.Seq < r.firstIncompleteSeq }

// selectAcquires returns the acquires that match, in no particular order.
func (r *mReg) selectAcquires(match func(*mAcq) bool) (out []*mAcq) {
	for _, a := range r.acqs {
		if match(a) {
			out = append(out, a)
		}
	}
	return out
}

// holds returns the holds in token order.
func (r *mReg) holds() []*mAcq {
	holds := r.selectAcquires(func(a *mAcq) bool { return a.state == AcquireGranted })
	slices.SortFunc(holds, func(a, b *mAcq) int { return cmp.Compare(a.token, b.token) })
	return holds
}

// dropResults drops the cached results that have expired or that the watermark has made obsolete.
func (m *model) dropResults(r *mReg) {
	for id, a := range r.acqs {
		if a.state == AcquireEnded && (a.at+int64(defaultRetention.Results) <= m.time ||
			r.isStale(id) && (a.token == 0 || isRelease(a.reason))) {
			delete(r.acqs, id)
		}
	}
}

// cacheResult records an ended acquire, and evicts the oldest result with the same kind of ID if there are too many.
func (m *model) cacheResult(a *mAcq) {
	r, numbered := a.reg, a.id.Seq != 0
	m.numEnded++
	a.endOrder, r.acqs[a.id] = m.numEnded, a
	m.dropResults(r)
	results := r.selectAcquires(func(x *mAcq) bool { return x.state == AcquireEnded && numbered == (x.id.Seq != 0) })
	if len(results) <= int(m.limits.ResultsPerRegistration) {
		return
	}
	oldest := slices.MinFunc(results, func(x, y *mAcq) int { return cmp.Compare(x.endOrder, y.endOrder) })
	delete(r.acqs, oldest.id)
	if !numbered {
		m.covered["evicted request ID"]++
		return
	}
	m.covered["evicted seq"]++
	r.firstIncompleteSeq = max(r.firstIncompleteSeq, oldest.id.Seq+1)
	m.dropResults(r)
}

func (m *model) end(r *mReg, reason Reason, by Command) int {
	holds := r.holds()
	m.events = append(m.events, Event{
		Kind: EventRegistrationEnded, Session: r.view.Session, Registration: r.view.Registration, Epoch: r.view.Epoch,
		Reason: reason, LosesHolds: len(holds) > 0 && reason != ReasonClosed,
	})
	m.ends = slices.DeleteFunc(m.ends, func(e mTombstone) bool { return e.Session == r.view.Session })
	e := mTombstone{EndedView: EndedView{
		Session: r.view.Session, Registration: r.view.Registration, At: LeaderTime(m.time), Reason: reason,
		Actor: by.Actor, Comment: by.Comment,
	}}
	e.firstIncompleteSeq = max(r.firstIncompleteSeq, r.highestSeq+1)
	m.ends = append(m.ends, e)
	if len(m.ends) > int(m.limits.Tombstones) {
		m.ends = m.ends[1:]
	}
	var names []*mLock
	for _, a := range r.order {
		m.emit(EventWaitEnded, a, ReasonRegistrationEnded)
	}
	for _, a := range holds {
		names = append(names, m.endAcquire(a, reason, false))
	}
	for _, a := range slices.Clone(r.order) {
		names = append(names, m.endAcquire(a, reason, false))
	}
	delete(m.regs, r.view.Registration)
	for _, l := range names {
		m.grantWaiters(l)
	}
	return len(holds)
}
