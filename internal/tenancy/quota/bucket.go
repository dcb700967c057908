package quota

import (
	"maps"
	"time"
)

// Retry delays are staggered within these bounds, unless the bucket needs longer to admit one operation.
const minRetryAfter, maxRetryAfter = 20 * time.Millisecond, time.Second

// Bucket is a leaky bucket in the form of the generic cell rate algorithm (ITU-T I.371): its state is the time at
// which it will be empty. The zero value is empty.
type Bucket struct {
	emptyAt time.Duration
	retryAt time.Duration // suggested to the last rejected operation
}

// Pace is the rate and capacity of a Bucket.
type Pace struct {
	// Cost is the time in which one operation drains. Zero means unlimited.
	Cost  time.Duration
	Burst uint32
}

// Pace returns the rate limit.
func (l Limits) Pace() Pace {
	if l.Rate == 0 {
		return Pace{}
	}
	return Pace{time.Second / time.Duration(l.Rate), l.Burst}
}

func (b *Bucket) backlog(now time.Duration) time.Duration { return max(b.emptyAt-now, 0) }

// wait returns the time until there is room for one operation, or 0.
func (b *Bucket) wait(now time.Duration, p Pace) time.Duration {
	return max(b.backlog(now)+p.Cost-p.Cost*time.Duration(p.Burst), 0)
}

// check returns 0 if there is room for one operation, and otherwise a retry delay. Successive delays are one
// operation apart, so that the rejected callers do not return at once.
func (b *Bucket) check(now time.Duration, p Pace) time.Duration {
	wait := b.wait(now, p)
	if wait == 0 {
		return 0
	}
	b.retryAt = max(now+wait, min(b.retryAt+p.Cost, now+maxRetryAfter))
	return max(b.retryAt-now, minRetryAfter)
}

func (b *Bucket) add(now, cost time.Duration) { b.emptyAt = max(b.emptyAt, now) + cost }

const (
	// minSweep is the size below which Buckets keeps empty buckets.
	minSweep = 256
	// maxBuckets bounds Buckets. It is reached only at rates far below the default.
	maxBuckets = 1 << 16
)

// Buckets rate-limits an unbounded set of keys, and stores only buckets that are not empty. While maxBuckets of them
// are in use, further keys are not limited. The zero value is ready to use.
type Buckets[K comparable] struct {
	byKey      map[K]Bucket
	untilSweep int // new keys
}

// Take admits one operation and returns 0, or returns a retry delay.
func (t *Buckets[K]) Take(now time.Duration, key K, p Pace) time.Duration {
	if p.Cost == 0 {
		return 0
	}
	b, known := t.byKey[key]
	if !known && !t.makeRoom(now) {
		return 0
	}
	retryAfter := b.check(now, p)
	if retryAfter == 0 {
		b.add(now, p.Cost)
	}
	t.byKey[key] = b
	return retryAfter
}

// makeRoom reports whether a key may be added. Its sweeps take constant amortized time.
func (t *Buckets[K]) makeRoom(now time.Duration) bool {
	if t.byKey == nil {
		t.byKey = map[K]Bucket{}
	}
	t.untilSweep--
	if t.untilSweep < 0 {
		before := len(t.byKey)
		maps.DeleteFunc(t.byKey, func(_ K, b Bucket) bool { return b.emptyAt <= now })
		if before > 4*minSweep { // a map never shrinks, and a sweep takes time proportional to its capacity
			t.byKey = maps.Collect(maps.All(t.byKey))
		}
		t.untilSweep = max(len(t.byKey), minSweep)
	}
	return len(t.byKey) < maxBuckets
}
