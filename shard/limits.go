package shard

import "math"

// Limits bound what one shard keeps. They are part of the replicated state:
// each replica rejects the same command, whatever binary it runs. A rejection is
// StatusLimit with the name given here.
type Limits struct {
	// Registrations that are live at once ("registrations").
	Registrations uint32
	// WaitersPerName bounds the queue of one name ("waiters_per_name").
	WaitersPerName uint32
	// WaitsPerRegistration bounds the waits of one registration
	// ("waits_per_registration").
	WaitsPerRegistration uint32
	// HoldsPerRegistration bounds the holds of one registration
	// ("holds_per_registration").
	HoldsPerRegistration uint32
	// ContendedPerRegistration bounds what the end of a registration has to
	// settle within its own entry: its waits, its shared and counted holds and
	// its exclusive holds with waiters ("contended_per_registration").
	ContendedPerRegistration uint32
	// OutcomesPerRegistration is how many remembered outcomes stop a
	// registration from acquiring more ("outcomes_per_registration"). Rejections
	// for that reason, and cancels of acquires not seen yet, are themselves
	// remembered up to twice as many; the ends of holds and waits always are.
	OutcomesPerRegistration uint32
	// EventsPerRegistration bounds the epoch events kept per registration;
	// older ones are dropped and reported as such. It rejects nothing.
	EventsPerRegistration uint32
	// EndedRegistrations is how many ends of registrations are remembered
	// ("ended_registrations"), and LostHolds how many holds they name together
	// ("lost_holds"); beyond that the oldest ends are forgotten. They reject
	// nothing.
	EndedRegistrations uint32
	LostHolds          uint32
	// Holds and Waits of the whole shard ("holds", "waits"). What waits counts
	// towards Holds, since it may be granted.
	Holds uint32
	Waits uint32
	// Migrations that are not over ("migrations"), slices of one of them
	// ("slices_per_migration"), and slices frozen at once ("frozen_slices").
	Migrations         uint32
	SlicesPerMigration uint32
	FrozenSlices       uint32
	// StagedBytes bounds what has arrived of slices that are not complete
	// ("staged_bytes").
	StagedBytes uint32
	// Selectors of which the names that a shard owns may consist ("selectors").
	Selectors uint32
	// MovedSlices is how many slices that went elsewhere are remembered; beyond
	// that the oldest are forgotten. It rejects nothing.
	MovedSlices uint32
}

// DefaultLimits suit a shard of a few gigabytes at most.
func DefaultLimits() Limits {
	return Limits{
		Registrations:            200_000,
		WaitersPerName:           100_000,
		WaitsPerRegistration:     8_192,
		HoldsPerRegistration:     1_000_000,
		ContendedPerRegistration: 8_192,
		OutcomesPerRegistration:  65_536,
		EventsPerRegistration:    128,
		EndedRegistrations:       65_536,
		LostHolds:                65_536,
		Holds:                    10_000_000,
		Waits:                    1_000_000,
		Migrations:               64,
		SlicesPerMigration:       16_384,
		FrozenSlices:             8,
		StagedBytes:              64 << 20,
		Selectors:                1_024,
		MovedSlices:              1_024,
	}
}

// fields are the limits in the order in which snapshots store them.
func (l *Limits) fields() []*uint32 {
	return []*uint32{
		&l.Registrations, &l.WaitersPerName, &l.WaitsPerRegistration, &l.HoldsPerRegistration,
		&l.ContendedPerRegistration, &l.OutcomesPerRegistration, &l.EventsPerRegistration,
		&l.EndedRegistrations, &l.LostHolds,
		&l.Holds, &l.Waits, &l.Migrations, &l.SlicesPerMigration, &l.FrozenSlices, &l.StagedBytes, &l.Selectors, &l.MovedSlices,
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
}

// limitCode is stored with remembered rejections; never renumber.
type limitCode uint8

const (
	limitNone limitCode = iota
	limitRegistrations
	limitWaitersPerName
	limitWaitsPerRegistration
	limitHoldsPerRegistration
	limitContendedPerRegistration
	limitOutcomesPerRegistration
	limitHolds
	limitWaits
	limitMigrations
	limitSlicesPerMigration
	limitFrozenSlices
	limitStagedBytes
	limitSelectors
	limitCodes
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
	case limitOutcomesPerRegistration:
		return "outcomes_per_registration", uint64(l.OutcomesPerRegistration)
	case limitHolds:
		return "holds", uint64(l.Holds)
	case limitWaits:
		return "waits", uint64(l.Waits)
	case limitMigrations:
		return "migrations", uint64(l.Migrations)
	case limitSlicesPerMigration:
		return "slices_per_migration", uint64(l.SlicesPerMigration)
	case limitFrozenSlices:
		return "frozen_slices", uint64(l.FrozenSlices)
	case limitStagedBytes:
		return "staged_bytes", uint64(l.StagedBytes)
	case limitSelectors:
		return "selectors", uint64(l.Selectors)
	}
	return "", 0
}

// Fixed bounds and periods, all of leader time in nanoseconds where a time.
const (
	// MaxName is the longest name in bytes.
	MaxName = 512
	// MaxClient is the longest client name in bytes.
	MaxClient = 256
	// MaxText is the longest By or Why in bytes.
	MaxText = 512
	// MaxWait is the longest wait limit: a day.
	MaxWait = 86_400_000_000_000
	// MaxLockDelay is the longest lock-delay: a minute. Lock-delays are kept in
	// whole milliseconds, rounded up.
	MaxLockDelay = 60_000_000_000
	// MinTTL and MaxTTL bound the TTL of a session.
	MinTTL = 1_000_000_000
	MaxTTL = 600_000_000_000
	// OutcomeRetention is how long the outcome of an acquire is remembered
	// after its hold or wait is over.
	OutcomeRetention = 240_000_000_000
	// EndedRetention is how long the end of a registration is remembered: longer
	// than any TTL.
	EndedRetention = 900_000_000_000
	// MaxLostNamed is how many lost holds are named at the end of a registration;
	// of one that had more, they are only counted.
	MaxLostNamed = 1024
	// MaxLeft bounds the remaining deadlines that one Freeze names.
	MaxLeft = 8_192
	// MaxImport bounds the data of one Import, in bytes. Export stays far below.
	MaxImport = 1 << 20
	// MovedRetention is how long the registrations of a slice that went to
	// another shard are remembered.
	MovedRetention = 600_000_000_000
	// LeaveAfter is how long an empty registration must have been unused
	// before it may leave.
	LeaveAfter = 600_000_000_000
	// MaxCounter bounds tokens, registration numbers and epochs: 2^53, exact
	// in JSON and in a BIGINT.
	MaxCounter = 1 << 53
)

// Config is the beginning of a shard's state.
type Config struct {
	ID ID
	// Owns are the names that the shard owns.
	Owns []Selector
	// Floor is the first token, registration number and epoch: 1 or more,
	// below 2^53. 0 means 1.
	Floor uint64
	// Index and Term are what Applied and AppliedTerm begin with: those of the
	// initial snapshot that all replicas start from.
	Index uint64
	Term  uint64
	// Limits; each that is 0 has its default.
	Limits Limits
}

// none is the handle 0, which no slab gives out.
const none uint32 = 0

// never is a time that does not come.
const never = math.MaxInt64
