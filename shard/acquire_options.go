package shard

import (
	"cmp"
	"strings"
)

// acquireOptions holds the parameters of a hold or wait that most acquires do not use. They are stored outside the
// acqRec, so that they cost no memory when unused.
type acquireOptions struct {
	value      string
	minHold    int64  // ns from the grant
	minHoldSeq uint64 // of the last KindSetMinHold
}

// optionsOf returns the options of acquire h. A cached result has none.
func (s *state) optionsOf(h uint32) acquireOptions {
	if s.acqs.At(h).bits&flagOptions == 0 {
		return acquireOptions{}
	}
	return *s.options.At(h)
}

// setOptions replaces the options of an acquire. The zero value frees them. While the acquire is linked to its
// registration, the value must not change.
func (m *Machine) setOptions(h uint32, o acquireOptions) {
	if o == m.optionsOf(h) {
		return
	}
	o.value = strings.Clone(o.value) // it shares memory with a log entry or a snapshot chunk
	m.options.Set(&m.cow, h, o)
	a := m.acqs.Mut(&m.cow, h)
	a.bits |= flagOptions
	if o == (acquireOptions{}) {
		a.bits &^= flagOptions
	}
}

// validate checks the options of an acquire of the given mode. A minimum hold delays every grant of the lock, which
// would be wrong for the permits that a shared or counted hold does not use.
func (o acquireOptions) validate(mode Mode) error {
	return cmp.Or(atMost("value", o.value, MaxValue), inRange("min_hold_ms", o.minHold, 0, MaxMinHold),
		require(o.minHold == 0 || mode == Exclusive, "min_hold_ms", "is for exclusive locks only"))
}

// countOptions accounts for the options of acquire h, which is being linked to registration r (sign 1) or unlinked from
// it (sign -1).
func (m *Machine) countOptions(r *regRec, h uint32, sign int) {
	a := m.acqs.At(h)
	if a.bits&flagOptions == 0 {
		return
	}
	o := m.options.At(h)
	r.valueBytes += sign * len(o.value)
	if r.state == regLive {
		m.valueBytes += sign * len(o.value)
	}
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
