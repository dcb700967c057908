package worker

import (
	"time"

	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc/codes"
)

const (
	// maxNameBuckets bounds the tracked names. Only empty buckets are evicted, so hot names stay tracked.
	maxNameBuckets = 32
	// nameBurst is the capacity of a bucket, as the time it takes to drain. Queueing acquires may use twice
	// as much, so that try-lock loops cannot starve them.
	nameBurst = Time(time.Second)
	// minQueueingWait is the wait timeout from which an acquire counts as queueing rather than polling.
	minQueueingWait = int64(time.Second)
	// minCompetingRate is the number of other requests per second from which a hot lock is limited.
	minCompetingRate = 10
	// A name's limit is at least 1/nameShare of the combined rate of the other names.
	nameShare = 4
	// Retry delays are staggered within these bounds.
	minNameRetryAfter, maxNameRetryAfter = Time(20 * time.Millisecond), Time(time.Second)
)

// nameLimiter rate-limits acquires per lock name, so that retries on one name cannot starve the rest of the
// shard. Each name has a leaky bucket that drains at Limits.NameAcquires per second. A name is not limited
// while its shard has neither other load nor a backlog. The zero value is ready to use.
type nameLimiter struct {
	names []nameBucket
	// Admitted acquires are counted per second. windowStart is the start of the current one-second interval.
	windowStart       Time
	current, previous int
}

type nameBucket struct {
	name uint64 // hash of the lock name
	// emptyAt is the time at which the bucket will have drained.
	emptyAt           Time
	current, previous int
	// nextRetry is the retry time given to the last rejected acquire.
	nextRetry Time
}

// charge accounts for one acquire. It returns zeros if the acquire is admitted, and otherwise the exceeded
// limit per second and a retry delay.
func (b *nameLimiter) charge(
	at Time, name uint64, rate int, queues, backlogged bool,
) (limit int, retryAfter time.Duration) {
	b.rotateWindow(at)
	n := b.find(at, name)
	if n == nil { // all buckets are in use, so the load is spread over many names
		b.current++
		return 0, 0
	}
	others := max(b.current-n.current, b.previous-n.previous)
	alone := others < minCompetingRate && !backlogged
	limit = max(rate, others/nameShare)
	burst := nameBurst
	if queues && !alone {
		burst *= 2
	}
	switch level, cost := max(n.emptyAt-at, 0), Time(time.Second)/Time(limit); {
	case level+cost <= burst:
		n.emptyAt = at + level + cost
	case !alone:
		n.nextRetry = min(max(n.nextRetry, at+level+cost-burst)+cost, at+maxNameRetryAfter)
		return limit, time.Duration(max(n.nextRetry-at, minNameRetryAfter))
	}
	n.current++
	b.current++
	return 0, 0
}

// rotateWindow starts a new counting interval if the current one is a second old.
func (b *nameLimiter) rotateWindow(at Time) {
	elapsed := at - b.windowStart
	if elapsed < Time(time.Second) {
		return
	}
	stale := elapsed >= 2*Time(time.Second)
	next := func(current, previous *int) {
		if *previous, *current = *current, 0; stale {
			*previous = 0
		}
	}
	next(&b.current, &b.previous)
	for i := range b.names {
		next(&b.names[i].current, &b.names[i].previous)
	}
	b.windowStart = at
}

// find returns the name's bucket, evicting the least used empty bucket if necessary. It returns nil if none is empty.
func (b *nameLimiter) find(at Time, name uint64) *nameBucket {
	var free *nameBucket
	for i := range b.names {
		n := &b.names[i]
		if n.name == name {
			return n
		}
		if n.emptyAt <= at && (free == nil || n.current+n.previous < free.current+free.previous) {
			free = n
		}
	}
	if len(b.names) < maxNameBuckets {
		b.names = append(b.names, nameBucket{name: name})
		return &b.names[len(b.names)-1]
	}
	if free != nil {
		*free = nameBucket{name: name}
	}
	return free
}

// admitAcquire counts an acquire and applies the per-name rate limit. It returns false if it has rejected the
// request. Retries of known acquires are exempt, so that a failover costs no waiter its queue position.
func (l *leader) admitAcquire(stream StreamID, id uint64, c *shard.Command) bool {
	w, hash := l.w, shard.HashName(c.Name)
	l.stats.recordAttempt(w.now, l.r.m, c.Name)
	if l.ready {
		backlogged := l.proposer.pendingCommands >= w.cfg.Limits.PendingCommands/8
		limit, retryAfter := l.limiter.charge(w.now, hash, w.cfg.Limits.NameAcquires, c.Wait >= minQueueingWait,
			backlogged)
		if limit != 0 && !l.r.m.HasAcquire(c.Registration, c.Acquire, c.Name) {
			w.counters.Rejected++
			w.counters.NameRejected++
			f := fail(codes.ResourceExhausted, reason.ShardOverloaded,
				"this lock exceeds %d acquires per second (limit name_acquires) on a shard with other load: "+
					"wait in its queue instead of retrying, or use finer-grained locks", limit)
			f.Detail.Field, f.Detail.Rule = "name", "must not exceed the per-name acquire rate"
			f.Detail.Shard, f.Detail.LimitName, f.Detail.LimitValue = uint32(l.r.shard), "name_acquires", uint64(limit)
			f.Detail.RetryAfterMs = uint64(retryAfter.Milliseconds())
			w.reject(stream, id, f, nil)
			return false
		}
	}
	l.stats.recordAdmitted(hash)
	w.counters.Acquires++
	return true
}
