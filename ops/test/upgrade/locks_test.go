//go:build system

package upgrade

import (
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/placement"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// The locks of an era.
const (
	queuedLock   = "queued"    // held with heldOptions; the waiters are queued
	sharedLock   = "shared"    // held twice
	countedLock  = "counted"   // two permits are held, and an admin has raised the limit from 3 to 4
	delayedLock  = "delayed"   // released during its minimum hold, which was lengthened
	reservedLock = "reserved"  // reserved, and not claimed
	claimedLock  = "claimed"   // reserved and claimed
	pinnedLock   = "us/pinned" // held while its pin moved it to the region us
	forcedLock   = "forced"    // free after a forced release, despite its minimum hold
	closedLock   = "closed"    // free after its session was closed
	revokedLock  = "revoked"   // free after an admin revoked its session
)

const (
	holder         = "holder"
	day            = 86_400_000 // in milliseconds
	reservationKey = 7
)

var (
	waiters     = []string{"first-waiter", "second-waiter"}
	heldOptions = &lockv1.HoldOptions{LockDelayMs: 5000, Value: "value"}
	reserving   = &lockv1.HoldOptions{MinHoldMs: day, ReservationKey: reservationKey, Value: "release 4.2"}
)

func (c *testCluster) describe(e *era, lock string) *lockv1.DescribeResponse {
	c.T.Helper()
	return mustCall(c, c.locksAt(c.GRPC).Describe, e, &lockv1.DescribeRequest{Name: e.lock(lock)})
}

// acquire takes one of the era's locks for the holder. Its fencing token must exceed the last token of the lock.
func (c *testCluster) acquire(e *era, seq uint64, lock string, q *lockv1.AcquireRequest) {
	c.T.Helper()
	q.SessionId, q.Seq, q.Name = e.Sessions[holder], seq, e.lock(lock)
	r := mustCall(c, c.locksAt(c.GRPC).Acquire, e, q)
	if !r.Granted || r.Token <= e.Tokens[lock] {
		c.T.Fatalf("%s: got %v, want a grant with a token above %d", q.Name, r, e.Tokens[lock])
	}
	e.Tokens[lock] = r.Token
}

func (c *testCluster) release(e *era, client, lock string) {
	c.T.Helper()
	mustCall(c, c.locksAt(c.GRPC).Release, e,
		&lockv1.ReleaseRequest{SessionId: e.Sessions[client], Name: e.lock(lock), Token: e.Tokens[lock]})
}

// poll queues a waiter for queuedLock. A repeated poll renews the wait, or collects its grant.
func (c *testCluster) poll(e *era, waiter string) *lockv1.AcquireResponse {
	c.T.Helper()
	return mustCall(c, c.locksAt(c.GRPC).Acquire, e, &lockv1.AcquireRequest{
		SessionId: e.Sessions[waiter], Seq: 1, Name: e.lock(queuedLock), Poll: true, WaitMs: new(uint64(1)),
	})
}

func (e *era) claim(lock string) *lockv1.AcquireRequest {
	return &lockv1.AcquireRequest{Options: &lockv1.HoldOptions{ReservationKey: reservationKey, Claim: e.Tokens[lock]}}
}

func (c *testCluster) takeLocks(e *era) {
	c.T.Helper()
	for _, client := range append([]string{holder, closedLock, revokedLock}, waiters...) {
		q := &lockv1.OpenSessionRequest{Client: client, TtlMs: new(uint64(600_000))}
		e.Sessions[client] = mustCall(c, c.locksAt(c.GRPC).OpenSession, e, q).SessionId
	}
	c.acquire(e, 1, queuedLock, &lockv1.AcquireRequest{Options: heldOptions})
	for _, waiter := range waiters {
		c.poll(e, waiter)
	}
	c.acquire(e, 2, sharedLock, &lockv1.AcquireRequest{Mode: lockv1.Mode_MODE_SHARED})
	c.acquire(e, 3, sharedLock, &lockv1.AcquireRequest{Mode: lockv1.Mode_MODE_SHARED})
	c.acquire(e, 4, countedLock,
		&lockv1.AcquireRequest{Mode: lockv1.Mode_MODE_COUNTED, Permits: new(uint32(2)), Limit: new(uint32(3))})
	c.acquire(e, 5, delayedLock, &lockv1.AcquireRequest{Options: &lockv1.HoldOptions{MinHoldMs: day / 2}})
	c.acquire(e, 6, reservedLock, &lockv1.AcquireRequest{Options: reserving})
	c.acquire(e, 7, claimedLock, &lockv1.AcquireRequest{Options: reserving})
	for _, lock := range []string{delayedLock, reservedLock, claimedLock} {
		c.release(e, holder, lock)
	}
	c.acquire(e, 8, claimedLock, e.claim(claimedLock))
	c.acquire(e, 9, pinnedLock, &lockv1.AcquireRequest{})
	c.acquire(e, 10, forcedLock, &lockv1.AcquireRequest{Options: &lockv1.HoldOptions{MinHoldMs: day}})

	locks, admin := c.locksAt(c.GRPC), lockv1.NewLockServiceClient(c.Dial(c.GRPC))
	mustCall(c, locks.SetMinHold, e,
		&lockv1.SetMinHoldRequest{Name: e.lock(delayedLock), Token: e.Tokens[delayedLock], MinHoldMs: day, Seq: 1})
	for _, lock := range []string{closedLock, revokedLock} {
		q := &lockv1.AcquireRequest{SessionId: e.Sessions[lock], Seq: 1, Name: e.lock(lock)}
		e.Tokens[lock] = mustCall(c, locks.Acquire, e, q).Token
	}
	mustCall(c, locks.CloseSession, e, &lockv1.CloseSessionRequest{SessionId: e.Sessions[closedLock]})
	c.admin("session revoke %s --reason test --yes", c.describe(e, revokedLock).Holders[0].Session)
	ctx := e2e.Within(c.T, patience)
	raise := &lockv1.SetLimitRequest{Name: e.lock(countedLock), Limit: new(uint32(4)), Reason: "test"}
	e2e.Must(admin.SetLimit(ctx, raise))(c.T)
	e2e.Must(admin.ForceRelease(ctx,
		&lockv1.ForceReleaseRequest{Name: e.lock(forcedLock), Token: new(e.Tokens[forcedLock]), Reason: "test"}))(c.T)
}

// checkLocks checks the state of the era's locks, and renews its sessions.
func (c *testCluster) checkLocks(e *era) {
	c.T.Helper()
	const hour = day / 24
	for _, lock := range slices.Sorted(maps.Keys(e.Tokens)) {
		l, token := c.describe(e, lock), e.Tokens[lock]
		held := func(holds int) bool {
			return len(l.Holders) == holds && slices.ContainsFunc(l.Holders, func(h *lockv1.Holder) bool {
				return h.Token == token && h.Client == holder
			})
		}
		reserved := l.Reservation.GetRemainingMs() > day-hour && l.Reservation.GetRemainingMs() <= day
		var ok bool
		switch lock {
		case queuedLock:
			ok = held(1) && proto.Equal(l.Holders[0].Options, heldOptions) &&
				slices.EqualFunc(l.Queue, waiters, func(w *lockv1.Waiter, name string) bool { return w.Client == name })
		case sharedLock:
			ok = held(2) && l.Mode == lockv1.Mode_MODE_SHARED
		case countedLock:
			ok = held(1) && l.Holders[0].Permits == 2 && l.Limit == 4
		case delayedLock:
			ok = len(l.Holders) == 0 && l.MinHoldToken == token && l.DelayedMs > day-hour && l.DelayedMs <= day
		case reservedLock:
			ok = len(l.Holders) == 0 && reserved &&
				l.Reservation.Handle == lockv1.FormatHandle(l.Name, token, reservationKey)
		case takenLock:
			ok = len(l.Holders) == 0 && reserved &&
				l.Reservation.Handle == lockv1.FormatHandle(l.Name, token, reservationKey+1)
		case claimedLock:
			ok = held(1) && reserved
		case pinnedLock:
			ok = held(1) && placement.ShardByID(c.past.Map, l.Shard).GetRegion() == "us"
		case forcedLock, closedLock, revokedLock:
			ok = len(l.Holders) == 0 && l.DelayedMs == 0
		}
		if !ok {
			c.T.Fatalf("%s had the token %d, and is now: %v", e.lock(lock), token, l)
		}
	}
	mustCall(c, c.locksAt(c.GRPC).KeepAlive, e, &lockv1.KeepAliveRequest{SessionId: e.Sessions[holder]})
	for _, waiter := range waiters {
		if r := c.poll(e, waiter); !r.Queued {
			c.T.Fatalf("%s is not queued for %s: %v", waiter, e.lock(queuedLock), r)
		}
	}
}

// finishPast lets the clients of every era continue: the waiters get the lock in their order, and the reservation is
// claimed. checkPast fails afterwards.
func (c *testCluster) finishPast() {
	c.T.Helper()
	for _, e := range c.past.Eras {
		previous := holder
		for _, waiter := range waiters {
			c.release(e, previous, queuedLock)
			r := c.poll(e, waiter)
			if !r.Granted || r.Token <= e.Tokens[queuedLock] {
				c.T.Fatalf("%s of %s: got %v, want a token above %d", waiter, e.Name, r, e.Tokens[queuedLock])
			}
			previous, e.Tokens[queuedLock] = waiter, r.Token
		}
		c.acquire(e, 11, reservedLock, e.claim(reservedLock))
		c.release(e, holder, pinnedLock)
		c.acquire(e, 12, pinnedLock, &lockv1.AcquireRequest{})
		c.acquire(e, 13, forcedLock, &lockv1.AcquireRequest{})
	}
}
