package shard

import (
	"cmp"
	"strings"
)

// A reservation is a minimum hold that the sessions of its owner can claim (docs/internals/minimum-hold.md). While the
// lock is held, the reservation is the minimum hold of that hold. Between holds, the lock's delay points to it, and it
// is then immutable, because snapshots share it.
type reservation struct {
	token  Token // of the reserving grant or the take-over
	key    uint64
	owner  Owner
	client string // of the reserving session or the take-over
	end    int64  // leader time
	value  string
	// startMS is the wall clock at the reserving grant or the take-over, or 0 without Command.KeepsStart.
	startMS int64
}

// ReservationView describes a running reservation. The zero value stands for none.
type ReservationView struct {
	Token     Token // of the reserving grant or the take-over
	Key       uint64
	Client    string // of the reserving session or the take-over
	Remaining int64  // ns
	Value     string
	StartMS   int64 // wall clock; 0 if it is not recorded
}

// TakeOverResult is the result of a KindTakeOver.
type TakeOverResult struct {
	Reservation ReservationView
	Replaced    ReservationView // zero for a repeat
}

// IsClaim reports whether the acquire claims a reservation.
func (o Options) IsClaim() bool { return o.parse().claim != 0 }

// Claim returns the token of the reservation that the acquire claims, or 0.
func (o Options) Claim() Token { return o.parse().claim }

// Reserves reports whether the options make a reservation.
func (o Options) Reserves() bool {
	p := o.parse()
	return p.key != 0 && p.claim == 0
}

// ReservedValue returns the value if the options make a reservation, and otherwise "".
func (o Options) ReservedValue() string {
	if !o.Reserves() {
		return ""
	}
	return o.parse().value
}

// ValidateReservation returns a *RuleError if an acquire misuses the options of reservations. deferred states that it
// may wait or is provisional.
func (o Options) ValidateReservation(mode Mode, deferred bool) error {
	p := o.parse()
	if p.key == 0 && p.claim == 0 {
		return nil
	}
	return cmp.Or(require(p.key != 0 && p.key < MaxCounter, "reservation_key", "must be 1 to 2^53-1"),
		require(p.claim < MaxCounter, "claim", "must be 1 to 2^53-1"),
		require((p.minHold != 0) != (p.claim != 0), "min_hold_ms", "must be set to reserve, and unset to claim"),
		require(mode == Exclusive, "mode", "must be exclusive to reserve or claim"),
		require(p.lockDelay == 0, "lock_delay_ms", "must be unset to reserve or claim"),
		require(p.claim == 0 || !deferred, "claim", "must not be combined with wait_ms, poll or provisional"))
}

// reservationOfHold returns the reservation that hold h has made or claimed, which may have ended, or nil.
func (s *state) reservationOfHold(h uint32) *reservation {
	a, o := s.acqs.At(h), s.optionsOf(h)
	p := o.requested.parse()
	if p.key == 0 || a.bits&flagProvisional != 0 {
		return nil
	}
	g := s.regs.At(a.reg)
	startMS := o.reservedMS
	if startMS != 0 && p.claim == 0 {
		startMS = a.aux
	}
	return &reservation{
		token: cmp.Or(p.claim, Token(a.token)), key: p.key, owner: g.session.Owner(),
		client: cmp.Or(o.reserver, g.client), end: a.at + o.minHold, value: o.reservedValue, startMS: startMS,
	}
}

// runningReservation returns the reservation of a lock, or nil if it has none or that has ended.
func (s *state) runningReservation(v *lockState) *reservation {
	r := v.delay.reservation
	if v.holder != none {
		r = s.reservationOfHold(v.holder)
	}
	if r == nil || r.end <= s.time {
		return nil
	}
	return r
}

// reservationView describes the running reservation of a lock.
func (s *state) reservationView(v *lockState) ReservationView {
	r := s.runningReservation(v)
	if r == nil {
		return ReservationView{}
	}
	return ReservationView{
		Token: r.token, Key: r.key, Client: r.client, Remaining: r.end - s.time, Value: r.value, StartMS: r.startMS,
	}
}

// Reservation returns the same as Describe(name).Reservation, without listing the holders and waiters.
func (m *Machine) Reservation(name string) ReservationView {
	var v lockState
	if h := m.findLock(name); h != none {
		v, _ = m.logicalLock(m.locks.At(h))
	}
	return m.reservationView(&v)
}

// isReserved reports whether a lock has a running reservation.
func (s *state) isReserved(l *lockRec) bool {
	v, _ := s.logicalLock(l)
	return s.runningReservation(&v) != nil
}

// claim grants or rejects a new acquire that claims a reservation (invariant 18). lock is none if the lock is free.
func (m *Machine) claim(slot, lock uint32, c *Command, hash uint64, res *Result) {
	var v lockState
	if lock != none {
		v, _ = m.logicalLock(m.locks.At(lock))
	}
	r, p, sender := m.runningReservation(&v), c.Options.parse(), m.regs.At(slot)
	switch {
	case r == nil || r.token != p.claim || r.key != p.key:
		m.reject(slot, c, hash, ReasonNone, StatusReservationEnded, res)
	case !c.mayClaimFrom(r.owner, sender.session.Owner()):
		m.reject(slot, c, hash, ReasonNone, StatusNotHolder, res)
	// After a migration, the lease of an ended hold can still be running; see endRetained.
	case v.holder != none || v.delay.until-v.delay.minHold > m.time:
		m.reject(slot, c, hash, ReasonBusy, StatusOK, res)
	case v.waiters > 0 && sender.numContended+sender.numWaits >= m.limits.ContendedPerRegistration:
		m.reportLimit(limitContendedPerRegistration, res)
	default:
		h := m.newAcquire(slot, c.Acquire)
		m.setParams(h, c)
		m.setOptions(h, acquireOptions{
			requested: c.Options, minHold: r.end - m.time, reserver: r.client, reservedValue: r.value,
			reservedMS: r.startMS,
		})
		m.setDelay(m.ensureExt(lock), delay{}) // clearDelay would grant the lock to a waiter
		m.grant(lock, h, 1)
		m.settle(lock)
		m.reportGranted(h, res)
	}
}

// mayClaimFrom reports whether a claim by a session of the given sender may take a reservation of the given owner.
func (c *Command) mayClaimFrom(owner, sender Owner) bool {
	if owner == 0 {
		return sender == 0 || c.ClaimsUnowned
	}
	return owner == sender || owner == c.Owner
}

// takeOver replaces the running reservation that has c.Token (invariant 18). That token never becomes current again,
// so a late copy of the command is either a repeat or fails, and needs no cached result.
func (m *Machine) takeOver(c *Command, res *Result) {
	hash := HashName(c.Name)
	if !m.serves(c.Name, hash, res) {
		return
	}
	var v lockState
	lock := m.findLiveLock(c.Name)
	if lock != none {
		v, _ = m.logicalLock(m.locks.At(lock))
	}
	r, p := m.runningReservation(&v), c.Options.parse()
	switch {
	case r != nil && r.token > c.Token && r.key == p.key && r.owner == c.Owner: // a repeat
		res.TakeOver = &TakeOverResult{Reservation: m.reservationView(&v)}
		return
	case r == nil || r.token != c.Token:
		res.Status = StatusReservationEnded
		return
	}
	replaced := m.reservationView(&v)
	if v.holder != none {
		res.EndedHolds, res.NumEnded = append(res.EndedHolds, m.holderView(m.acqs.At(v.holder))), 1
		m.retireHold(v.holder, hash, ReasonForced) // endHold would grant the lock to a waiter
	} else {
		m.reportEndedMinHold(LossByTakeOver, r.token, r.client)
	}
	d := m.ensureExt(lock).delay // it keeps a lease that remains after a migration; see endRetained
	d.token, d.owner, d.minHoldSeq = Token(m.nextToken), c.Owner, 0
	m.nextToken++
	d.reservation = &reservation{
		token: d.token, key: p.key, owner: c.Owner, client: strings.Clone(c.Client), end: m.time + p.minHold,
		value: strings.Clone(p.value),
	}
	if c.KeepsStart {
		d.reservation.startMS = m.wallMS
	}
	m.replaceMinHold(lock, d, p.minHold)
	res.TakeOver = &TakeOverResult{Reservation: m.Reservation(c.Name), Replaced: replaced}
}

// changeReservation applies a KindSetMinHold to hold h, which has a reservation key. It ignores the seq, because no
// change undoes another: an extension neither shortens nor revives a reservation.
func (m *Machine) changeReservation(h uint32, c *Command, res *Result) {
	switch r := m.reservationOfHold(h); {
	case r == nil:
		res.Status = StatusTokenNotCurrent
	case c.Owner != 0 && c.Owner != r.owner:
		res.Status = StatusNotHolder
	case c.MinHoldLeft > 0 && r.end <= m.time:
		res.Status = StatusReservationEnded
	case c.MinHoldLeft == 0:
		m.setMinHoldOf(h, 0, 0)
	case c.MinHoldLeft > r.end-m.time:
		m.setMinHoldOf(h, c.MinHoldLeft, 0)
	}
}

// claimOf returns the lock's hold if it has claimed the reservation with the given token, which is not 0, or else none.
func (m *Machine) claimOf(lock uint32, token Token) uint32 {
	if h := m.locks.At(lock).holder; h != none && m.optionsOf(h).requested.parse().claim == token {
		return h
	}
	return none
}

// valid reports whether a restored delay can point to r.
func (r *reservation) valid(d delay) bool {
	return r.token != 0 && r.token <= d.token && r.key != 0 && ValidateClient(r.client) == nil &&
		r.end >= -maxTime && r.end <= d.until && len(r.value) <= MaxOptions
}
