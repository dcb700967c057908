package shard

import (
	"cmp"
	"strings"
)

// Options is an encoded lockv1.HoldOptions. Log entries, snapshots and migrations carry these bytes unchanged, so a new
// option changes none of their formats. The state machine reads only the fields that affect it, and does not use the
// generated type, whose decoding and encoding differ between builds.
type Options string

// Field numbers of the options that affect the state machine.
const (
	optionLockDelay = 1
	optionMinHold   = 2
	optionValue     = 3
	optionKey       = 4
	optionClaim     = 5
)

// The protobuf wire types that an option can have. They cover all but floating-point and fixed-width numbers.
const (
	wireVarint = 0
	wireBytes  = 2
)

// parsedOptions is what this package reads from Options.
type parsedOptions struct {
	lockDelay, minHold int64  // ns
	key                uint64 // of a reservation
	claim              Token
	value              string
	valueBytes         int
	clusterVersion     uint32
	malformed          bool
}

func (o Options) parse() (p parsedOptions) {
	c := coder{in: string(o), reading: true}
	for len(c.in) > 0 {
		var tag, n uint64
		var text string
		c.uvarint(&tag)
		switch tag & 7 {
		case wireVarint:
			c.uvarint(&n)
		case wireBytes:
			c.text(&text)
		default:
			c.fail("unsupported wire type")
		}
		if c.err != nil {
			return parsedOptions{malformed: true}
		}
		number := tag >> 3
		switch number {
		case optionLockDelay:
			p.lockDelay = fromMillis(n)
		case optionMinHold:
			p.minHold = fromMillis(n)
		case optionValue:
			p.value = text
		case optionKey:
			p.key = n
		case optionClaim:
			p.claim = Token(n)
		}
		p.valueBytes += len(text)
		p.clusterVersion = max(p.clusterVersion, optionVersion(number))
	}
	return p
}

// fromMillis saturates far above any bound, so that no invalid value can wrap into a valid one.
func fromMillis(millis uint64) int64 { return int64(min(millis, 1<<40)) * millisecond }

// LockDelay returns the lock-delay in ns.
func (o Options) LockDelay() int64 { return o.parse().lockDelay }

// MinHold returns the time from the grant until the lock may be granted again, in ns.
func (o Options) MinHold() int64 { return o.parse().minHold }

// PlainMinHold is like MinHold, but returns 0 for a reservation.
func (o Options) PlainMinHold() int64 {
	if p := o.parse(); p.key == 0 {
		return p.minHold
	}
	return 0
}

// ValueBytes returns the total size of the options that have a variable length. It counts against Limits.ValueBytes.
func (o Options) ValueBytes() int { return o.parse().valueBytes }

// validate checks the options of an acquire of the given mode. A minimum hold delays every grant of the lock, which
// would be wrong for the permits that a shared or counted hold does not use.
func (o Options) validate(mode Mode) error {
	if o == "" {
		return nil
	}
	p := o.parse()
	return cmp.Or(atMost("options", string(o), MaxOptions), require(!p.malformed, "options", "must be a HoldOptions"),
		inRange("lock_delay_ms", p.lockDelay, 0, MaxLockDelay), inRange("min_hold_ms", p.minHold, 0, MaxMinHold),
		require(p.minHold == 0 || mode == Exclusive, "min_hold_ms", "is for exclusive locks only"))
}

// acquireOptions is the part of a hold or wait that most acquires do not use. It is stored outside the acqRec, so that
// it costs no memory when unused.
type acquireOptions struct {
	requested  Options
	minHold    int64  // ns from the grant; as requested unless minHoldVaries
	minHoldSeq uint64 // of the last KindSetMinHold
	reserver   string // for a claim, the client that made the reservation
	// reservedValue is the value of the reservation that the acquire makes or claims. It is independent of the
	// requested value, which belongs to the hold.
	reservedValue string
	// reservedMS is the start of the reservation that the acquire claims. An acquire that makes a reservation has the
	// time of its arrival, which its grant supersedes. It is 0 if the start is not recorded.
	reservedMS int64
}

// minHoldVaries reports whether minHold can differ from the requested one.
func (o acquireOptions) minHoldVaries() bool {
	return o.minHoldSeq != 0 || o.requested.parse().key != 0
}

func newAcquireOptions(o Options) acquireOptions {
	return acquireOptions{requested: o, minHold: o.MinHold()}
}

// valid reports whether a restored acquire, which has been in its state for the given time in ns, can have o.
func (o acquireOptions) valid(k recordKind, mode Mode, age int64) bool {
	claim := o.requested.IsClaim()
	if o.requested.validate(mode) != nil || o.requested.ValidateReservation(mode, k != recHold) != nil ||
		claim && ValidateClient(o.reserver) != nil {
		return false
	}
	if o.reservedValue != "" && (o.requested.parse().key == 0 || len(o.reservedValue) > MaxOptions) {
		return false
	}
	if o.reservedMS != 0 && o.requested.parse().key == 0 {
		return false
	}
	o.reservedValue, o.reservedMS = "", 0
	if o == newAcquireOptions(o.requested) {
		return true
	}
	// KindSetMinHold limits only the time that remains.
	return k == recHold && (claim || o.requested.MinHold() > 0) && o.minHold >= 0 && o.minHold-age <= MaxMinHold
}

// optionsOf returns the options of acquire h. A cached result has none.
func (s *state) optionsOf(h uint32) acquireOptions {
	if s.acqs.At(h).bits&flagOptions == 0 {
		return acquireOptions{}
	}
	return *s.options.At(h)
}

// setOptions replaces the options of an acquire. The zero value frees them. While the acquire is linked to its
// registration, the requested options must not change.
func (m *Machine) setOptions(h uint32, o acquireOptions) {
	if o == m.optionsOf(h) {
		return
	}
	o.requested = Options(strings.Clone(string(o.requested))) // it shares memory with a log entry or a snapshot chunk
	o.reserver, o.reservedValue = strings.Clone(o.reserver), strings.Clone(o.reservedValue)
	m.options.Set(&m.cow, h, o)
	a := m.acqs.Mut(&m.cow, h)
	if o == (acquireOptions{}) {
		a.bits &^= flagOptions
	} else {
		a.bits |= flagOptions
	}
}

// countOptions accounts for the options of acquire h, which is being linked to registration r (sign 1) or unlinked from
// it (sign -1).
func (m *Machine) countOptions(r *regRec, h uint32, sign int) {
	a := m.acqs.At(h)
	if a.bits&flagOptions == 0 {
		return
	}
	o := m.options.At(h)
	bytes := sign * o.requested.ValueBytes()
	r.valueBytes += bytes
	if r.state == regLive {
		m.valueBytes += bytes
	}
	if o.requested.parse().key != 0 {
		m.usage.reserving.add(AccountOf(r.session, r.client), o.reservedValue, sign)
	}
	m.longestLockDelay = max(m.longestLockDelay, o.requested.LockDelay())
	if a.state() == acqGranted && o.minHold > 0 {
		m.minHoldsEnd = max(m.minHoldsEnd, a.at+o.minHold)
	}
}

// checkValueLimits returns the limit that one more value of the given size would exceed, or limitNone.
func (m *Machine) checkValueLimits(r *regRec, size int) limitCode {
	switch {
	case m.valueBytes+size > int(m.limits.ValueBytes):
		return limitValueBytes
	case r.valueBytes+size > int(m.limits.ValueBytesPerRegistration):
		return limitValueBytesPerRegistration
	}
	return limitNone
}
