package worker

import (
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/share"
)

// requestOverhead is the least memory of a queued request, in bytes.
const requestOverhead = 256

// requestBytes estimates the memory of a queued request. q may be nil.
func requestBytes(q *nodev1.Request) int { return requestOverhead + 2*q.SizeVT() }

// queueBudget divides the bytes of a queue among accounts. Requests that renew or free locks have their own pool, so
// that no amount of other requests can crowd them out.
type queueBudget struct {
	general, lease share.Pool[string]
}

func newQueueBudget(bytes int) queueBudget {
	pool := share.Pool[string]{Capacity: int64(bytes)}
	return queueBudget{general: pool, lease: pool}
}

func (b *queueBudget) pool(lease bool) *share.Pool[string] {
	if lease {
		return &b.lease
	}
	return &b.general
}

// charge is an account's part of a pool for one request. The zero value is no charge.
type charge struct {
	pool    *share.Pool[string]
	account string
	bytes   int64
}

// take charges a request to an account, unless that exceeds its share. Any request fits into an unused pool.
func (c *charge) take(pool *share.Pool[string], account string, bytes int) bool {
	n := min(int64(bytes), pool.Capacity)
	if !pool.Take(account, n) {
		return false
	}
	*c = charge{pool, account, n}
	return true
}

func (c *charge) release() {
	if c.pool != nil {
		c.pool.Charge(c.account, -c.bytes)
		c.pool = nil
	}
}

// SampleResources describes the resources that accounts share, and resets their counts of denials. Call it only between
// steps.
func (w *Worker) SampleResources() (samples []share.Sample) {
	add := func(resource string, pools ...*share.Pool[string]) {
		for _, p := range pools {
			samples = append(samples, p.Sample(resource, func(account string) string { return account }))
		}
	}
	a := &w.admission
	add("queued_requests", &a.budget.general, &a.budget.lease)
	add("blocked_describes", &w.watchBudget)
	add("renewals", &w.renewals.work)
	add("ack_details", &w.renewals.detailBytes)
	add("fast_lock_bytes", &w.fastBudget.Bytes)
	for _, r := range w.replicas {
		if l := r.leader; l != nil && l.servesLocks() {
			add("pending_commands", &l.proposer.budget.general, &l.proposer.budget.lease)
			add("pending_reads", &l.reads.budget.general, &l.reads.budget.lease)
			add("renewals", &l.reads.renewals)
			add("min_holds", &l.shares.minHolds)
			_, reservations := r.m.Reservations("")
			samples[len(samples)-1].Used += int64(reservations)
			samples = l.shares.appendSamples(samples)
		}
	}
	return samples
}
