package shard

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"strings"
	"time"
)

// Restore reads and validates a complete snapshot. Errors come from r, or wrap ErrCorrupt or ErrNewerFormat.
func Restore(r io.Reader) (*Machine, error) {
	rd := chunkReader{r: r}
	l := loader{m: newMachine()}
	l.m.inNameOrder.BeginLoad()
	if err := rd.head(); err != nil {
		return nil, err
	}
	for {
		payload, err := rd.chunk()
		if err != nil {
			return nil, err
		}
		if payload == nil {
			break
		}
		if err := l.records(string(payload)); errors.Is(err, ErrNewerFormat) {
			return nil, err
		} else if err != nil {
			return nil, fmt.Errorf("%w: %w", ErrCorrupt, err)
		}
	}
	if !l.done {
		return nil, fmt.Errorf("%w: the end record is missing", ErrCorrupt)
	}
	l.m.inNameOrder.EndLoad()
	return l.m, nil
}

// loader builds a machine from records.
type loader struct {
	m           *Machine
	n           endRecord
	stage       recordKind
	current     uint32 // lock whose holds and waits are being read
	lastToken   uint64 // token of the current lock's last hold
	lastArrival uint64
	done        bool
	// span is set when loading an imported span rather than a whole shard.
	span     bool
	retained map[Registration]uint32 // slots of ended registrations with frozen acquires
}

func (l *loader) records(payload string) error {
	c := coder{in: payload, reading: true}
	for len(c.in) > 0 {
		k := recordKind(c.byte())
		if l.done {
			return errors.New("records after the end record")
		}
		if (l.stage == 0) != (k == recHeader) {
			return errors.New("missing or duplicate header")
		}
		if err := l.enterStage(k); err != nil {
			return err
		}
		if err := l.record(k, &c); err != nil {
			return err
		}
		if c.err != nil {
			return c.err
		}
	}
	return nil
}

// enterStage checks that a record of kind k may follow the previous record. Any record but a hold or wait
// also completes the lock being loaded, which is then validated.
func (l *loader) enterStage(k recordKind) error {
	if k == recHold || k == recWait {
		if l.stage != recLock || l.current == none {
			return errors.New("a hold or wait outside a lock")
		}
		return nil
	}
	if rank(k) < rank(l.stage) || k == recChunk && l.stage != recStaged && l.stage != recChunk {
		return errors.New("records out of order")
	}
	l.stage = k
	if l.current != none {
		lock := l.current
		l.current = none
		return l.finishLock(lock)
	}
	return nil
}

// rank returns the position of a record kind in snapshot order.
func rank(k recordKind) int {
	if k > recLimitsGeneration {
		return 0 // the caller rejects the record
	}
	return [...]int{
		recHeader: 1, recLimitsGeneration: 1, recMigration: 2, recFrozen: 3, recMoved: 4, recStaged: 5, recChunk: 5,
		recRegistration: 6, recNonce: 6, recCheckpoint: 6, recRetained: 7,
		recLock: 8, recHold: 8, recWait: 8, recResult: 9, recTombstone: 10, recEnd: 11,
	}[k]
}

func (l *loader) record(k recordKind, c *coder) error {
	switch k {
	case recHeader:
		return loadRecord(c, c.header, l.header)
	case recLimitsGeneration:
		return loadRecord(c, c.uvarint, l.limitsGeneration)
	case recRegistration:
		return loadRecord(c, c.registration, l.registration)
	case recNonce:
		return loadRecord(c, c.uvarint, l.nonce)
	case recCheckpoint:
		return loadRecord(c, c.checkpoint, l.checkpoint)
	case recLock:
		return loadRecord(c, c.lock, l.lock)
	case recHold, recWait, recResult:
		var x acquireRecord
		c.acquireRecord(k, &x)
		if c.err != nil {
			return c.err
		}
		return l.acquire(k, &x)
	case recTombstone:
		if l.span {
			break
		}
		return loadRecord(c, c.tombstone, l.tombstone)
	case recEnd:
		var x endRecord
		c.end(&x)
		if c.err != nil {
			return c.err
		}
		if x != l.n {
			return errors.New("record counts do not match the end record")
		}
		l.done = true
		return cmp.Or(l.checkRegistrationLimits(), l.finishMigrations())
	case recMigration, recFrozen, recMoved, recStaged, recChunk, recRetained:
		return l.migrationRecord(k, c)
	}
	return fmt.Errorf("unknown record kind %d", k)
}

// loadRecord decodes a record and, if that succeeds, adds it to the machine.
func loadRecord[T any](c *coder, decode func(*T), add func(*T) error) error {
	var x T
	decode(&x)
	if c.err != nil {
		return c.err
	}
	return add(&x)
}

func counterOK(v uint64) bool { return v >= 1 && v <= 2*MaxCounter }

func (l *loader) limitsGeneration(generation *uint64) error {
	if *generation == 0 || l.m.limitsGeneration != 0 {
		return errors.New("the generation of limits is 0 or repeated")
	}
	l.m.limitsGeneration = *generation
	return nil
}

func (l *loader) header(x *headerRecord) error {
	if x.time < 0 || x.time > maxTime ||
		!counterOK(x.nextToken) || !counterOK(x.nextReg) || !counterOK(x.firstEpoch) || x.nextArrival < 1 ||
		x.generation < 1 {
		return errors.New("header field out of range")
	}
	for _, period := range x.limits.Retention.fields() {
		if *period < 0 || *period > time.Duration(MaxWait) {
			return errors.New("retention period out of range")
		}
	}
	m := l.m
	m.headerRecord, m.restoredGen = *x, x.generation
	m.owns = nil
	for _, s := range x.owns {
		if s.wellFormed() != nil || slices.ContainsFunc(m.owns, s.Overlaps) {
			return errors.New("invalid or overlapping owned selectors")
		}
		s.Prefix = strings.Clone(s.Prefix)
		for i := range s.Excluded {
			s.Excluded[i] = strings.Clone(s.Excluded[i])
		}
		m.owns = append(m.owns, s)
	}
	return nil
}

func (l *loader) registration(x *regRec) error {
	m := l.m
	if x.number < 1 || uint64(x.number) >= m.nextReg || m.lastReg != none && m.regs.At(m.lastReg).number >= x.number {
		return errors.New("registrations are not in order of number")
	}
	if _, twice := m.regBySession[x.session]; twice || x.session == (SessionID{}) {
		return errors.New("a session is registered twice, or has no id")
	}
	if validateText("client", x.client, MaxClient) != nil || x.ttl < MinTTL || x.ttl > MaxTTL ||
		x.lastUsed < 0 || x.lastUsed > m.time || x.epoch < m.firstEpoch {
		return errors.New("registration field out of range")
	}
	if len(x.losses) > int(m.limits.LossesPerRegistration) {
		return errors.New("a registration has too many losses")
	}
	for i := range x.losses {
		e := &x.losses[i]
		e.name, e.actor, e.comment = strings.Clone(e.name), strings.Clone(e.actor), strings.Clone(e.comment)
	}
	x.client = strings.Clone(x.client)
	x.state = regLive
	slot := m.regs.Add(&m.cow)
	*m.regs.Mut(&m.cow, slot) = *x
	m.linkRegistration(slot)
	l.n.registrations++
	return nil
}

func (l *loader) nonce(x *uint64) error {
	m := l.m
	if m.lastReg == none || m.regs.At(m.lastReg).nonce != 0 || *x == 0 || *x > mixedNonce {
		return errors.New("invalid nonce")
	}
	m.regs.Mut(&m.cow, m.lastReg).nonce = *x
	return nil
}

func (l *loader) checkpoint(x *Checkpoint) error {
	slot, live := l.m.regByNumber[x.Registration]
	if l.span || !live || x.Epoch != l.m.regs.At(slot).epoch || x.Deadline <= 0 {
		return errors.New("invalid lease checkpoint")
	}
	l.m.setCheckpoint(slot, x.Deadline)
	return nil
}

func (l *loader) lock(x *lockRecord) error {
	m := l.m
	if ValidateName(x.name) != nil {
		return errors.New("invalid lock name")
	}
	hash := HashName(x.name)
	if !m.ownsName(x.name, hash) {
		return errors.New("lock is not owned by the shard")
	}
	if m.findLock(x.name) != none {
		return errors.New("duplicate lock")
	}
	if x.mode > maxMode || !x.limit.validFor(x.mode) {
		return errors.New("a lock's mode and limit disagree")
	}
	if !x.delay.valid(m.time) || uint64(x.delay.token) >= m.nextToken {
		return errors.New("a delay is out of range")
	}
	h := m.addLock(x.name, hash)
	m.locks.Mut(&m.cow, h).mode = x.mode
	if x.mode != Exclusive || x.delay.until != 0 {
		e := m.ensureExt(h)
		e.limit = x.limit
		m.setDelay(e, x.delay)
	}
	l.current, l.lastToken, l.lastArrival = h, 0, 0
	l.n.locks++
	return nil
}

func (l *loader) acquire(k recordKind, x *acquireRecord) error {
	m := l.m
	slot, ok := m.regByNumber[x.reg]
	if !ok && k != recResult {
		if slot, ok = l.retained[x.reg]; ok {
			name := string(m.nameOf(m.locks.At(l.current)))
			ok = m.frozenSpanOf(name, HashName(name)) != nil
		}
	}
	if !ok || k != recResult && m.regs.At(slot).dormant {
		return errors.New("acquire belongs to an unknown or dormant registration")
	}
	if !validID(x.id) || l.isDuplicate(k, slot, x) {
		return errors.New("missing or duplicate acquire ID")
	}
	return l.addAcquire(k, slot, x)
}

// isDuplicate reports whether an acquire with the same registration, ID and lock name is already loaded.
func (l *loader) isDuplicate(k recordKind, slot uint32, x *acquireRecord) bool {
	hash := uint64(x.aux)
	if k != recResult {
		hash = HashName(string(l.m.nameOf(l.m.locks.At(l.current))))
	}
	return l.m.findAcquireExact(slot, x.id, hash) != none
}

// addAcquire validates x and adds it to a registration.
func (l *loader) addAcquire(k recordKind, slot uint32, x *acquireRecord) error {
	m := l.m
	if x.options.requested.hasUnknown() {
		return fmt.Errorf("%w: a hold or wait has an unknown option", ErrNewerFormat)
	}
	if x.at < -maxTime || x.at > m.time || x.mode > maxMode || !x.options.valid(k, x.mode, m.time-x.at) {
		return errors.New("acquire field out of range")
	}
	if k == recResult {
		return l.cachedResult(slot, x)
	}
	if x.mode == 0 || x.permits == 0 || x.mode != Counted && x.permits != 1 {
		return errors.New("an acquire's mode and permits disagree")
	}
	h := m.newAcquire(slot, x.id)
	a := m.acqs.Mut(&m.cow, h)
	a.token, a.at, a.permits, a.mode, a.lock = x.token, x.at, x.permits, x.mode, l.current
	if x.provisional {
		a.bits |= flagProvisional
	}
	if x.recovered {
		a.bits |= flagRecovered
	}
	m.setFingerprint(h, x.fingerprint)
	m.setPollDeadline(h, x.pollDeadline)
	m.setOptions(h, x.options)
	if k == recHold {
		return l.hold(h, x)
	}
	return l.wait(h, x)
}

// link links a hold or wait to its live registration and returns true, or flags it as retained if the
// registration has ended.
func (l *loader) link(h uint32) bool {
	m := l.m
	a := m.acqs.Mut(&m.cow, h)
	if r := m.regs.Mut(&m.cow, a.reg); r.state == regEnded {
		a.bits = a.bits&^flagContended | flagRetained
		r.numRetained++
		return false
	}
	m.linkToRegistration(h)
	return true
}

func (l *loader) hold(h uint32, x *acquireRecord) error {
	m := l.m
	lk := m.locks.Mut(&m.cow, l.current)
	if x.token <= l.lastToken || x.token >= m.nextToken {
		return errors.New("hold token is out of order or was never issued")
	}
	l.lastToken = x.token
	if x.mode != lk.mode || lk.mode == Exclusive && lk.holder != none {
		return errors.New("conflicting holds")
	}
	a := m.acqs.Mut(&m.cow, h)
	a.aux = x.aux
	a.setState(acqGranted)
	if lk.ext == none {
		lk.holder = h
	} else {
		e := m.exts.Mut(&m.cow, lk.ext)
		if e.waiters > 0 {
			return errors.New("hold record after a wait record")
		}
		limit := uint64(e.limit.value)
		if e.limit.source != fromCallers { // the holds may date from any earlier limit
			limit = math.MaxUint32
		}
		if lk.mode == Counted && uint64(e.used)+uint64(x.permits) > limit {
			return errors.New("more permits in use than the limit")
		}
		m.appendHolder(lk, e, h)
		if x.mode != Exclusive {
			a.bits |= flagContended
		}
	}
	if x.mode != Exclusive {
		m.byToken.Insert(m.tokenHash(Token(x.token)), h)
	}
	if l.link(h) {
		m.numHolds++
	}
	l.n.holds++
	return nil
}

func (l *loader) wait(h uint32, x *acquireRecord) error {
	m := l.m
	e := m.ensureExt(l.current)
	lk := m.locks.At(l.current)
	if x.token <= l.lastArrival || x.token >= m.nextArrival {
		return errors.New("waits out of order")
	}
	l.lastArrival = x.token
	if x.deadline <= x.at || x.deadline > x.at+MaxWait && x.deadline != never {
		return errors.New("wait deadline out of range")
	}
	if modesConflict(lk.mode, x.mode) || x.mode == Counted && !e.limit.admitsWait(x.permits) ||
		x.stated != 0 && e.limit.source != fromSetting {
		return errors.New("wait conflicts with its lock's mode or limit")
	}
	w := m.waits.Add(&m.cow)
	*m.waits.Mut(&m.cow, w) = waitRec{deadline: x.deadline, acq: h, stated: x.stated}
	a := m.acqs.Mut(&m.cow, h)
	a.aux = int64(w)
	a.setState(acqWaiting)
	m.appendWaiter(e, h)
	if l.link(h) {
		m.numWaits++
	}
	m.waitTimers.set(w, x.deadline)
	l.n.waits++
	return nil
}

func (l *loader) cachedResult(slot uint32, x *acquireRecord) error {
	m := l.m
	st := Status(x.permits >> 8)
	okStatus := st == StatusOK || st == StatusModeConflict || st == StatusPermitLimitMismatch ||
		st == StatusReservationEnded || st == StatusNotHolder || st == StatusNoLimit || st == StatusOverLimit
	if !okStatus || x.permits>>16 != 0 || x.token >= m.nextToken || Reason(x.permits) > ReasonIdle {
		return errors.New("cached result field out of range")
	}
	if x.at < 0 || x.at <= m.time-int64(m.limits.Retention.Results) ||
		m.results.tail != none && m.acqs.At(m.results.tail).at > x.at {
		return errors.New("cached result is out of order or expired")
	}
	if resultObsolete(x.id.Seq, m.regs.At(slot).firstIncompleteSeq, x.token, Reason(x.permits)) {
		return errors.New("obsolete cached result below first_incomplete_seq")
	}
	h := m.newAcquire(slot, x.id)
	a := m.acqs.Mut(&m.cow, h)
	a.token, a.mode = x.token, x.mode
	m.setFingerprint(h, x.fingerprint)
	m.cacheResult(h, uint64(x.aux), Reason(x.permits), st)
	m.acqs.Mut(&m.cow, h).at = x.at
	l.n.results++
	return nil
}

// finishLock validates a lock after its holds and waits are loaded, and derives its contended flag and timer.
func (l *loader) finishLock(lock uint32) error {
	m := l.m
	lk := m.locks.At(lock)
	if lk.ext == none {
		if lk.holder == none {
			return errors.New("record for a free lock")
		}
		return nil
	}
	e := m.exts.At(lk.ext)
	if e.waiters > m.limits.WaitersPerName {
		return errors.New("queue exceeds the limit")
	}
	switch {
	case e.holders == 0 && e.waiters == 0:
		if e.delay.until <= m.time || lk.mode != 0 {
			return errors.New("record for a free lock")
		}
	case e.waiters > 0:
		w := m.acqs.At(e.firstWaiter)
		if e.holders == 0 && w.mode != lk.mode {
			return errors.New("a lock's mode is not that of its first waiter")
		}
		if m.grantable(lk, e, w.mode, w.permits) {
			return errors.New("first waiter is grantable")
		}
	case e.delay.until != 0 && e.delay.until <= m.time:
		return errors.New("elapsed lock-delay without waiters")
	}
	if e.holders > 0 && (e.delay.minHold != 0 || e.delay.reservation != nil) {
		return errors.New("a hold during a minimum hold")
	}
	if lk.mode == Counted && m.isReserved(lk) {
		return errors.New("a counted wait during a reservation")
	}
	if e.holders > 0 && lk.mode == Exclusive {
		if e.delay.until != 0 {
			return errors.New("an exclusive hold during a lock-delay")
		}
		if m.acqs.At(lk.holder).bits&flagRetained == 0 {
			m.setContended(lk.holder, e.waiters > 0)
		}
	}
	m.updateDelayTimer(lock)
	return nil
}

// checkRegistrationLimits validates the totals of the live registrations, once all acquires are loaded.
func (l *loader) checkRegistrationLimits() error {
	m := l.m
	for slot := m.firstReg; slot != none; slot = m.regs.At(slot).next {
		r := m.regs.At(slot)
		if r.numContended+r.numWaits > m.limits.ContendedPerRegistration ||
			r.numWaits > m.limits.WaitsPerRegistration || m.checkValueLimits(r, 0) != limitNone {
			return errors.New("a registration exceeds a limit")
		}
	}
	return nil
}

// tombstone validates and restores a decoded tombstone.
func (l *loader) tombstone(e *tombstone) error {
	m := l.m
	switch {
	case e.number < 1 || uint64(e.number) >= m.nextReg || e.session == SessionID{}:
		return errors.New("tombstone has an invalid session or registration number")
	case e.at < 0 || e.at <= m.time-int64(m.limits.Retention.Tombstones) || e.at > m.time ||
		m.tombstoneList.tail != none && m.tombstones.At(m.tombstoneList.tail).at > e.at:
		return errors.New("tombstone is out of order or expired")
	case e.reason != ReasonClosed && e.reason != ReasonIdle && !isInvoluntary(e.reason):
		return errors.New("tombstone has an invalid reason")
	case len(e.actor) > MaxText || len(e.comment) > MaxText:
		return errors.New("tombstone actor or comment is too long")
	case m.tombstoneOf[e.session] != none:
		return errors.New("duplicate tombstone")
	}
	if slot, ok := m.regBySession[e.session]; ok && m.regs.At(slot).number <= e.number {
		return errors.New("live registration has a tombstone")
	}
	e.actor, e.comment = strings.Clone(e.actor), strings.Clone(e.comment)
	m.appendTombstone(*e)
	l.n.tombstones++
	if m.numTombstones > m.limits.Tombstones {
		return errors.New("tombstones exceed the limit")
	}
	return nil
}
