package worker

import (
	"time"

	"github.com/mortise-lock/mortise/shard"
)

const (
	// maxEnqueueDelay is how long acquires that can only join a lock's queue wait to share an entry. This
	// delays no grant, because a release triggers an entry.
	maxEnqueueDelay = Time(5 * time.Millisecond)
	// maxThrottledCommands is the largest batch that is delayed. A larger one justifies its own entry.
	maxThrottledCommands = 64
	// hotLockWaiters is the queue length from which a lock counts as hot.
	hotLockWaiters = 16
	// After each grant, a hot lock pauses for cooldownFactor times the entry's commit latency, up to
	// maxCooldown. Faster machines therefore allow more grants.
	cooldownFactor, maxCooldown = 4, Time(20 * time.Millisecond)
)

// hotLockThrottle limits the entry rate of a contended lock. Each release of such a lock costs an entry and a
// sync on every replica, which takes CPU and disk from the other shards on those nodes. The zero value is
// ready to use.
type hotLockThrottle struct {
	cooldownUntil Time
	// competing is set if the worker's other shards had load in the last sample interval.
	competing     bool
	sampledAt     Time
	otherCommands uint64 // applied in other shards as of sampledAt
}

// delayUntil returns the earliest time at which to propose the queued commands, of which there must be at least one. It
// delays acquires that can only join a lock's wait queue. If other shards have load, it also delays commands on hot
// locks. inflight is the number of proposed, unapplied commands.
func (t *hotLockThrottle) delayUntil(m *shard.Machine, queue []queued, inflight int) (until Time) {
	if len(queue) > maxThrottledCommands {
		return 0
	}
	onlyEnqueue, onlyHot := true, t.competing
	for i := 0; i < len(queue) && (onlyEnqueue || onlyHot); i++ {
		c := &queue[i].cmd
		waiters, held := m.Queue(c.Name)
		// The commands in flight could free the lock only if they outnumber its waiters.
		onlyEnqueue = onlyEnqueue && c.Kind == shard.KindAcquire && c.Wait >= minQueueingWait && held &&
			inflight <= waiters
		onlyHot = onlyHot && waiters >= hotLockWaiters
	}
	if onlyEnqueue {
		until = queue[0].at + maxEnqueueDelay
	}
	if onlyHot {
		until = max(until, t.cooldownUntil)
	}
	return until
}

// granted starts a cooldown after an entry granted a lock to a waiter. otherCommands is a running count of
// the commands that the worker has applied in other shards.
func (t *hotLockThrottle) granted(now, proposed Time, otherCommands uint64) {
	t.cooldownUntil = now + min(cooldownFactor*(now-proposed), maxCooldown)
	if elapsed := now - t.sampledAt; elapsed >= Time(time.Second) {
		t.competing = t.sampledAt != 0 &&
			Time(otherCommands-t.otherCommands)*Time(time.Second) >= minCompetingRate*elapsed
		t.sampledAt, t.otherCommands = now, otherCommands
	}
}
