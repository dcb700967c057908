package shard

// mReservation is the model's reservation. It is one object, to which the reserving hold and all claims refer.
type mReservation struct {
	by    *mAcq // for a take-over, a stand-in with its token, owner and client
	key   uint64
	end   int64
	value string
}

func (m *model) reservationView(r *mReservation) ReservationView {
	return ReservationView{r.by.token, r.key, r.by.reg.view.Client, r.end - m.time, r.value, 0}
}

func (m *model) takeOver(c Command) (res Result) {
	if !m.owns.Contains(c.Name) {
		return Result{Status: StatusNotOwner}
	}
	l, o := m.locks[c.Name], decodeOptions(c.Options)
	old := m.reservation(l)
	switch {
	case old == nil:
		return Result{Status: StatusReservationEnded}
	case old.by.token > c.Token && old.key == o.key && old.by.reg.view.Session.Owner() == c.Owner:
		m.covered["repeated take-over"]++
		return Result{TakeOver: &TakeOverResult{Reservation: m.reservationView(old)}}
	case old.by.token != c.Token:
		return Result{Status: StatusReservationEnded}
	}
	m.lastForce = c
	if len(l.queue) > 0 {
		m.covered["take-over past waiters"]++
	}
	if len(l.holds) > 0 {
		m.covered["take-over from a holder"]++
		res.EndedHolds, res.NumEnded = m.holdersWithValues(c.Name, 0), 1
		m.endAcquire(l.holds[0], ReasonForced, true)
	}
	by := &mAcq{token: Token(m.tok), reg: &mReg{
		view: RegistrationView{Session: NewSessionID(c.Owner, 1, 1), Client: c.Client},
	}}
	m.tok++
	by.reservation = &mReservation{by, o.key, m.time + o.minHold, o.value}
	l.delayUntil, l.lockDelayUntil, l.delayToken, l.delayedBy = by.reservation.end, m.time, by.token, by
	m.locks[c.Name] = l
	res.TakeOver = &TakeOverResult{m.reservationView(by.reservation), m.reservationView(old)}
	return res
}

// reservation returns the running reservation of a lock, which may be nil.
func (m *model) reservation(l *mLock) *mReservation {
	var r *mReservation
	switch {
	case l == nil:
	case len(l.holds) > 0:
		r = l.holds[0].reservation
	case l.inMinHold():
		r = l.delayedBy.reservation
	}
	if r == nil || r.by.request.Provisional || r.end <= m.time {
		return nil
	}
	return r
}

// claim decides on a new claim. It calls reject unless it grants the lock or reaches a limit.
func (m *model) claim(a *mAcq, res *Result, reject func(Status, Reason)) {
	l, o := m.locks[a.name], decodeOptions(a.request.Options)
	switch r := m.reservation(l); {
	case r == nil || r.key != o.key || r.by.token != o.claim:
		if r == nil && l != nil && l.inMinHold() && l.delayedBy.reservation != nil {
			m.covered["claim of an elapsed reservation with waiters"]++
		}
		reject(StatusReservationEnded, 0)
	case r.by.reg.view.Session.Owner() != a.reg.view.Session.Owner():
		m.covered["claim of another owner"]++
		reject(StatusNotHolder, 0)
	case len(l.holds) > 0:
		m.covered["busy claim"]++
		reject(StatusOK, ReasonBusy)
	case len(l.queue) > 0 && m.numContended(a.reg) >= m.limits.ContendedPerRegistration:
		res.Status, res.LimitName = StatusLimitExceeded, "contended_per_registration"
		res.LimitValue = uint64(m.limits.ContendedPerRegistration)
	default:
		if len(l.queue) > 0 {
			m.covered["claim past waiters"]++
		}
		l.delayUntil, l.delayToken = 0, 0
		a.reservation, a.reg.acqs[a.id] = r, a
		m.grant(l, a)
		m.report(a, res)
	}
}

func (m *model) changeReservation(r *mReservation, c Command) Result {
	switch {
	case r.by.request.Provisional:
		return Result{Status: StatusTokenNotCurrent}
	case c.Owner != 0 && c.Owner != r.by.reg.view.Session.Owner():
		return Result{Status: StatusNotHolder}
	case c.MinHoldLeft == 0:
		m.covered["ended reservation"]++
		r.end = m.time
	case r.end <= m.time:
		m.covered["extension after the end"]++
		return Result{Status: StatusReservationEnded}
	default:
		m.covered["extension"]++
		r.end = max(r.end, m.time+c.MinHoldLeft)
	}
	return Result{}
}

// startedBy returns the token of the grant that started the minimum hold of a.
func (a *mAcq) startedBy() Token {
	if a.reservation != nil {
		return a.reservation.by.token
	}
	return a.token
}

// reservationCommand returns a random command of the sender in c that makes, uses or ends a reservation of c.Name.
// There are only two keys, so that a stale claim often has the key of a successor.
func (h *history) reservationCommand(c Command) Command {
	rng, l := h.rng, h.model.locks[c.Name]
	r := h.model.reservation(l)
	if rng.Intn(8) == 0 {
		o := testOptions{key: uint64(1 + rng.Intn(2)), minHold: int64(1+rng.Intn(100)) * 1e9, value: h.reservedValue()}
		c = Command{Kind: KindTakeOver, Name: c.Name, Token: max(pick(h, h.tokens), 1), Options: o.encode(),
			Client: "on-call", Owner: Owner(rng.Intn(8) / 7), Actor: "op", Comment: "incident"}
		if r != nil && rng.Intn(3) > 0 {
			c.Token = r.by.token
		}
		return c
	}
	if r != nil && len(l.holds) > 0 && rng.Intn(4) > 0 {
		a := l.holds[0]
		return pick(h, []Command{
			{Kind: KindRelease, Name: c.Name, Token: a.token},
			{Kind: KindRelease, Name: c.Name, Registration: a.reg.view.Registration, Acquire: a.id},
			{Kind: KindCancel, Name: c.Name, Registration: a.reg.view.Registration, Acquire: a.id},
			{Kind: KindExpire, Registration: a.reg.view.Registration, Epoch: a.reg.view.Epoch, Term: h.term},
			{Kind: KindForceRelease, Name: c.Name, Token: r.by.token},
			h.setMinHold(c.Name),
		})
	}
	c.Kind, c.Acquire, c.Mode = KindAcquire, h.id(), Exclusive
	o := testOptions{key: uint64(1 + rng.Intn(2)), value: h.reservedValue()}
	c.KeepsValue = rng.Intn(4) > 0
	switch {
	case rng.Intn(5) == 0:
		o.claim = max(pick(h, h.tokens), 1)
	case r == nil:
		o.minHold, c.Wait, c.Provisional = int64(1+rng.Intn(100))*1e9, int64(rng.Intn(2))*60e9, rng.Intn(5) == 0
	case rng.Intn(5) == 0:
		o.claim = r.by.token
	default:
		o.claim, o.key = r.by.token, r.key
	}
	c.Options = o.encode()
	return c
}

func (h *history) reservedValue() string { return pick(h, []string{"", "a", "bc"}) }
