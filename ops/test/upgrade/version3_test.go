//go:build system

package upgrade

import (
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// This file has the parts of an era that need cluster version 3.

const (
	limitedPattern = "limited/*" // has the limit 1
	limitedLock    = "limited/1" // held and awaited by limitedClient, who passes no limit
	limitedClient  = "limited"
	pausedLock     = "limited/paused" // free, with its own limit of 0
)

// addVersion3 sets limits for a pattern and for a name, and notes when the era's reservations have started.
func (c *testCluster) addVersion3(e *era) {
	c.T.Helper()
	c.admin("lock set-limit %s 1 --reason test", e.lock(limitedPattern))
	c.admin("lock set-limit %s 0 --reason test", e.lock(pausedLock))
	q := &lockv1.OpenSessionRequest{Client: limitedClient, TtlMs: new(uint64(600_000))}
	e.Sessions[limitedClient] = mustCall(c, c.locksAt(c.GRPC).OpenSession, e, q).SessionId
	c.pollWithoutLimit(e, 1)
	c.pollWithoutLimit(e, 2)
	e.ReservedUnixMs = map[string]int64{}
	for _, lock := range []string{reservedLock, takenLock} {
		e.ReservedUnixMs[lock] = c.describe(e, lock).Reservation.GetReservedUnixMs()
	}
}

// pollWithoutLimit asks for a permit of limitedLock. A repeated poll renews the wait.
func (c *testCluster) pollWithoutLimit(e *era, seq uint64) *lockv1.AcquireResponse {
	c.T.Helper()
	return mustCall(c, c.locksAt(c.GRPC).Acquire, e, &lockv1.AcquireRequest{
		SessionId: e.Sessions[limitedClient], Seq: seq, Name: e.lock(limitedLock), Mode: lockv1.Mode_MODE_COUNTED,
		Poll: true, WaitMs: new(uint64(1)),
	})
}

// checkVersion3 checks the era's limits, the queue of limitedLock, and the starts of the reservations.
func (c *testCluster) checkVersion3(e *era) {
	c.T.Helper()
	for _, want := range []struct {
		lock, pattern string
		limit         uint32
	}{{limitedLock, limitedPattern, 1}, {pausedLock, pausedLock, 0}, {countedLock, countedLock, 4}} {
		s := c.describe(e, want.lock).LimitSetting
		if s.GetPattern() != e.lock(want.pattern) || s.GetLimit() != want.limit {
			c.T.Fatalf("the setting of %s is %v, want %+v", e.lock(want.lock), s, want)
		}
	}
	if l := c.describe(e, limitedLock); l.Limit != 1 || l.PermitsHeld != 1 || l.Waiters != 1 {
		c.T.Fatalf("%s had one permit in use and one waiter, and is now: %v", l.Name, l)
	}
	mustCall(c, c.locksAt(c.GRPC).KeepAlive, e, &lockv1.KeepAliveRequest{SessionId: e.Sessions[limitedClient]})
	if r := c.pollWithoutLimit(e, 2); !r.Queued {
		c.T.Fatalf("%s is not queued for %s: %v", limitedClient, e.lock(limitedLock), r)
	}
	for lock, want := range e.ReservedUnixMs {
		if r := c.describe(e, lock).Reservation; want == 0 || r.GetReservedUnixMs() != want {
			c.T.Fatalf("the reservation of %s is %v, want the start %d", e.lock(lock), r, want)
		}
	}
}
