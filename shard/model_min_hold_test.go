package shard

import "slices"

// endOfMinHold returns the leader time at which the minimum hold of a current hold ends.
func (a *mAcq) endOfMinHold() int64 {
	if a.reservation != nil {
		return a.reservation.end
	}
	if a.minHoldSeq != 0 {
		return a.minHoldEnd
	}
	return a.at + decodeOptions(a.request.Options).minHold
}

func (m *model) setMinHold(c Command) Result {
	if !m.owns.Contains(c.Name) {
		return Result{Status: StatusNotOwner}
	}
	l := m.locks[c.Name]
	if l == nil {
		return Result{Status: StatusTokenNotCurrent}
	}
	var a *mAcq
	var end int64
	i := slices.IndexFunc(l.holds, func(h *mAcq) bool { return h.token == c.Token })
	if i >= 0 && l.holds[i].reservation != nil {
		return m.changeReservation(l.holds[i].reservation, c)
	}
	if i >= 0 {
		a, end = l.holds[i], l.holds[i].endOfMinHold()
	} else if l.inMinHold() && l.delayToken == c.Token && l.delayedBy.reservation == nil {
		a, end = l.delayedBy, l.delayUntil
	}
	switch {
	case end <= m.time:
		return Result{Status: StatusTokenNotCurrent}
	case c.Owner != 0 && c.Owner != a.reg.view.Session.Owner():
		m.covered["minimum hold of another owner"]++
		return Result{Status: StatusNotHolder}
	case c.MinHoldSeq <= a.minHoldSeq:
		m.covered["old change of a minimum hold"]++
		return Result{Token: c.Token, MinHoldLeft: end - m.time}
	}
	a.minHoldEnd, a.minHoldSeq = m.time+c.MinHoldLeft, c.MinHoldSeq
	if i < 0 {
		m.covered["changed minimum hold of an ended hold"]++
		l.lockDelayUntil = max(l.lockDelayUntil, m.time)
		l.delayUntil = max(l.lockDelayUntil, a.minHoldEnd)
		if l.delayUntil == m.time {
			l.delayUntil, l.delayToken = 0, 0
		}
		m.grantWaiters(l)
	}
	return Result{Token: c.Token, MinHoldLeft: c.MinHoldLeft}
}

// setMinHold returns a random KindSetMinHold, usually with the token of the lock's hold or delay.
func (h *history) setMinHold(name string) Command {
	r := h.rng
	c := Command{Kind: KindSetMinHold, Name: name, Token: pick(h, h.tokens), MinHoldLeft: int64(r.Intn(4)) * 10e9,
		MinHoldSeq: uint64(1 + r.Intn(3)), Owner: Owner(r.Intn(8) / 7)}
	if l := h.model.locks[name]; l != nil && r.Intn(8) > 0 {
		c.Token = l.delayToken
		if len(l.holds) > 0 {
			c.Token = l.holds[0].token
		}
	}
	return c
}
