package shard

import (
	"cmp"
	"time"
)

// Retention holds the periods, in leader time, after which a shard deletes records. All shards and gateways of a
// cluster must use the same periods. Only the simulator shortens them. A zero field selects its default.
type Retention struct {
	// Results is how long an acquire's result is cached after the acquire ends. Default: 4 minutes.
	Results time.Duration
	// Idle is how long an empty registration must be unused before it is dropped. Default: 10 minutes.
	Idle time.Duration
	// Redirects is how long the source redirects the registrations of a migrated span. Default: 10 minutes.
	Redirects time.Duration
	// Tombstones is how long an ended registration's tombstone is kept. Default: 15 minutes.
	Tombstones time.Duration
}

// WithDefaults returns r with defaults in place of zero fields.
func (r Retention) WithDefaults() Retention {
	return Retention{
		Results:    cmp.Or(r.Results, 4*time.Minute),
		Idle:       cmp.Or(r.Idle, 10*time.Minute),
		Redirects:  cmp.Or(r.Redirects, 10*time.Minute),
		Tombstones: cmp.Or(r.Tombstones, 15*time.Minute),
	}
}

// fields returns the periods in snapshot order.
func (r *Retention) fields() []*time.Duration {
	return []*time.Duration{&r.Results, &r.Idle, &r.Redirects, &r.Tombstones}
}

// maxTTL returns the longest TTL that the periods allow. A client may let a TTL pass between two renewals. The second
// must still find its registration, and the shards to which its holds have migrated.
func (r *Retention) maxTTL() int64 { return min(MaxTTL, int64(r.Idle), int64(r.Redirects)) }

// Discard is a reason for which a shard deletes a record that a client may still ask about.
type Discard uint8

// Reasons for discarding a record.
const (
	DiscardIdleRegistration Discard = iota
	DiscardExpiredResult
	DiscardExpiredRedirect
	DiscardExpiredTombstone
	DiscardEvictedRedirect
	DiscardEvictedTombstone
	DiscardEvictedLoss
	DiscardEvictedResult
	NumDiscards
)

// Discards counts the records that this replica has discarded since it was created or restored.
func (m *Machine) Discards() [NumDiscards]uint64 { return m.discards }
