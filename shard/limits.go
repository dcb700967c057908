package shard

import (
	"errors"
	"math"
	"time"

	"github.com/mortise-lock/mortise/shard/internal/slab"
)

// Limits bounds a shard's state. The limits are replicated, so that all replicas reject the same commands
// regardless of their build. A rejection has StatusLimitExceeded and the limit name quoted below.
type Limits struct {
	// Registrations bounds the live registrations ("registrations").
	Registrations uint32
	// WaitersPerName bounds the queue of one name ("waiters_per_name").
	WaitersPerName uint32
	// WaitsPerRegistration bounds the waits of one registration
	// ("waits_per_registration").
	WaitsPerRegistration uint32
	// HoldsPerRegistration bounds the holds plus waits of one registration ("holds_per_registration").
	HoldsPerRegistration uint32
	// ContendedPerRegistration bounds a registration's waits, shared and counted holds, and exclusive holds
	// with waiters ("contended_per_registration"). Ending the registration processes all of these in one
	// entry.
	ContendedPerRegistration uint32
	// ResultsPerRegistration bounds a registration's cached results with a seq and, separately, those with a request
	// ID. The oldest are evicted.
	ResultsPerRegistration uint32
	// LossesPerRegistration bounds the lost holds whose cause a live registration records. The oldest are evicted.
	LossesPerRegistration uint32
	// Tombstones bounds the tombstones of ended registrations. The oldest of the owner that has most are evicted.
	Tombstones uint32
	// Holds and Waits bound the whole shard ("holds", "waits"). A wait also counts against Holds, since it
	// may be granted.
	Holds uint32
	Waits uint32
	// Migrations, SpansPerMigration and FrozenSpans bound the incomplete migrations, the spans of each, and
	// the spans frozen at once ("migrations", "spans_per_migration", "frozen_spans").
	Migrations        uint32
	SpansPerMigration uint32
	FrozenSpans       uint32
	// StagedBytes bounds the total size of partially imported spans ("staged_bytes").
	StagedBytes uint32
	// Selectors bounds the number of selectors that the shard owns ("selectors").
	Selectors uint32
	// MovedSpans bounds the redirects kept for migrated spans. The oldest are evicted, but none within
	// Retention.Redirects.
	MovedSpans uint32
	// ValueBytes and ValueBytesPerRegistration bound the total size of the values of holds and waits ("value_bytes",
	// "value_bytes_per_registration"). ValueBytes should be well below StagedBytes, since one span may have all values.
	ValueBytes                uint32
	ValueBytesPerRegistration uint32
	// ChunkBytes is the size to which the import chunks of a span grow. Each chunk costs a commit at the
	// destination. It must leave room for the last record below MaxImport.
	ChunkBytes uint32

	Retention Retention
}

// DefaultLimits returns limits that keep a shard within a few gigabytes.
func DefaultLimits() Limits {
	return Limits{
		Registrations:            200_000,
		WaitersPerName:           100_000,
		WaitsPerRegistration:     8_192,
		HoldsPerRegistration:     1_000_000,
		ContendedPerRegistration: 8_192,
		ResultsPerRegistration:   65_536,
		LossesPerRegistration:    128,
		Tombstones:               65_536,
		Holds:                    10_000_000,
		Waits:                    1_000_000,
		Migrations:               64,
		SpansPerMigration:        16_384,
		FrozenSpans:              8,
		StagedBytes:              64 << 20,
		Selectors:                1_024,
		MovedSpans:               1_024,

		ValueBytes:                32 << 20,
		ValueBytesPerRegistration: 4 << 20,
		ChunkBytes:                768 << 10,

		Retention: Retention{}.WithDefaults(),
	}
}

// fields returns the limits in snapshot order.
func (l *Limits) fields() []*uint32 {
	return []*uint32{
		&l.Registrations, &l.WaitersPerName, &l.WaitsPerRegistration, &l.HoldsPerRegistration,
		&l.ContendedPerRegistration, &l.ResultsPerRegistration, &l.LossesPerRegistration,
		&l.Tombstones,
		&l.Holds, &l.Waits, &l.Migrations, &l.SpansPerMigration, &l.FrozenSpans, &l.StagedBytes, &l.Selectors,
		&l.MovedSpans, &l.ValueBytes, &l.ValueBytesPerRegistration, &l.ChunkBytes,
	}
}

// setDefaults gives each limit that is 0 its default.
func (l *Limits) setDefaults() {
	d := DefaultLimits()
	for i, f := range l.fields() {
		if *f == 0 {
			*f = *d.fields()[i]
		}
	}
	l.Retention = l.Retention.WithDefaults()
}

// Validate checks the relations between limits on which the protocol depends. Zero fields count as their defaults.
func (l Limits) Validate() error {
	l.setDefaults()
	switch r := l.Retention; {
	case r.Results < 0 || r.maxTTL() < MinTTL:
		return errors.New("Retention.Idle and Retention.Redirects must be at least MinTTL, and no period negative")
	case r.Results > r.Idle:
		return errors.New("Retention.Results must not exceed Retention.Idle: results end with their registration")
	case r.Tombstones <= max(r.Idle, r.Redirects):
		return errors.New("Retention.Tombstones must exceed Retention.Idle and Retention.Redirects: a client learns " +
			"from the tombstone that its registration has ended, and where its holds have migrated")
	case l.ChunkBytes > MaxImport*3/4:
		return errors.New("ChunkBytes must leave a quarter of MaxImport for the last record of a chunk")
	case l.StagedBytes < 2*max(l.ChunkBytes, l.ValueBytes):
		return errors.New("StagedBytes must be at least twice ChunkBytes and ValueBytes, or a span may never migrate")
	}
	return nil
}

// limitCode identifies a limit.
type limitCode uint8

const (
	limitNone limitCode = iota
	limitRegistrations
	limitWaitersPerName
	limitWaitsPerRegistration
	limitHoldsPerRegistration
	limitContendedPerRegistration
	limitHolds
	limitWaits
	limitMigrations
	limitSpansPerMigration
	limitFrozenSpans
	limitStagedBytes
	limitSelectors
	limitValueBytes
	limitValueBytesPerRegistration
)

func (l *Limits) name(c limitCode) (string, uint64) {
	switch c {
	case limitRegistrations:
		return "registrations", uint64(l.Registrations)
	case limitWaitersPerName:
		return "waiters_per_name", uint64(l.WaitersPerName)
	case limitWaitsPerRegistration:
		return "waits_per_registration", uint64(l.WaitsPerRegistration)
	case limitHoldsPerRegistration:
		return "holds_per_registration", uint64(l.HoldsPerRegistration)
	case limitContendedPerRegistration:
		return "contended_per_registration", uint64(l.ContendedPerRegistration)
	case limitHolds:
		return "holds", uint64(l.Holds)
	case limitWaits:
		return "waits", uint64(l.Waits)
	case limitMigrations:
		return "migrations", uint64(l.Migrations)
	case limitSpansPerMigration:
		return "spans_per_migration", uint64(l.SpansPerMigration)
	case limitFrozenSpans:
		return "frozen_spans", uint64(l.FrozenSpans)
	case limitStagedBytes:
		return "staged_bytes", uint64(l.StagedBytes)
	case limitSelectors:
		return "selectors", uint64(l.Selectors)
	case limitValueBytes:
		return "value_bytes", uint64(l.ValueBytes)
	case limitValueBytesPerRegistration:
		return "value_bytes_per_registration", uint64(l.ValueBytesPerRegistration)
	}
	return "", 0
}

// Fixed bounds. Durations are in nanoseconds of leader time. Those of the API repeat the ones in package lockv1,
// because they determine the effect of a log entry and must not change with the API. TestBoundsMatchShard compares
// them.
const (
	// MaxName is the longest lock name, 512 bytes.
	MaxName = slab.MaxString
	// MaxClient is the longest client name in bytes.
	MaxClient = 256
	// MaxText is the longest Actor or Comment in bytes.
	MaxText = 512
	// MaxWait is the longest wait timeout.
	MaxWait = int64(24 * time.Hour)
	// MaxLockDelay is the longest lock-delay.
	MaxLockDelay = int64(time.Minute)
	// MaxMinHold is the longest minimum hold.
	MaxMinHold = int64(7 * 24 * time.Hour)
	// MaxOptions is the largest size of Options in bytes. It leaves room for further options.
	MaxOptions = 4 << 10
	// MinTTL and MaxTTL bound the TTL of a session.
	MinTTL = int64(time.Second)
	MaxTTL = int64(10 * time.Minute)
	// MaxLostListed is the most lost holds that the end of a registration reports. Above it, they are only counted.
	MaxLostListed = 1024
	// MaxSpanLeases is the maximum length of Migration.Leases.
	MaxSpanLeases = 8_192
	// MaxImport is the maximum size of an import chunk in bytes.
	MaxImport = 1 << 20
	// MaxCounter bounds fencing tokens, registration numbers and epochs, so that JSON numbers and SQL BIGINT
	// columns represent them exactly.
	MaxCounter = 1 << 53
)

// Config describes a shard's initial state.
type Config struct {
	ID ID
	// Owns are the names that the shard owns.
	Owns []Selector
	// Floor is the first fencing token, registration number and epoch. It must be below 2^53. Default: 1.
	Floor uint64
	// Index and Term are the Raft position of the initial snapshot.
	Index uint64
	Term  uint64
	// Limits that are zero take their values from DefaultLimits.
	Limits Limits
}

// none is the null slab handle.
const none uint32 = 0

// never is later than any deadline.
const never = math.MaxInt64

const millisecond = int64(time.Millisecond)

// exceedsLimit reports whether n exceeds a limit, and if so fills res with the rejection.
func (m *Machine) exceedsLimit(n int, code limitCode, res *Result) bool {
	if _, limit := m.limits.name(code); uint64(n) <= limit {
		return false
	}
	m.reportLimit(code, res)
	return true
}

// reportLimit fills res with a rejection by a limit.
func (m *Machine) reportLimit(code limitCode, res *Result) {
	res.Status = StatusLimitExceeded
	res.LimitName, res.LimitValue = m.limits.name(code)
}
