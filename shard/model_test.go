package shard

import "slices"

// model is a naive reference implementation of Machine without lazy GC, written independently from the
// package comment.
type model struct {
	limits     Limits
	owns       Selector
	term       uint64
	time       int64
	wall       int64
	tok        uint64
	reg        uint64
	firstEpoch uint64
	locks      map[string]*mLock
	regs       map[Registration]*mReg
	ends       []mTombstone // oldest first
	results    []Result
	events     []Event
	lastForce  Command        // the last ForceRelease or TakeOver
	numEnded   int            // acquires that have ended
	covered    map[string]int // the rare cases that have occurred

	limitsGeneration uint64
}

type mLock struct {
	mLimit
	name       string
	holds      []*mAcq
	queue      []*mAcq
	delayUntil int64
	delayToken Token
	// lockDelayUntil is what delayUntil would be without a minimum hold.
	lockDelayUntil int64
	delayedBy      *mAcq // the hold of delayToken
}

// inMinHold reports whether the lock's delay is longer than its lock-delay.
func (l *mLock) inMinHold() bool { return l.delayUntil > l.lockDelayUntil }

// valueBytes returns the size of the values of a registration's holds and waits.
func (r *mReg) valueBytes() (n uint32) {
	for _, a := range r.acqs {
		if a.state != AcquireEnded {
			n += uint32(len(decodeOptions(a.request.Options).value))
		}
	}
	return n
}

type mReg struct {
	view               RegistrationView
	firstIncompleteSeq uint64
	highestSeq         uint64
	lastUsed           int64
	checkpoint         LeaderTime
	losses             []mLoss
	acqs               map[AcquireID]*mAcq
	order              []*mAcq
}

// mLoss is a hold whose end raised its registration's epoch.
type mLoss struct {
	lossRec
	epoch, seq uint64
}

type mAcq struct {
	reg      *mReg
	id       AcquireID
	name     string
	mode     Mode
	permits  uint32
	delay    int64
	state    AcquireState
	status   Status
	reason   Reason
	request  Command
	token    Token
	at       int64 // time of the last state change
	wall     int64
	deadline int64

	// minHoldEnd replaces the minimum hold of the request once minHoldSeq is not 0.
	minHoldEnd int64
	minHoldSeq uint64
	// collectBy is the time by which a poll must follow, for a wait with a request ID and for its grant. It may be 0.
	collectBy int64
	endOrder  int
	// inheritedLimit is the limit that a setting has replaced during the wait, or 0.
	inheritedLimit uint32
	// reservation is the one that the hold has made or claimed.
	reservation *mReservation
	queued      bool // at any time
}

func newModel(cfg Config) *model {
	return &model{
		limits: cfg.Limits, owns: cfg.Owns[0], tok: cfg.Floor, reg: cfg.Floor, firstEpoch: cfg.Floor,
		locks: map[string]*mLock{}, regs: map[Registration]*mReg{}, covered: map[string]int{},
	}
}

func (m *model) apply(term uint64, b Batch) {
	m.results, m.events = nil, nil
	m.term = term
	m.time = max(m.time, int64(b.Time))
	m.wall = b.WallMS
	for _, c := range b.Commands {
		m.results = append(m.results, m.command(c))
	}
}

// clean drops expired cached results and lock-delays. It runs before and after every command.
func (m *model) clean() {
	for _, r := range m.regs {
		m.dropResults(r)
	}
	for n, l := range m.locks {
		if len(l.queue) == 0 && l.delayUntil <= m.time {
			l.delayUntil, l.delayToken = 0, 0
		}
		if len(l.holds)+len(l.queue) == 0 {
			l.mLimit = mLimit{}
			if l.delayUntil == 0 {
				delete(m.locks, n)
			}
		}
	}
}

func (r *mReg) count(st AcquireState, f func(*mAcq) bool) (n uint32) {
	for _, a := range r.acqs {
		if a.state == st && (f == nil || f(a)) {
			n++
		}
	}
	return n
}

// count counts the acquires of all registrations in a state.
func (m *model) count(st AcquireState) (n uint32) {
	for _, r := range m.regs {
		n += r.count(st, nil)
	}
	return n
}

// numContended counts a registration's contended holds and waits.
func (m *model) numContended(r *mReg) uint32 {
	return r.count(AcquireWaiting, nil) + r.count(AcquireGranted, func(a *mAcq) bool {
		return a.mode != Exclusive || len(m.locks[a.name].queue) > 0
	})
}

func (m *model) command(c Command) (res Result) {
	m.clean()
	defer m.clean()
	switch c.Kind {
	case KindAcquire:
		m.acquire(c, &res)
	case KindConfirm:
		m.confirm(c, &res)
	case KindWaitTimeout:
		res.Status = StatusNoEffect
		r := m.regs[c.Registration]
		if r == nil {
			return res
		}
		a := r.acqs[c.Acquire]
		if a != nil && a.name == c.Name && a.state == AcquireGranted && a.collectBy != 0 && a.collectBy <= m.time {
			m.covered["uncollected grant"]++
			m.grantWaiters(m.endAcquire(a, ReasonWaitTimeout, true))
			return Result{}
		}
		if a == nil || a.state != AcquireWaiting || a.name != c.Name || a.deadline > m.time {
			return res
		}
		m.endWait(a, ReasonWaitTimeout)
		m.reportRegistration(r, &res)
		res.Status = StatusOK
	case KindCancel:
		m.cancel(c, &res)
	case KindRelease:
		m.release(c, &res)
	case KindExpire:
		r := m.regs[c.Registration]
		if r == nil || r.view.Epoch != c.Epoch || c.Term != m.term {
			return Result{Status: StatusNoEffect}
		}
		res.Registration, res.Epoch = c.Registration, c.Epoch
		res.NumEnded = m.end(r, ReasonExpired, Command{})
	case KindClose:
		if r := m.useRegistration(c, &res); r != nil {
			reason := ReasonClosed
			if c.Reason == ReasonRevoked {
				reason = ReasonRevoked
			}
			res.Client, res.Waits = r.view.Client, int(r.count(AcquireWaiting, nil))
			res.Actor, res.Comment = c.Actor, c.Comment
			for _, a := range r.holds() {
				if reason == ReasonRevoked {
					res.Lost = append(res.Lost, LostHold{a.name, a.token, a.id})
				}
			}
			res.NumEnded = m.end(r, reason, c)
		}
	case KindDropIdle:
		r := m.regs[c.Registration]
		if r == nil || r.count(AcquireGranted, nil)+r.count(AcquireWaiting, nil) > 0 ||
			m.time-r.lastUsed < int64(defaultRetention.Idle) {
			return Result{Status: StatusNoEffect}
		}
		m.end(r, ReasonIdle, Command{})
	case KindEndLockDelay:
		l := m.locks[c.Name]
		if l == nil || l.delayUntil == 0 || l.delayToken != c.Token || l.delayUntil > m.time {
			return Result{Status: StatusNoEffect}
		}
		l.delayUntil, l.delayToken = 0, 0
		m.grantWaiters(l)
	case KindForceRelease:
		m.force(c, &res)
	case KindTakeOver:
		return m.takeOver(c)
	case KindSetLimit:
		return m.setLimit(c)
	case KindApplyLimit:
		return m.applyLimit(c)
	case KindSetMinHold:
		return m.setMinHold(c)
	case KindCheckpoint:
		return m.checkpoint(c)
	case KindRaiseToken:
		m.tok = max(m.tok, uint64(c.Token))
	}
	return res
}

func (l *mLock) fits(a *mAcq) bool {
	if l.delayUntil != 0 {
		return false
	}
	sum := uint64(a.permits)
	for _, h := range l.holds {
		if a.mode == Exclusive || h.mode == Exclusive {
			return false
		}
		sum += uint64(h.permits)
	}
	return a.mode != Counted || sum <= uint64(l.limit)
}

func (m *model) acquire(c Command, res *Result) {
	r := m.useRegistration(c, res)
	if r == nil {
		return
	}
	if !m.owns.Contains(c.Name) {
		res.Status = StatusNotOwner
		return
	}
	nonEmpty := func() bool { return r.count(AcquireGranted, nil)+r.count(AcquireWaiting, nil) > 0 }
	if !nonEmpty() {
		defer func() { res.Activated = nonEmpty() }()
	}
	if a := r.acqs[c.Acquire]; a != nil {
		if a.name != c.Name || a.mode != 0 && (a.mode != c.Mode || c.Acquire.Seq == 0 && !sameParams(a.request, c)) {
			res.Status = StatusRequestMismatch
			return
		}
		if r.isStale(c.Acquire) && a.state != AcquireEnded {
			m.covered["live below the watermark"]++
		}
		m.cover("retry with another stamp", a.mode != 0 && c.Acquire.Seq == 0 && a.request.Setting != c.Setting)
		m.cover("retry of a rejected wait", a.queued && a.status != StatusOK)
		m.poll(a, c)
		m.report(a, res)
		return
	}
	if r.isStale(c.Acquire) {
		res.Status = StatusStaleSeq
		return
	}
	if c.Mode == Counted && m.isStaleStamp(c) {
		res.Status = StatusStaleLimits
		return
	}
	a := &mAcq{
		reg: r, id: c.Acquire, name: c.Name, mode: c.Mode, permits: max(c.Permits, 1), at: m.time,
		delay: decodeOptions(c.Options).lockDelay, request: c,
	}
	exceed := func(limit string, v uint32) {
		res.Status, res.LimitName, res.LimitValue = StatusLimitExceeded, limit, uint64(v)
	}
	reject := func(st Status, reason Reason) {
		a.state, a.status, a.reason = AcquireEnded, st, reason
		m.cacheResult(a)
		m.report(a, res)
	}
	m.clean()
	limit, agrees := limitOfIdleLock(c), true
	if c.Mode == Counted {
		m.stamp(c)
		if status := limit.rejection(c.Permits); status != StatusOK {
			m.cover("omitted limit without a setting", status == StatusNoLimit)
			m.cover("idle lock with too low a setting", status == StatusOverLimit && m.locks[c.Name] == nil)
			reject(status, 0)
			return
		}
	}
	l := m.locks[c.Name]
	in := l
	if in == nil {
		in = &mLock{name: c.Name}
	}
	inUse := len(in.holds)+len(in.queue) > 0
	if in.mode() == Counted {
		limit, agrees = in.with(c)
	}
	lim := m.limits
	valueBytes := uint32(len(decodeOptions(c.Options).value))
	for _, r := range m.regs {
		valueBytes += r.valueBytes()
	}
	switch {
	case m.count(AcquireGranted)+m.count(AcquireWaiting) >= lim.Holds:
		exceed("holds", lim.Holds)
		return
	case r.count(AcquireGranted, nil)+r.count(AcquireWaiting, nil) >= lim.HoldsPerRegistration:
		exceed("holds_per_registration", lim.HoldsPerRegistration)
		return
	case m.numContended(r) >= lim.ContendedPerRegistration && c.Mode != Exclusive:
		exceed("contended_per_registration", lim.ContendedPerRegistration)
		return
	case valueBytes > lim.ValueBytes:
		exceed("value_bytes", lim.ValueBytes)
		return
	case r.valueBytes()+uint32(len(decodeOptions(c.Options).value)) > lim.ValueBytesPerRegistration:
		exceed("value_bytes_per_registration", lim.ValueBytesPerRegistration)
		return
	case decodeOptions(c.Options).claim != 0:
		m.claim(a, res, reject)
		return
	case inUse && (in.mode() == Counted) != (c.Mode == Counted), c.Mode == Counted && m.reservation(l) != nil:
		reject(StatusModeConflict, 0)
		return
	case !agrees:
		reject(StatusPermitLimitMismatch, 0)
		return
	}
	joined := *in
	joined.mLimit = limit
	if len(in.queue) == 0 && joined.fits(a) {
		m.cover("first limit after a removal", in.mode() == Counted && in.limit == 0)
		m.locks[c.Name], in.mLimit = in, limit
		r.acqs[a.id] = a
		m.grant(in, a)
		m.report(a, res)
		return
	}
	if c.Wait == 0 && !c.Poll {
		reject(StatusOK, ReasonBusy)
		return
	}
	switch {
	case m.count(AcquireWaiting) >= lim.Waits:
		exceed("waits", lim.Waits)
		return
	case uint32(len(in.queue)) >= lim.WaitersPerName:
		exceed("waiters_per_name", lim.WaitersPerName)
		return
	case r.count(AcquireWaiting, nil) >= lim.WaitsPerRegistration:
		exceed("waits_per_registration", lim.WaitsPerRegistration)
		return
	case m.numContended(r) >= lim.ContendedPerRegistration:
		exceed("contended_per_registration", lim.ContendedPerRegistration)
		return
	}
	if len(in.queue) == 0 && len(in.holds) == 1 && in.holds[0].mode == Exclusive {
		n := m.numContended(in.holds[0].reg)
		if in.holds[0].reg == r {
			n++
		}
		if n >= lim.ContendedPerRegistration {
			exceed("contended_per_registration", lim.ContendedPerRegistration)
			return
		}
	}
	m.cover("wait at a paused idle lock", l == nil)
	m.locks[c.Name], in.mLimit = in, limit
	a.state, a.deadline, a.queued = AcquireWaiting, m.time+c.Wait, true
	if c.Poll && c.Acquire.Seq != 0 {
		m.covered["numbered poll"]++
		a.deadline = never
	}
	m.poll(a, c)
	r.acqs[a.id] = a
	r.order = append(r.order, a)
	in.queue = append(in.queue, a)
	m.report(a, res)
}

func (m *model) confirm(c Command, res *Result) {
	r := m.regs[c.Registration]
	if namesSession(c) {
		r = m.lookup(c.Session)
	}
	var a *mAcq
	if r != nil {
		a = r.acqs[c.Acquire]
	}
	switch {
	case !m.owns.Contains(c.Name):
		res.Status = StatusNotOwner
	case a == nil || a.state != AcquireGranted || a.name != c.Name || a.token != c.Token:
		res.Status = StatusStaleSeq
	default:
		if a.request.Provisional {
			m.covered["confirmation"]++
		}
		a.request.Provisional = false
		m.reportRegistration(r, res)
		m.report(a, res)
	}
}

// poll extends a wait with a request ID, or collects its grant.
func (m *model) poll(a *mAcq, c Command) {
	switch {
	case !c.Poll || c.Acquire.Seq != 0:
	case a.state == AcquireWaiting:
		a.collectBy = max(a.collectBy, m.time+c.Wait+a.reg.view.TTL)
		a.deadline = min(a.collectBy, a.at+MaxWait)
	default:
		a.collectBy = 0
	}
}

func sameParams(a, b Command) bool {
	return max(a.Permits, 1) == max(b.Permits, 1) && a.Limit == b.Limit && a.Poll == b.Poll &&
		(a.Poll || a.Wait == b.Wait) && a.Options == b.Options
}

func (l *mLock) mode() Mode {
	switch {
	case len(l.holds) > 0:
		return l.holds[0].mode
	case len(l.queue) > 0:
		return l.queue[0].mode
	}
	return 0
}

func (m *model) grant(l *mLock, a *mAcq) {
	a.state, a.token, a.at, a.wall = AcquireGranted, Token(m.tok), m.time, m.wall
	m.tok++
	if o := decodeOptions(a.request.Options); o.key != 0 && o.claim == 0 {
		a.reservation = &mReservation{by: a, key: o.key, end: m.time + o.minHold}
		if a.request.KeepsValue {
			a.reservation.value = o.value
		}
	}
	l.holds = append(l.holds, a)
	a.reg.order = without(a.reg.order, a)
}

func (m *model) grantWaiters(l *mLock) {
	for len(l.queue) > 0 && l.fits(l.queue[0]) {
		a := l.queue[0]
		l.queue = l.queue[1:]
		m.grant(l, a)
		m.emit(EventGranted, a, 0)
	}
	m.clean()
}

func (m *model) emit(k EventKind, a *mAcq, reason Reason) {
	e := Event{
		Kind: k, Session: a.reg.view.Session, Registration: a.reg.view.Registration, Epoch: a.reg.view.Epoch,
		Acquire: a.id, Name: a.name, Reason: reason, Status: a.status,
	}
	if k == EventLost {
		e.LosesHolds = reason != ReasonCancelled
	}
	if k == EventGranted {
		e.MinHold, e.Client = decodeOptions(a.request.Options).minHold, a.reg.view.Client
		if a.reservation != nil {
			e.MinHold = 0
		}
	}
	if k != EventWaitEnded {
		e.Token = a.token
	} else if reason == ReasonWaitTimeout {
		e.Holders = m.holders(a.name)
	}
	m.events = append(m.events, e)
}

func (m *model) report(a *mAcq, res *Result) {
	res.State, res.Status, res.Reason = a.state, a.status, a.reason
	l := m.locks[a.name]
	switch {
	case a.state == AcquireGranted:
		res.Token = a.token
	case a.state == AcquireWaiting:
		res.Position = slices.Index(l.queue, a)
		res.Holders = m.holders(a.name)
	case a.status == StatusModeConflict || a.status == StatusPermitLimitMismatch:
		res.Holders = m.holders(a.name)
		if l != nil {
			res.Mode, res.Limit = l.mode(), l.limit
		}
		if m.reservation(l) != nil {
			m.covered["counted acquire of a reserved lock"]++
			res.Mode = Exclusive
		}
	case a.reason == ReasonBusy || a.reason == ReasonWaitTimeout:
		res.Holders = m.holders(a.name)
	}
}

// holders returns the holders for a result or event, of which only the first has its value.
func (m *model) holders(name string) []HolderView {
	all := m.holdersWithValues(name, 1)
	return all[:min(len(all), MaxHoldersShown)]
}

func (m *model) holdersWithValues(name string, values int) (out []HolderView) {
	l := m.locks[name]
	if l == nil {
		return nil
	}
	for _, a := range l.holds {
		out = append(out, HolderView{
			Client: a.reg.view.Client, Session: a.reg.view.Session, Token: a.token, Mode: a.mode, Permits: a.permits,
			HeldFor: m.time - a.at, GrantedMS: a.wall,
		})
		if len(out) <= values {
			out[len(out)-1].Options = a.request.Options
		}
	}
	return out
}

func without(s []*mAcq, a *mAcq) []*mAcq {
	return slices.DeleteFunc(slices.Clone(s), func(x *mAcq) bool { return x == a })
}

// endAcquire ends a hold or wait without granting the lock to waiters.
func (m *model) endAcquire(a *mAcq, reason Reason, notify bool) *mLock {
	l := m.locks[a.name]
	if a.state == AcquireGranted && notify {
		v := &a.reg.view
		v.Epoch++
		by := Command{}
		if reason == ReasonForced {
			by = m.lastForce
		}
		loss := lossRec{a.name, a.token, reason, by.Actor, by.Comment}
		a.reg.losses = append(a.reg.losses, mLoss{loss, v.Epoch, a.id.Seq})
		m.emit(EventLost, a, reason)
	}
	if a.state == AcquireGranted {
		m.startDelay(l, a, reason)
	}
	l.holds, l.queue = without(l.holds, a), without(l.queue, a)
	a.reg.order = without(a.reg.order, a)
	a.state, a.reason, a.at = AcquireEnded, reason, m.time
	m.cacheResult(a)
	return l
}

// startDelay applies the lock-delay and the minimum hold of an ending hold.
func (m *model) startDelay(l *mLock, a *mAcq, reason Reason) {
	if a.request.Provisional {
		return
	}
	lockDelayUntil := m.time
	if reason == ReasonExpired || reason == ReasonRevoked {
		lockDelayUntil += a.delay
	}
	until := lockDelayUntil
	claim := a.startedBy() != a.token
	if claim {
		m.covered["claim "+showReason(reason)]++
	}
	if reason != ReasonForced && (claim || reason != ReasonCancelled && reason != ReasonWaitTimeout) {
		until = max(until, a.endOfMinHold())
	}
	if until > m.time && (until > l.delayUntil || until == l.delayUntil && a.token > l.delayToken) {
		l.delayUntil, l.lockDelayUntil, l.delayToken = until, lockDelayUntil, a.token
		l.delayedBy = a
	}
}

func (m *model) setLimit(c Command) Result {
	l := m.locks[c.Name]
	switch {
	case m.isStaleStamp(c):
		return Result{Status: StatusStaleLimits}
	case !m.owns.Contains(c.Name):
		return Result{Status: StatusNotOwner}
	case l == nil:
		return Result{Status: StatusModeConflict}
	case l.mode() != Counted:
		return Result{Status: StatusModeConflict, Mode: l.mode()}
	}
	res := Result{Mode: Counted, Limit: l.limit}
	for _, a := range l.queue {
		if a.permits > c.Limit {
			res.Status, res.Permits = StatusPermitLimitMismatch, max(res.Permits, a.permits)
		}
	}
	if res.Status == StatusOK {
		l.limit, l.overridden = c.Limit, true
		m.grantWaiters(l)
		for _, a := range l.holds {
			res.Permits += a.permits
		}
	}
	return res
}

func (m *model) endWait(a *mAcq, reason Reason) {
	m.emit(EventWaitEnded, a, reason)
	m.grantWaiters(m.endAcquire(a, reason, false))
}

func (m *model) cancel(c Command, res *Result) {
	r := m.useRegistration(c, res)
	if r == nil {
		return
	}
	defer m.reportRegistration(r, res)
	a := r.acqs[c.Acquire]
	switch {
	case !m.owns.Contains(c.Name):
		res.Status = StatusNotOwner
	case a == nil && r.isStale(c.Acquire):
	case a == nil:
		m.cacheResult(&mAcq{
			reg: r, id: c.Acquire, name: c.Name, state: AcquireEnded, reason: ReasonCancelled, at: m.time,
		})
	case a.name != c.Name:
		res.Status = StatusRequestMismatch
	case a.state == AcquireGranted:
		res.NumEnded = 1
		m.grantWaiters(m.endAcquire(a, ReasonCancelled, c.Acquire.Seq == 0))
	case a.state == AcquireWaiting:
		m.endWait(a, ReasonCancelled)
	}
}

func (m *model) release(c Command, res *Result) {
	var r *mReg
	if namesSession(c) && m.lookup(c.Session) == nil {
		*res = m.releaseUnregistered(c)
		return
	}
	if c.Registration != 0 || namesSession(c) {
		if r = m.useRegistration(c, res); r == nil {
			return
		}
		defer m.reportRegistration(r, res)
	}
	if !m.owns.Contains(c.Name) {
		res.Status = StatusNotOwner
		return
	}
	if r == nil || c.Acquire == (AcquireID{}) {
		if l := m.locks[c.Name]; l != nil {
			for _, h := range l.holds {
				if h.token == c.Token && r != nil && h.reg != r {
					res.Status = StatusNotHolder
					return
				}
				if h.token == c.Token {
					m.grantWaiters(m.endAcquire(h, ReasonReleasedByToken, true))
					return
				}
			}
		}
		if r != nil {
			for _, a := range r.acqs {
				if a.id.Seq == 0 && a.state == AcquireEnded && a.name == c.Name && a.token != 0 && a.token == c.Token &&
					isRelease(a.reason) {
					return
				}
			}
		}
		res.Status = StatusTokenNotCurrent
		return
	}
	a := r.acqs[c.Acquire]
	right := a != nil && (c.Token == 0 || c.Token == a.token)
	switch {
	case a == nil:
		if !r.isStale(c.Acquire) {
			res.Status = m.releaseFailure(c, r)
		}
	case a.name != c.Name:
		res.Status = StatusRequestMismatch
	case a.state == AcquireGranted && right:
		m.grantWaiters(m.endAcquire(a, ReasonReleased, false))
	case a.state == AcquireEnded && right && a.token != 0 &&
		(a.reason == ReasonReleased || a.reason == ReasonReleasedByToken || a.reason == ReasonCancelled):
	default:
		res.Status = StatusTokenNotCurrent
		if a.state == AcquireEnded {
			res.Reason = a.reason
		}
	}
}

func (m *model) releaseUnregistered(c Command) Result {
	m.covered["release without a registration"]++
	switch e := m.ended(c.Session); {
	case !m.owns.Contains(c.Name):
		return Result{Status: StatusNotOwner}
	case e != nil && e.Reason == ReasonExpired && c.Acquire.Seq != 0:
		return Result{Status: StatusTokenNotCurrent}
	case e != nil && e.Reason != ReasonIdle:
		return e.rejection()
	case c.Acquire.Seq != 0 && c.Acquire.Seq < c.FirstIncompleteSeq:
		return Result{}
	}
	return Result{Status: m.releaseFailure(c, nil)}
}

// releaseFailure returns the status of a release for which r has no acquire. r may be nil.
func (m *model) releaseFailure(c Command, r *mReg) Status {
	foreign := func(h *mAcq) bool { return h.token == c.Token && h.reg != r }
	if l := m.locks[c.Name]; l != nil && slices.ContainsFunc(l.holds, foreign) {
		return StatusNotHolder
	}
	return StatusTokenNotCurrent
}

func (m *model) force(c Command, res *Result) {
	m.lastForce = c
	if !m.owns.Contains(c.Name) {
		res.Status = StatusNotOwner
		return
	}
	l := m.locks[c.Name]
	if l != nil && l.inMinHold() && (c.Token == 0 || c.Token == l.delayedBy.startedBy()) {
		l.delayUntil = l.lockDelayUntil
		if l.delayUntil <= m.time {
			l.delayUntil, l.delayToken = 0, 0
		}
		m.grantWaiters(l)
		res.MinHoldEnded = true
		return
	}
	if l != nil {
		views := m.holdersWithValues(c.Name, 0)
		for i, h := range slices.Clone(l.holds) {
			if c.Token == 0 || c.Token == h.token || c.Token == h.startedBy() {
				if res.NumEnded < MaxHoldersShown {
					res.EndedHolds = append(res.EndedHolds, views[i])
				}
				res.NumEnded++
				m.endAcquire(h, ReasonForced, true)
			}
		}
		m.grantWaiters(l)
	}
	if c.Token != 0 && res.NumEnded == 0 {
		res.Status = StatusTokenNotCurrent
	}
}

var defaultRetention = DefaultLimits().Retention
