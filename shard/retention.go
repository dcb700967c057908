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
