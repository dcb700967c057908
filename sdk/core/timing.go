package core

import (
	"time"

	"github.com/mortise-lock/mortise/proto/indexheap"
)

const (
	// timerMargin is the allowance for a late timer in a hold's deadline (H2).
	timerMargin = 25 * time.Millisecond
	// maxRetryHint bounds the retry delay that a server can demand. No gateway sends a longer delay (H11).
	maxRetryHint = time.Minute
	// maxLease bounds the lease and the TTL that a server can grant, so that no deadline overflows.
	maxLease = time.Hour
	// maxDoublings keeps exponential delays from overflowing.
	maxDoublings = 16
)

// Margin returns the allowance for clock drift and scheduling delay that is subtracted from every lease (H2).
func Margin(ttl time.Duration, driftPPM int) time.Duration {
	return drift(ttl, driftPPM) + timerMargin
}

func drift(d time.Duration, ppm int) time.Duration { return d * time.Duration(ppm) / 1_000_000 }

func (c *Config) margin() time.Duration { return Margin(c.TTL, c.DriftPPM) }

// leaseEnd returns the end of the lease in a reply (H2). The lease of a request that has waited exceeds the TTL, and
// margin does not cover the drift during the excess.
func (c *Config) leaseEnd(sentAt Time, leaseMS uint64) Time {
	lease := fromMillis(leaseMS, maxLease)
	return sentAt + lease - drift(max(lease-c.TTL, 0), c.DriftPPM)
}

// renewInterval leaves a renewal almost two thirds of the TTL to succeed (H5). It is also the length of a poll (H8).
func (c *Config) renewInterval() time.Duration { return c.period() / 3 }

// renewalReserve is the remaining lease at which a hold's renewal must start at the latest (H5). The reserve leaves
// time for all hedges. It is less than the two thirds of the TTL that remain at a regular round, so that only a short
// lease causes an early round.
func (c *Config) renewalReserve() time.Duration { return c.TTL * 6 / 10 }

// warningReserve is the remaining lease at which a hold's renewal counts as overdue (H5). The first hedge has had its
// chance by then, and the application still has time to stop.
func (c *Config) warningReserve() time.Duration { return c.TTL/4 + c.margin() }

// deliveryReserve is the least lease with which a grant is delivered (H7). It allows for a renewal and its hedges.
func (c *Config) deliveryReserve() time.Duration { return c.TTL/3 + c.margin() }

// backoff returns the delay after the given number of earlier failures.
func (c *Config) backoff(failures int) time.Duration {
	return c.spread(doubled(c.RetryBase, failures, c.RetryMax))
}

// spread returns a random duration from d/2 to d.
func (c *Config) spread(d time.Duration) time.Duration { return d/2 + c.jitter(d/2) }

// jitter returns a random duration from 1 ns to d.
func (c *Config) jitter(d time.Duration) time.Duration {
	if d <= 0 {
		return 1
	}
	return 1 + time.Duration(c.Rand()%uint64(d))
}

// doubled returns d doubled n times, but at most limit.
func doubled(d time.Duration, n int, limit time.Duration) time.Duration {
	for range min(n, maxDoublings) {
		if d >= limit {
			break
		}
		d *= 2
	}
	return min(d, limit)
}

// fromMillis converts a server's duration.
func fromMillis(ms uint64, limit time.Duration) time.Duration {
	return time.Duration(min(ms, uint64(limit.Milliseconds()))) * time.Millisecond
}

// toMillis rounds up.
func toMillis(d time.Duration) uint64 { return uint64((d + time.Millisecond - 1) / time.Millisecond) }

// earlier returns the earlier of two times, where 0 means never.
func earlier(a, b Time) Time {
	if a == 0 || b != 0 && b < a {
		return b
	}
	return a
}

// A timer calls its owner at a set time.
type timer struct {
	owner interface{ onTimer() }
	due   Time // 0 if it is stopped
	indexheap.Slot
}

func (t *timer) Before(u *timer) bool { return t.due < u.due }

// timerQueue has the running timers.
type timerQueue struct{ heap indexheap.Heap[*timer] }

// set starts or moves a timer. A time of 0 stops it.
func (q *timerQueue) set(t *timer, due Time) {
	t.due = due
	if due == 0 {
		q.heap.Remove(t)
	} else {
		q.heap.Set(t)
	}
}

// next returns the earliest due time, or 0.
func (q *timerQueue) next() Time {
	if len(q.heap) == 0 {
		return 0
	}
	return q.heap[0].due
}

// fire calls the owners of the expired timers.
func (q *timerQueue) fire(now Time) {
	for len(q.heap) > 0 && q.heap[0].due <= now {
		t := q.heap[0]
		q.set(t, 0)
		t.owner.onTimer()
	}
}
