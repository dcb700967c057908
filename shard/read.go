package shard

// Stats describes the size of a shard's state.
type Stats struct {
	Holds         uint64
	Waits         uint64
	Registrations uint64
	// Bytes estimates the memory in use, including uncollected garbage.
	Bytes uint64
}

// Owns reports whether the shard owns the name.
func (m *Machine) Owns(name string) bool { return m.ownsName(name, HashName(name)) }

func (m *Machine) holderView(a *acqRec) HolderView {
	g := m.regs.At(a.reg)
	return HolderView{
		Client: g.client, Session: g.session, Token: Token(a.token), Mode: a.mode, Permits: a.permits,
		HeldFor: m.time - a.at, GrantedMS: a.aux,
	}
}

func (m *Machine) waiterView(a *acqRec) WaiterView {
	g := m.regs.At(a.reg)
	return WaiterView{Client: g.client, Session: g.session, Mode: a.mode, Permits: a.permits, Waiting: m.time - a.at}
}

// detail bounds the holders, the holders with options, and the waiters in the description of a lock.
type detail struct{ holders, options, waiters int }

var (
	describeDetail  = detail{holders: 1000, options: 1000, waiters: MaxQueueShown}
	rejectionDetail = detail{holders: MaxHoldersShown, options: 1}
	listDetail      = detail{holders: MaxHoldersShown}
)

// holdersOf returns the holds of a lock for a Result or Event.
func (m *Machine) holdersOf(l *lockRec) []HolderView { return m.holders(l, rejectionDetail) }

func (m *Machine) holders(l *lockRec, limit detail) []HolderView {
	v, ok := m.logicalLock(l)
	if !ok || v.holder == none {
		return nil
	}
	out := make([]HolderView, 0, min(int(v.holders), limit.holders))
	for h := v.holder; h != none && len(out) < limit.holders; h = m.acqs.At(h).lnext {
		view := m.holderView(m.acqs.At(h))
		if len(out) < limit.options {
			view.Options = m.optionsOf(h).requested
		}
		out = append(out, view)
	}
	return out
}

// Describe returns the state of a lock, with at most 1,000 holders. For a free lock only Name is set.
func (m *Machine) Describe(name string) LockView {
	h := m.findLock(name)
	if h == none {
		return LockView{Name: name}
	}
	return m.describe(name, m.locks.At(h), describeDetail)
}

func (m *Machine) describe(name string, l *lockRec, limit detail) LockView {
	out := LockView{Name: name}
	v, ok := m.logicalLock(l)
	if !ok {
		return out
	}
	out.Mode, out.Limit, out.Waiters = v.mode, v.limit.value, int(v.waiters)
	if v.mode == Counted {
		out.Permits, out.OverriddenLimit = v.used, v.limit.overridden()
	}
	out.Holders, out.Version = m.holders(l, limit), m.holdersVersion(l)
	if v.delay.until > m.time {
		out.Delayed = v.delay.until - m.time
		if v.delay.minHold > 0 && v.delay.reservation == nil {
			out.MinHoldToken, out.MinHoldOwner = v.delay.token, v.delay.owner
		}
	}
	out.Reservation = m.reservationView(&v)
	for h := v.waiter; h != none && len(out.Queue) < limit.waiters; {
		a := m.acqs.At(h)
		out.Queue = append(out.Queue, m.waiterView(a))
		h = a.lnext
	}
	return out
}

// Lookup finds the live registration of a session.
func (m *Machine) Lookup(s SessionID) (RegistrationView, bool) {
	slot, ok := m.regBySession[s]
	if !ok || m.regs.At(slot).dormant {
		return RegistrationView{}, false
	}
	return m.registrationView(slot), true
}

// Get finds a live registration by number.
func (m *Machine) Get(r Registration) (RegistrationView, bool) {
	slot, ok := m.regByNumber[r]
	if !ok || m.regs.At(slot).dormant {
		return RegistrationView{}, false
	}
	return m.registrationView(slot), true
}

// RecordsToEnd returns the number of holds and waits that the entry which ends a registration must visit.
func (m *Machine) RecordsToEnd(r Registration) int {
	slot, live := m.regByNumber[r]
	if !live {
		return 0
	}
	g := m.regs.At(slot)
	return int(g.numContended + g.numWaits + min(g.numHolds, MaxLostListed))
}

// HasAcquire reports whether r has a hold, wait or cached result with the given ID and lock name.
func (m *Machine) HasAcquire(r Registration, id AcquireID, name string) bool {
	slot, ok := m.regByNumber[r]
	if !ok {
		return false
	}
	hash := HashName(name)
	h := m.findAcquire(slot, id, name, hash)
	return h != none && m.matchesName(m.acqs.At(h), name, hash)
}

// Registrations calls yield for the live registrations in order of number
// until it returns false.
func (m *Machine) Registrations(yield func(RegistrationView) bool) {
	for slot := m.firstReg; slot != none; slot = m.regs.At(slot).next {
		if !m.regs.At(slot).dormant && !yield(m.registrationView(slot)) {
			return
		}
	}
}

func (m *Machine) registrationView(slot uint32) RegistrationView {
	r := m.regs.At(slot)
	return RegistrationView{
		Session: r.session, Client: r.client, TTL: r.ttl, Registration: r.number, Epoch: r.epoch,
		Holds: int(r.numHolds), Waits: int(r.numWaits), Checksum: r.checksum,
		Incoming: m.numIncoming(r.number),
	}
}

// CheckToken reports whether t is the fencing token of a current hold of the lock.
func (m *Machine) CheckToken(name string, t Token) bool {
	h := m.findLock(name)
	if h == none || t == 0 {
		return false
	}
	if a, _ := m.garbageHold(m.locks.At(h)); a != nil {
		return false
	}
	return m.holdByToken(h, t) != none
}

// Occupancy says what keeps an exclusive acquire from a lock.
type Occupancy struct {
	// InUse is set if the lock has a holder or a waiter, and Newest is the token of its newest hold, or 0.
	InUse  bool
	Newest Token
	// DelayedUntil is the end of a lock-delay, a minimum hold or a reservation that has outlasted its hold, or 0. It
	// may have passed.
	DelayedUntil LeaderTime
	// Reservation is the token of the running reservation, or 0.
	Reservation Token
}

// Occupancy returns the occupancy of a lock in constant time. It is the zero value for a lock without a record.
func (m *Machine) Occupancy(name string) Occupancy {
	h := m.findLock(name)
	if h == none {
		return Occupancy{}
	}
	l := m.locks.At(h)
	v, _ := m.logicalLock(l)
	return Occupancy{
		InUse: v.holders+v.waiters > 0, Newest: m.holdersVersion(l).Newest, DelayedUntil: LeaderTime(v.delay.until),
		Reservation: m.reservationView(&v).Token,
	}
}

// Queue returns a lock's queue length, and whether an acquire of any mode would have to wait because of
// waiters or an exclusive holder. It returns zeros for a frozen name.
func (m *Machine) Queue(name string) (waiters int, taken bool) {
	hash := HashName(name)
	h := m.findLock(name)
	if h == none || m.frozenSpanOf(name, hash) != nil {
		return 0, false
	}
	l, ok := m.logicalLock(m.locks.At(h))
	return int(l.waiters), ok && (l.waiters > 0 || l.holders > 0 && l.mode == Exclusive)
}

// Stats returns the size of the state without scanning it.
func (m *Machine) Stats() Stats {
	b := m.locks.Bytes(20) + m.exts.Bytes(64) + m.acqs.Bytes(64) + m.waits.Bytes(24) + m.requests.Bytes(32) +
		m.regs.Bytes(200) + m.tombstones.Bytes(88) + m.names.Bytes() + m.options.Bytes(64) + m.valueBytes +
		m.ReservedValueBytes() + int(m.numTombstones)*128 + int(m.numRegs)*64 +
		m.byName.Bytes() + m.inNameOrder.Bytes() + m.byID.Bytes() + m.byToken.Bytes() +
		m.waitTimers.bytes() + m.delayTimers.bytes() + m.gcDelayTimers.bytes() + m.idleTimers.bytes()
	return Stats{Holds: m.numHolds, Waits: m.numWaits, Registrations: m.numRegs, Bytes: uint64(b)}
}

// HasGarbage reports whether the holds of an ended registration await GC, which otherwise advances only with the log.
func (m *Machine) HasGarbage() bool { return len(m.gcQueue) > 0 }

// Trim frees up to budget of those holds, and releases most of the memory that freed records have left for reuse. It
// affects no result or read (invariant 9), and takes time linear in the number of freed records.
func (m *Machine) Trim(budget int) {
	m.gcRegistrations(budget)
	for _, s := range []interface{ Trim() }{
		&m.locks, &m.exts, &m.acqs, &m.waits, &m.requests, &m.regs, &m.tombstones, m.names,
	} {
		s.Trim()
	}
}

// EachHold calls yield for the holds of a live registration, in no particular order, until it returns false.
func (m *Machine) EachHold(r Registration, yield func(name string, t Token) bool) {
	slot, live := m.regByNumber[r]
	if !live {
		return
	}
	for _, l := range []list{m.regs.At(slot).uncontended, m.regs.At(slot).contended} {
		for h := l.head; h != none; h = m.acqs.At(h).next {
			a := m.acqs.At(h)
			if !yield(string(m.nameOf(m.locks.At(a.lock))), Token(a.token)) {
				return
			}
		}
	}
}

// Holds reports whether the live registration r holds the lock with fencing token t. A grant that its polling
// client has not yet collected does not count.
func (m *Machine) Holds(r Registration, name string, t Token) bool {
	slot, live := m.regByNumber[r]
	lock := m.findLock(name)
	if !live || lock == none {
		return false
	}
	h := m.holdByToken(lock, t)
	return h != none && m.acqs.At(h).reg == slot && m.pollDeadline(m.acqs.At(h)) == 0
}

// HoldersVersion identifies the set of a lock's holds. Tokens only increase, so two sets with the same newest hold
// differ only by releases, and therefore in size. The zero value stands for no holds.
type HoldersVersion struct {
	Newest  Token
	Holders uint32
}

// HoldersVersion returns the version of a lock's holds, in constant time.
func (m *Machine) HoldersVersion(name string) HoldersVersion {
	h := m.findLock(name)
	if h == none {
		return HoldersVersion{}
	}
	return m.holdersVersion(m.locks.At(h))
}

func (m *Machine) holdersVersion(l *lockRec) HoldersVersion {
	v, _ := m.logicalLock(l)
	if v.holders == 0 {
		return HoldersVersion{}
	}
	newest := v.holder
	if l.ext != none {
		newest = m.exts.At(l.ext).lastHolder
	}
	return HoldersVersion{Token(m.acqs.At(newest).token), v.holders}
}
