package shard

import (
	"strings"

	"github.com/cespare/xxhash/v2"
)

// recordKind tags a snapshot record. The values are persisted and must not change.
type recordKind uint8

const (
	recHeader       recordKind = 1
	recRegistration recordKind = 2
	recLock         recordKind = 3
	recHold         recordKind = 4 // follows its lock, in grant order
	recWait         recordKind = 5 // follows its lock's holds, in queue order
	recResult       recordKind = 6 // oldest first
	recEnd          recordKind = 7
	recTombstone    recordKind = 8 // oldest first, after the cached results
	// Migration records precede the registrations.
	recMigration recordKind = 9
	recFrozen    recordKind = 10
	recMoved     recordKind = 11 // oldest first
	recStaged    recordKind = 12
	recChunk     recordKind = 13 // follows its staged span
	// recRetained is an ended registration with holds or waits in a frozen span. It follows the live
	// registrations.
	recRetained recordKind = 14
	// recCheckpoint follows its registration. Spans omit it, because each shard has its own leader time.
	recCheckpoint recordKind = 15
	// recNonce follows a live registration whose nonce is not 0.
	recNonce recordKind = 16
	// recLimitsGeneration follows the header, unless the generation is 0.
	recLimitsGeneration recordKind = 17
)

// Snapshot records omit slab handles and state that awaits GC, since both differ between replicas. All
// replicas therefore produce the same records and the same hash.

type headerRecord struct {
	id             ID
	owns           []Selector
	limits         Limits
	index, term    uint64
	time           int64
	nextToken      uint64
	nextReg        uint64
	firstEpoch     uint64 // first epoch of a registration
	nextArrival    uint64 // arrival number of the next wait
	generation     uint64 // incremented by each migration step
	completedBelow uint64 // migrations with lower IDs are complete
}

func (c *coder) header(x *headerRecord) {
	c.uvarint32((*uint32)(&x.id))
	c.uvarint(&x.index)
	c.uvarint(&x.term)
	c.varint(&x.time)
	c.uvarint(&x.nextToken)
	c.uvarint(&x.nextReg)
	c.uvarint(&x.firstEpoch)
	c.uvarint(&x.nextArrival)
	for _, f := range x.limits.fields() {
		c.uvarint32(f)
	}
	for _, f := range x.limits.Retention.fields() {
		c.varint((*int64)(f))
	}
	x.limits.setDefaults()
	c.uvarint(&x.generation)
	c.uvarint(&x.completedBelow)
	for i := range listLen(c, &x.owns) {
		c.selector(&x.owns[i])
	}
}

func (c *coder) registration(r *regRec) {
	c.uvarint((*uint64)(&r.number))
	c.raw16((*[16]byte)(&r.session))
	c.text(&r.client)
	c.varint(&r.ttl)
	c.uvarint(&r.epoch)
	c.uvarint(&r.firstIncompleteSeq)
	c.varint(&r.lastUsed)
	c.flag(&r.dormant)
	c.uvarint(&r.highestSeq)
	for i := range listLen(c, &r.losses) {
		l := &r.losses[i]
		c.text(&l.name)
		c.uvarint((*uint64)(&l.token))
		c.uint8((*uint8)(&l.reason))
		c.text(&l.actor)
		c.text(&l.comment)
	}
}

// writeRegistration encodes the records of a live registration that snapshots and spans share.
func (c *coder) writeRegistration(r *regRec) {
	c.kind(recRegistration)
	c.registration(r)
	if r.nonce != 0 {
		c.kind(recNonce)
		c.uvarint(&r.nonce)
	}
}

func (c *coder) writeLimitsGeneration(generation uint64) {
	if generation != 0 {
		c.kind(recLimitsGeneration)
		c.uvarint(&generation)
	}
}

type lockRecord struct {
	name  string
	mode  Mode
	limit permitLimit
	delay delay
}

func (c *coder) lock(x *lockRecord) {
	c.text(&x.name)
	c.uint8((*uint8)(&x.mode))
	c.uvarint32(&x.limit.value)
	reserved := x.delay.reservation != nil
	valued := reserved && x.delay.reservation.value != ""
	started := reserved && x.delay.reservation.startMS != 0
	overridden, set := x.limit.source == fromOverride, x.limit.source >= fromSetting
	c.flags(&overridden, &reserved, &valued, &set, &started)
	switch {
	case set:
		c.uint8((*uint8)(&x.limit.source))
		c.uvarint32(&x.limit.stated)
		if overridden || x.limit.source < fromSetting {
			c.fail("the source of a limit is out of range")
		}
	case overridden:
		x.limit.source = fromOverride
	}
	c.varint(&x.delay.until)
	c.uvarint((*uint64)(&x.delay.token))
	c.varint(&x.delay.minHold)
	if x.delay.minHold != 0 {
		c.uvarint((*uint64)(&x.delay.owner))
		c.uvarint(&x.delay.minHoldSeq)
	}
	if reserved {
		c.reservation(&x.delay.reservation, valued, started)
	} else if valued || started {
		c.fail("a value or a start without a reservation")
	}
}

func (c *coder) reservation(p **reservation, valued, started bool) {
	var r reservation
	if !c.reading {
		r = **p // encoding writes to its argument
	}
	c.uvarint((*uint64)(&r.token))
	c.uvarint(&r.key)
	c.uvarint((*uint64)(&r.owner))
	c.text(&r.client)
	c.varint(&r.end)
	if valued {
		c.reservedValue(&r.value)
	}
	if started {
		c.reservedMS(&r.startMS)
	}
	if c.reading {
		r.client, r.value = strings.Clone(r.client), strings.Clone(r.value)
		*p = new(r)
	}
}

// reservedValue codes the value of a reservation. A flag announces it, so that a state without such values has the
// encoding of cluster version 1.
func (c *coder) reservedValue(s *string) {
	c.text(s)
	if c.reading && *s == "" {
		c.fail("an empty value of a reservation")
	}
}

// reservedMS is like reservedValue for the start of a reservation, which cluster version 2 lacks.
func (c *coder) reservedMS(ms *int64) {
	c.varint(ms)
	if c.reading && *ms == 0 {
		c.fail("the start of a reservation is 0")
	}
}

// acquireRecord is the snapshot form of a hold, wait or cached result. Its fields mirror acqRec, waitRec and
// requestRec.
type acquireRecord struct {
	reg         Registration
	id          AcquireID
	token       uint64
	at          int64
	aux         int64
	permits     uint32
	mode        Mode
	deadline    int64
	fingerprint uint32
	stated      uint32

	pollDeadline int64
	options      acquireOptions
	provisional  bool
	recovered    bool
}

func (c *coder) acquireRecord(k recordKind, x *acquireRecord) {
	c.uvarint((*uint64)(&x.reg))
	c.id(&x.id)
	c.uvarint(&x.token)
	c.varint(&x.at)
	c.uint8((*uint8)(&x.mode))
	c.uvarint32(&x.permits)
	if x.id.Seq == 0 {
		c.uvarint32(&x.fingerprint)
	}
	if x.id.Seq == 0 && k != recResult {
		c.varint(&x.pollDeadline)
	}
	if k != recResult {
		c.acquireOptions(&x.options)
		valued, started, stated := x.options.reservedValue != "", x.options.reservedMS != 0, x.stated != 0
		c.flags(&x.provisional, &x.recovered, &valued, &started, &stated)
		if stated {
			c.uvarint32(&x.stated)
			if x.stated == 0 || k != recWait {
				c.fail("a stated limit is 0, or not that of a wait")
			}
		}
		if valued {
			c.reservedValue(&x.options.reservedValue)
		}
		if started {
			c.reservedMS(&x.options.reservedMS)
		}
	}
	if k == recWait {
		c.varint(&x.deadline)
	} else {
		c.varint(&x.aux)
	}
}

func (c *coder) acquireOptions(x *acquireOptions) {
	c.text((*string)(&x.requested))
	if c.reading {
		*x = newAcquireOptions(x.requested)
	}
	c.uvarint(&x.minHoldSeq)
	if x.minHoldVaries() {
		c.varint(&x.minHold)
	}
	if x.requested.IsClaim() {
		c.text(&x.reserver)
	}
}

type endRecord struct{ registrations, locks, holds, waits, results, tombstones, migrations uint64 }

func (c *coder) end(x *endRecord) {
	for _, f := range []*uint64{&x.registrations, &x.locks, &x.holds, &x.waits, &x.results} {
		c.uvarint(f)
	}
	c.uvarint(&x.tombstones)
	c.uvarint(&x.migrations)
}

func (c *coder) kind(k recordKind) { c.out = append(c.out, byte(k)) }

// writeLock encodes a lock with its holds and waits, calling flush after each record. It returns false and
// writes nothing if the lock is free.
func (s *state) writeLock(c *coder, h uint32, n *endRecord, flush func()) bool {
	l := s.locks.At(h)
	if l.length == 0 {
		return false
	}
	v, ok := s.logicalLock(l)
	if !ok {
		return false
	}
	c.kind(recLock)
	c.lock(&lockRecord{string(s.nameOf(l)), v.mode, v.limit, v.delay})
	n.locks++
	flush()
	for h := v.holder; h != none; {
		a := s.acqs.At(h)
		c.kind(recHold)
		r := s.acquireRecord(h)
		c.acquireRecord(recHold, &r)
		n.holds++
		flush()
		if l.ext == none {
			break
		}
		h = a.lnext
	}
	for h := v.waiter; h != none; {
		a := s.acqs.At(h)
		c.kind(recWait)
		r := s.acquireRecord(h)
		r.aux, r.deadline = 0, s.waits.At(uint32(a.aux)).deadline
		c.acquireRecord(recWait, &r)
		n.waits++
		flush()
		h = a.lnext
	}
	return true
}

func (s *state) acquireRecord(h uint32) acquireRecord {
	a := s.acqs.At(h)
	r := acquireRecord{
		reg: s.regs.At(a.reg).number, id: s.acquireID(a), token: a.token, at: a.at, aux: a.aux,
		permits: a.permits, mode: a.mode, pollDeadline: s.pollDeadline(a),
		options: s.optionsOf(h), provisional: a.bits&flagProvisional != 0, recovered: a.bits&flagRecovered != 0,
	}
	if a.bits&flagRequestID != 0 {
		r.fingerprint = s.requests.At(uint32(a.id)).fingerprint
	}
	if a.state() == acqWaiting {
		r.stated = s.waits.At(uint32(a.aux)).stated
	}
	return r
}

// writeResult encodes cached result h, unless it is garbage, and reports whether it did.
func (s *state) writeResult(c *coder, h uint32) bool {
	a := s.acqs.At(h)
	if !s.resultLive(a) {
		return false
	}
	c.kind(recResult)
	r := s.acquireRecord(h)
	c.acquireRecord(recResult, &r)
	return true
}

// writeRecords encodes all records but the end record, which it returns. It calls flush after each lock and each other
// top-level record, and flushInLock after each record of a lock. It skips the remaining tables once *failed is set.
func (s *state) writeRecords(c *coder, flush, flushInLock func(), failed *error) (n endRecord) {
	header := s.headerRecord // encoding writes to its argument
	c.kind(recHeader)
	c.header(&header)
	c.writeLimitsGeneration(s.limitsGeneration)
	flush()
	s.writeMigrations(c, &n, flush)
	for slot := s.firstReg; slot != none && *failed == nil; slot = s.regs.At(slot).next {
		r := s.regs.At(slot)
		c.writeRegistration(r)
		if r.checkpoint != 0 {
			c.kind(recCheckpoint)
			c.checkpoint(&Checkpoint{r.number, r.epoch, r.checkpoint})
		}
		n.registrations++
		flush()
	}
	s.writeRetained(c, &n, flush)
	for h := uint32(1); h < s.locks.End() && *failed == nil; h++ {
		if s.writeLock(c, h, &n, flushInLock) {
			flush()
		}
	}
	for h := s.results.head; h != none && *failed == nil; h = s.acqs.At(h).lnext {
		if s.writeResult(c, h) {
			n.results++
			flush()
		}
	}
	for h := s.tombstoneList.head; h != none && *failed == nil; h = s.tombstones.At(h).next {
		if e := s.tombstones.At(h); s.tombstoneLive(e) {
			c.kind(recTombstone)
			c.tombstone(e)
			n.tombstones++
			flush()
		}
	}
	return n
}

// hash sums the hashes of the snapshot records, so that it does not depend on the order of lock handles.
func (s *state) hash() uint64 {
	c := coder{out: make([]byte, 0, 512)}
	var sum uint64
	add := func() {
		sum += xxhash.Sum64(c.out)
		c.out = c.out[:0]
	}
	s.writeRecords(&c, add, func() {}, new(error)) // a lock is hashed together with its holds and waits
	return sum
}

// Hash returns a digest that is equal on all replicas at the same applied index. It reads the whole state, at
// about 0.5 s per million locks; to avoid that stall, call Snapshot.Hash on another goroutine.
func (m *Machine) Hash() uint64 { return m.hash() }

func (c *coder) tombstone(e *tombstone) {
	c.uvarint((*uint64)(&e.number))
	c.raw16((*[16]byte)(&e.session))
	c.varint(&e.at)
	c.uint8((*uint8)(&e.reason))
	c.uvarint(&e.firstIncompleteSeq)
	c.text(&e.actor)
	c.text(&e.comment)
}
