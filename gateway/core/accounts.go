package core

import (
	"fmt"

	"github.com/mortise-lock/mortise/internal/tenancy/share"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

const (
	// A call is charged one unit, and another for each unitBytes of its request. That is about the memory of a plain
	// call.
	unitBytes = 512
	// CostlyCallUnits replaces the first unit for a call that keeps a goroutine, or that can concern every shard.
	CostlyCallUnits = 13
	// repeatDivisor relates the pool repeatCalls to Limits.Calls. The pool can be small, because its calls never wait
	// for a lock.
	repeatDivisor = 4
)

// pools has the resources that the callers of a gateway share (G14). Requests that renew or free locks, called upkeep,
// have pools of their own, so that no account's new work competes with them. KeepAlives share theirs with no other
// call, because releases can pile up behind an unavailable shard. Waits can fill the pool calls for any length of time,
// so repeatCalls is a reserve for the acquires that may have a grant to collect (G16).
type pools struct {
	streams, listingRows             pool
	calls, upkeepCalls, renewalCalls pool
	repeatCalls                      pool
	fastOps, upkeepFastOps           pool
}

func newPools(l Limits) pools {
	p := func(limit string, capacity int) pool {
		return pool{share.Pool[string]{Capacity: int64(capacity)}, limit}
	}
	return pools{
		streams: p("streams", l.Streams()), listingRows: p("listing_rows", maxListingRows),
		calls: p("calls", l.Calls), upkeepCalls: p("upkeep_calls", l.Calls), renewalCalls: p("renewal_calls", l.Calls),
		repeatCalls: p("repeat_calls", max(l.Calls/repeatDivisor, 1)),
		fastOps:     p("fast_ops", maxFastOps), upkeepFastOps: p("upkeep_fast_ops", maxFastOps),
	}
}

func (p *pools) all() []*pool {
	return []*pool{
		&p.streams, &p.listingRows, &p.calls, &p.upkeepCalls, &p.renewalCalls, &p.repeatCalls,
		&p.fastOps, &p.upkeepFastOps,
	}
}

// SampleResources returns the state of each shared resource, and resets its count of denials.
func (c *Core) SampleResources() (samples []share.Sample) {
	for _, p := range c.pools.all() {
		samples = append(samples, p.Sample("gateway_"+p.limit, func(account string) string { return account }))
	}
	return samples
}

// pool is one shared resource.
type pool struct {
	share.Pool[string]
	limit string // the value of ErrorDetail.limit_name
}

// take charges units to an account, or returns the rejection of a request that would exceed the account's share. No
// request is charged more than half of the pool, so that a small limit does not exclude large requests altogether.
func (p *pool) take(account string, units int) (charge, *lockv1.Failure) {
	n := min(int64(units), (p.Capacity+1)/2)
	if p.Take(account, n) {
		return charge{p, account, n}, nil
	}
	f := LimitReached(p.limit, int(p.Capacity))
	f.Message = fmt.Sprintf("%q has used up its share of this gateway's %s limit of %d (it uses %d, and others %d); "+
		"retry later or use another gateway", account, p.limit, p.Capacity, p.UsedBy(account),
		p.Used()-p.UsedBy(account))
	return charge{}, f
}

// charge is a part of a pool that is in use. The zero value is none.
type charge struct {
	pool    *pool
	account string
	units   int64
}

// refund returns the units to their pool. It is idempotent.
func (c *charge) refund() {
	if c.units > 0 {
		c.pool.Charge(c.account, -c.units)
		c.units = 0
	}
}

// entryBytes is the charge for an entry of a list apart from its text, and for a whole tag.
const entryBytes = 24

func keepAliveBytes(r *lockv1.KeepAliveRequest) int {
	n := entryBytes * (len(r.Tags) + len(r.Holds))
	for _, h := range r.Holds {
		n += len(h.GetName())
	}
	return n
}

func listBytes(list []string) int {
	n := entryBytes * len(list)
	for _, s := range list {
		n += len(s)
	}
	return n
}
