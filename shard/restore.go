package shard

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
)

// Restore reads a snapshot to its end. Errors wrap ErrCorrupt or
// ErrNewerFormat, or are the reader's own. Either the whole state is loaded,
// checked record by record, or none.
func Restore(r io.Reader) (*Machine, error) {
	rd := chunkReader{r: r}
	l := loader{m: newMachine()}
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
		if err := l.records(string(payload), rd.format); err != nil {
			return nil, fmt.Errorf("%w: %w", ErrCorrupt, err)
		}
	}
	if !l.done {
		return nil, fmt.Errorf("%w: the end record is missing", ErrCorrupt)
	}
	if mutantRebuiltToken {
		l.m.nextTok = max(l.m.index, 1)
	}
	return l.m, nil
}

// loader builds a machine from records.
type loader struct {
	m       *Machine
	n       endRecord
	stage   recordKind
	current uint32 // lock whose holds and waits are being read
	last    uint64 // token of its last hold
	lastOrd uint64
	lastPl  uint64
	done    bool
	// slice: what is read is not a shard but a slice on its way to another one.
	slice  bool
	marked map[Registration]uint32 // ended registrations
}

func (l *loader) records(payload string, format uint32) error {
	c := coder{in: payload, reading: true, format: format}
	for len(c.in) > 0 {
		k := recordKind(c.byte())
		if l.done {
			return errors.New("records behind the end record")
		}
		if (l.stage == 0) != (k == recHeader) {
			return errors.New("the header is not the first record, or not the only one")
		}
		if err := l.order(k); err != nil {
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

// order checks that the kinds come in order, and finishes the lock before.
func (l *loader) order(k recordKind) error {
	if k == recHold || k == recWait {
		if l.stage != recLock || l.current == none {
			return errors.New("a hold or wait outside a lock")
		}
		return nil
	}
	if rank(k) < rank(l.stage) || k == recLeft && l.stage != recFrozen && l.stage != recLeft ||
		k == recChunk && l.stage != recStaged && l.stage != recChunk {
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

// rank is the place of a kind among the others.
func rank(k recordKind) int {
	if k > recMarked {
		return 0 // rejected as unknown
	}
	return [...]int{
		recHeader: 1, recMigration: 2, recFrozen: 3, recLeft: 3, recMoved: 4, recStaged: 5, recChunk: 5, recRegistration: 6, recMarked: 7,
		recLock: 8, recHold: 8, recWait: 8, recOutcome: 9, recEnded: 10, recEnd: 11,
	}[k]
}

func (l *loader) record(k recordKind, c *coder) error {
	switch k {
	case recHeader:
		var x headerRecord
		c.header(&x)
		if c.err != nil {
			return c.err
		}
		return l.header(&x)
	case recRegistration:
		var x regRec
		c.registration(&x)
		if c.err != nil {
			return c.err
		}
		return l.registration(&x)
	case recLock:
		var x lockRecord
		c.lock(&x)
		if c.err != nil {
			return c.err
		}
		return l.lock(&x)
	case recHold, recWait, recOutcome:
		var x acquireRecord
		c.acquireRecord(k, &x)
		if c.err != nil {
			return c.err
		}
		return l.acquire(k, &x)
	case recEnded:
		if c.format < 2 || l.slice {
			break
		}
		var x endedRec
		c.endedRecord(&x)
		if c.err != nil {
			return c.err
		}
		if bad := l.restoreEnded(&x); bad != "" {
			return errors.New(bad)
		}
		return nil
	case recEnd:
		var x endRecord
		c.end(&x)
		if c.err != nil {
			return c.err
		}
		if x != l.n {
			return errors.New("the counts of the end record differ")
		}
		l.done = true
		return l.finishMigrations()
	case recMigration, recFrozen, recLeft, recMoved, recStaged, recChunk, recMarked:
		return l.migrations(k, c)
	}
	return fmt.Errorf("unknown kind of record %d", k)
}

func counterOK(v uint64) bool { return v >= 1 && v <= 2*MaxCounter }

func (l *loader) header(x *headerRecord) error {
	if x.id > 1<<32-1 || x.time < 0 || x.time > maxTime ||
		!counterOK(x.nextTok) || !counterOK(x.nextReg) || !counterOK(x.epoch0) || x.order < 1 || x.generation < 1 {
		return errors.New("a value of the header is out of range")
	}
	m := l.m
	m.id, m.index, m.term, m.time = ID(x.id), x.index, x.term, x.time
	m.nextTok, m.nextReg, m.epoch0, m.nextOrd = x.nextTok, x.nextReg, x.epoch0, x.order
	m.limits = x.limits
	m.generation, m.migrationsBelow = x.generation, x.migrationsBelow
	m.restored = x.generation
	for _, s := range x.owns {
		if s.wellFormed() != nil || slices.ContainsFunc(m.owns, s.Overlaps) {
			return errors.New("a selector that breaks the rules, or names that are owned twice")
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
	if x.number < 1 || uint64(x.number) >= m.nextReg || m.lastReg != none && m.regs.at(m.lastReg).number >= x.number {
		return errors.New("registrations are not in order of number")
	}
	if _, twice := m.sessions[x.session]; twice || x.session == (SessionID{}) {
		return errors.New("a session is registered twice, or has no id")
	}
	if validateText("client", x.client, MaxClient) != nil || x.ttl < MinTTL || x.ttl > MaxTTL ||
		x.lastUsed < 0 || x.lastUsed > m.time || x.epoch < m.epoch0 || x.lossEpoch > x.epoch {
		return errors.New("a value of a registration is out of range")
	}
	if uint64(len(x.events)) > min(uint64(m.limits.EventsPerRegistration), x.epoch-m.epoch0) {
		return errors.New("a registration has too many epoch events")
	}
	for i := range x.events {
		e := &x.events[i]
		if e.Epoch != x.epoch-uint64(len(x.events)-1-i) {
			return errors.New("epoch events are not numbered one by one")
		}
		if e.Change >= changes {
			return errors.New("an epoch event of an unknown kind")
		}
		e.Name, e.By, e.Why = strings.Clone(e.Name), strings.Clone(e.By), strings.Clone(e.Why)
		if e.Selector != nil {
			s := e.Selector.clone()
			e.Selector = &s
		}
	}
	x.client = strings.Clone(x.client)
	x.state = regLive
	slot := m.regs.add(&m.cow)
	*m.regs.mut(&m.cow, slot) = *x
	m.enrol(slot)
	l.n.registrations++
	return nil
}

func (l *loader) lock(x *lockRecord) error {
	m := l.m
	if ValidateName(x.name) != nil {
		return errors.New("a lock's name breaks the rules")
	}
	hash := HashName(x.name)
	if !m.ownsName(x.name, hash) {
		return errors.New("a lock whose name the shard does not own")
	}
	if m.findLock(x.name, hash) != none {
		return errors.New("a name has two records")
	}
	if x.mode > Counted || (x.mode == Counted) != (x.limit > 0) {
		return errors.New("a lock's mode and limit disagree")
	}
	if x.delayUntil < 0 || x.delayUntil > m.time+MaxLockDelay || (x.delayUntil == 0) != (x.delayToken == 0) || uint64(x.delayToken) >= m.nextTok {
		return errors.New("a lock-delay is out of range")
	}
	h := m.addLock(x.name, hash)
	m.locks.mut(&m.cow, h).mode = x.mode
	if x.mode != Exclusive || x.delayUntil != 0 || x.enqueued != 0 {
		e := m.extra(h)
		e.limit, e.enqueued = x.limit, x.enqueued
		e.delayUntil, e.delayToken = x.delayUntil, x.delayToken
	}
	l.current, l.last, l.lastOrd, l.lastPl = h, 0, 0, 0
	l.n.locks++
	return nil
}

func (l *loader) acquire(k recordKind, x *acquireRecord) error {
	m := l.m
	slot, ok := m.numbers[x.reg]
	if !ok && k != recOutcome {
		if slot, ok = l.marked[x.reg]; ok {
			name := string(m.nameOf(m.locks.at(l.current)))
			ok = m.frozenIn(name, HashName(name)) != nil
		}
	}
	if !ok || k != recOutcome && m.regs.at(slot).dormant {
		return errors.New("an acquire of an unknown registration, or a hold or wait of a dormant one")
	}
	if !oneID(x.id) || l.repeats(k, slot, x) {
		return errors.New("an acquire without an id, or with one that is known already")
	}
	_, err := l.place(k, slot, x)
	return err
}

// repeats reports whether the registration has an acquire with that identity
// about the same name already.
func (l *loader) repeats(k recordKind, slot uint32, x *acquireRecord) bool {
	hash := uint64(x.wall)
	if k != recOutcome {
		hash = HashName(string(l.m.nameOf(l.m.locks.at(l.current))))
	}
	return l.m.known(slot, x.id, hash) != none
}

// place adds an acquire of a registration that may have it.
func (l *loader) place(k recordKind, slot uint32, x *acquireRecord) (uint32, error) {
	m := l.m
	if x.at < -maxTime || x.at > m.time || x.delay > MaxLockDelay/1_000_000 || x.mode > Counted {
		return none, errors.New("a value of an acquire is out of range")
	}
	if k == recOutcome {
		return none, l.outcome(slot, x)
	}
	if x.mode == 0 || x.permits == 0 || x.mode != Counted && x.permits != 1 {
		return none, errors.New("an acquire's mode and permits disagree")
	}
	h := m.newAcquire(slot, x.id)
	a := m.acqs.mut(&m.cow, h)
	a.token, a.at, a.permits, a.mode, a.delay, a.lock = x.token, x.at, x.permits, x.mode, uint16(x.delay), l.current
	m.setShape(h, x.shape)
	m.setPollDeadline(h, x.pollDeadline)
	if k == recHold {
		return h, l.hold(h, x)
	}
	return h, l.wait(h, x)
}

// list puts a hold or wait into its registration's list, or keeps it if that has
// ended. It reports whether it counts among the live ones.
func (l *loader) list(h uint32) bool {
	m := l.m
	a := m.acqs.mut(&m.cow, h)
	if r := m.regs.mut(&m.cow, a.reg); r.state == regEnded {
		a.bits = a.bits&^contended | kept
		r.kept++
		return false
	}
	m.enlist(h)
	return true
}

func (l *loader) hold(h uint32, x *acquireRecord) error {
	m := l.m
	lk := m.locks.mut(&m.cow, l.current)
	if x.token <= l.last || x.token >= m.nextTok {
		return errors.New("the tokens of a lock's holds do not rise, or were never issued")
	}
	l.last = x.token
	if x.mode != lk.mode || lk.mode == Exclusive && lk.holder != none {
		return errors.New("holds that exclude each other")
	}
	a := m.acqs.mut(&m.cow, h)
	a.wall = x.wall
	a.setState(acqGranted)
	if lk.extra == none {
		lk.holder = h
	} else {
		e := m.extras.mut(&m.cow, lk.extra)
		if e.waiters > 0 {
			return errors.New("a hold behind a wait")
		}
		if lk.mode == Counted && uint64(e.used)+uint64(x.permits) > uint64(e.limit) {
			return errors.New("more permits in use than the limit")
		}
		m.appendHolder(lk, e, h)
		if x.mode != Exclusive {
			a.bits |= contended
		}
	}
	if x.mode != Exclusive {
		m.byToken.insert(tokenHash(Token(x.token)), h)
	}
	if l.list(h) {
		m.holds++
	}
	l.n.holds++
	return nil
}

func (l *loader) wait(h uint32, x *acquireRecord) error {
	m := l.m
	lk := m.locks.at(l.current)
	if lk.extra == none {
		return errors.New("a wait in a lock without a queue")
	}
	e := m.extras.mut(&m.cow, lk.extra)
	if x.token <= l.lastOrd || x.token >= m.nextOrd || x.place >= e.enqueued || e.waiters > 0 && x.place <= l.lastPl {
		return errors.New("waits out of order")
	}
	l.lastOrd, l.lastPl = x.token, x.place
	if x.deadline <= x.at || x.deadline > x.at+MaxWait {
		return errors.New("a wait limit out of range")
	}
	if (x.mode == Counted) != (lk.mode == Counted) || x.mode == Counted && x.permits > e.limit {
		return errors.New("a wait in a mode that its lock can't have")
	}
	w := m.waits.add(&m.cow)
	*m.waits.mut(&m.cow, w) = waitRec{deadline: x.deadline, place: x.place, acq: h}
	a := m.acqs.mut(&m.cow, h)
	a.wall = int64(w)
	a.setState(acqWaiting)
	m.appendWaiter(e, h)
	if l.list(h) {
		m.waitN++
	}
	m.deadlines.set(w, x.deadline)
	l.n.waits++
	return nil
}

func (l *loader) outcome(slot uint32, x *acquireRecord) error {
	m := l.m
	st, code := Status(x.permits>>8), limitCode(x.permits>>16)
	okStatus := st == StatusOK || st == StatusModeConflict || st == StatusLimitDisagrees || st == StatusLimit
	if !okStatus || code >= limitCodes || x.permits>>24 != 0 || x.token >= m.nextTok || Reason(x.permits) > ReasonLeft {
		return errors.New("an outcome with an unknown end")
	}
	if x.at < 0 || x.at <= m.time-OutcomeRetention || m.outcomes.tail != none && m.acqs.at(m.outcomes.tail).at > x.at {
		return errors.New("outcomes out of order, or too old")
	}
	if isDone(x.id.Seq, m.regs.at(slot).firstIncompleteSeq, x.token, Reason(x.permits)) {
		return errors.New("an outcome below first_incomplete_seq")
	}
	h := m.newAcquire(slot, x.id)
	a := m.acqs.mut(&m.cow, h)
	a.token, a.mode = x.token, x.mode
	m.setShape(h, x.shape)
	m.remember(h, uint64(x.wall), Reason(x.permits), st, code)
	m.acqs.mut(&m.cow, h).at = x.at
	l.n.outcomes++
	return nil
}

// finishLock checks what holds and waits of a lock must be together, and
// derives what records do not say.
func (l *loader) finishLock(lock uint32) error {
	m := l.m
	lk := m.locks.at(lock)
	if lk.extra == none {
		if lk.holder == none {
			return errors.New("a lock record of a free name")
		}
		return nil
	}
	e := m.extras.at(lk.extra)
	if e.waiters == 0 && e.enqueued != 0 {
		return errors.New("a queue that counts but is empty")
	}
	if e.waiters > m.limits.WaitersPerName {
		return errors.New("a queue that is too long")
	}
	switch {
	case e.holders == 0 && e.waiters == 0:
		if e.delayUntil <= m.time || lk.mode != 0 {
			return errors.New("a lock record of a free name")
		}
	case e.waiters > 0:
		w := m.acqs.at(e.firstWaiter)
		if e.holders == 0 && w.mode != lk.mode {
			return errors.New("a lock's mode is not that of its first waiter")
		}
		if m.fits(lk, e, w.mode, w.permits) {
			return errors.New("a waiter that should have been granted")
		}
	case e.delayUntil != 0 && e.delayUntil <= m.time:
		return errors.New("a lock-delay that is over")
	}
	if e.holders > 0 && lk.mode == Exclusive {
		if e.delayUntil != 0 {
			return errors.New("an exclusive hold during a lock-delay")
		}
		if m.acqs.at(lk.holder).bits&kept == 0 {
			m.setContended(lk.holder, e.waiters > 0)
		}
	}
	m.retime(lock)
	for h := lk.holder; h != none; h = m.acqs.at(h).lnext {
		if r := m.regs.at(m.acqs.at(h).reg); r.contends+r.waiting > m.limits.ContendedPerRegistration {
			return errors.New("a registration with too many contended holds")
		}
	}
	return nil
}
