package core

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// acquireMany starts acquires of different locks whose names have a prefix.
func (w *world) acquireMany(prefix string, n int, wait bool) (locks []*lock) {
	for i := range n {
		locks = append(locks, w.acquire(Request{Name: fmt.Sprint(prefix, i), Wait: wait}))
	}
	return locks
}

func allHeld(locks []*lock) bool {
	return !slices.ContainsFunc(locks, func(l *lock) bool { return !l.held })
}

// K7.
func TestPendingCallsDoNotDelayRenewals(t *testing.T) {
	for name, inject := range map[string]func(*world){
		"no replies": func(w *world) { w.intercept = isAcquire },
		"overload":   func(w *world) { w.reject(isAcquire, overloaded) },
	} {
		t.Run(name, func(t *testing.T) {
			w := openWorld(t, 3)
			l := w.hold(Request{Name: "a"})
			inject(w)
			w.acquireMany("wait", 60_000, true)
			w.acquireMany("try", 5_000, false)
			if sent := len(w.sent(isAcquire)) - 1; sent != 2*maxInFlight {
				t.Errorf("%d acquires are in flight", sent)
			}
			extend, _ := w.fast(lockv1.FastVerb_FAST_VERB_EXTEND)
			w.awaitResult(extend, ResultFast, tickInterval)
			for range 4 {
				w.runToRound()
				w.run(tickInterval)
				if left := w.deadline(l) - w.now; left < ttl-margin-tickInterval {
					t.Fatalf("%v of the lease is left after a round", left)
				}
			}
		})
	}
}

func TestCallsToADeadShardDoNotBlockOthers(t *testing.T) {
	w := openWorld(t, 3)
	w.intercept = func(r *request) bool { return strings.HasPrefix(r.GetAcquire().GetName(), "dead") }
	w.acquireMany("dead", 3*maxInFlight, true)
	w.run(4 * hedgeDelay)
	sent := len(w.requests)
	for range 10 {
		l := w.acquire(Request{Name: "a", Wait: true})
		w.awaitResult(l, ResultGranted, tickInterval)
		w.release(l)
		w.awaitResult(l, ResultReleased, tickInterval)
		w.run(hedgeDelay)
	}
	if repeats := len(w.requests) - sent; repeats > 11*maxInFlight {
		t.Errorf("sent %d repeats in 10 s", repeats)
	}
}

// Waits give up their slots once they are queued.
func TestQueuedWaitsDoNotBlockOthers(t *testing.T) {
	w := openWorld(t, 1)
	w.s.calls.blocking, w.s.calls.prompt = newWindow(2), newWindow(2)
	w.occupy("busy")
	for range 10 {
		w.acquire(Request{Name: "busy", Wait: true})
	}
	for i := range 20 {
		w.awaitResult(w.acquire(Request{Name: fmt.Sprint(i), Wait: i%2 == 0}), ResultGranted, 2*tickInterval)
		w.run(time.Second)
	}
}

// The rate of rejected acquires does not grow with the number of callers, and all proceed after the overload.
func TestWindowUnderOverload(t *testing.T) {
	w := openWorld(t, 3)
	w.reject(isAcquire, overloaded)
	locks := w.acquireMany("", 2*maxInFlight, true)
	w.run(2 * ttl)
	sent := len(w.sent(isAcquire))
	w.run(ttl)
	if rejected := len(w.sent(isAcquire)) - sent; rejected == 0 || rejected > 10 || len(w.streams) != 1 {
		t.Errorf("sent %d acquires in a TTL, on %d streams", rejected, len(w.streams))
	}
	newcomer := w.acquire(Request{Name: "newcomer", Wait: true})
	if got := w.awaitResult(newcomer, ResultRetrying, 0).Failure; got != overloaded {
		t.Errorf("a queued caller got %v", got)
	}
	w.awaitResult(w.acquire(Request{Name: "try"}), ResultFailed, tickInterval)
	w.intercept = nil
	w.await("all grants", ttl, func() bool { return allHeld(locks) })
}

// Callers that give up while their acquires are in flight neither free the window nor hide the rejections from it.
func TestWindowLimitsCallersThatGiveUp(t *testing.T) {
	w := openWorld(t, 3)
	w.s.calls.blocking = newWindow(4)
	w.reject(isAcquire, overloaded)
	for _, l := range w.acquireMany("", 100, true) {
		w.cancel(l)
	}
	if sent := len(w.sent(isAcquire)); sent != 4 {
		t.Errorf("sent %d acquires, want the window's 4", sent)
	}
	w.run(tickInterval)
	if limit := w.s.calls.blocking.limit; limit != 2 {
		t.Errorf("the window's limit is %d after the rejections, want 2", limit)
	}
	w.intercept = nil
	w.run(ttl)
	if inUse := w.s.calls.blocking.inUse; inUse != 0 {
		t.Errorf("%d slots are still in use", inUse)
	}
	w.requireIdle()
}

// loseMany acquires n locks, and then pauses the session until they are lost.
func (w *world) loseMany(n int) []*lock {
	locks := w.acquireMany("", n, false)
	w.await("all grants", time.Second, func() bool { return allHeld(locks) })
	w.pausedUntil = w.now + ttl
	w.awaitResult(locks[n-1], ResultLost, 2*ttl)
	return locks
}

// K3.
func TestReleasesAfterAMassLossAreBounded(t *testing.T) {
	w := openWorld(t, 3)
	locks := w.loseMany(500)
	if sent := len(w.sent(isRelease)); sent != maxCleanups {
		t.Errorf("%d releases are in flight, want %d", sent, maxCleanups)
	}
	w.run(time.Second)
	if sent := len(w.sent(isRelease)); sent != len(locks) {
		t.Errorf("sent %d releases for %d holds", sent, len(locks))
	}
	w.requireIdle()
}

// K4: every cancel is sent at once and repeated until it succeeds, but the rate of repeats is bounded.
func TestRepeatsOfCancelsAreBounded(t *testing.T) {
	w := openWorld(t, 3)
	w.intercept = func(r *request) bool { return isAcquire(r) || isCancel(r) }
	locks := w.acquireMany("", 500, true)
	for _, l := range locks {
		w.cancel(l)
	}
	w.run(10 * hedgeDelay)
	if repeats := len(w.sent(isCancel)) - len(locks); repeats <= 0 || repeats > 10*maxCleanups {
		t.Errorf("sent %d repeats", repeats)
	}
	w.intercept = nil
	w.run(ttl)
	w.requireIdle()
}

// H9: the renewals of other holds would keep the locks of abandoned releases.
func TestReleasesOfLostHoldsOutlastAnOutage(t *testing.T) {
	w := openWorld(t, 3)
	w.reject(isRelease, noLeader)
	locks := w.loseMany(100)
	w.run(4 * ttl)
	w.intercept, w.requests = nil, nil
	w.run(ttl)
	if sent := len(w.sent(isRelease)); sent != len(locks) {
		t.Errorf("sent %d releases for %d holds after the outage", sent, len(locks))
	}
	w.requireIdle()
}

// H9.
func TestCancelsAreBounded(t *testing.T) {
	w := openWorld(t, 3)
	w.intercept = func(r *request) bool { return isAcquire(r) || isCancel(r) }
	for batch := range 4 {
		for _, l := range w.acquireMany(fmt.Sprint(batch, "/"), maxCancels/2, false) {
			w.cancel(l)
		}
		w.run(2 * hedgeDelay)
	}
	if sent := len(w.sent(isCancel)); w.s.Len() != maxCancels || sent < 2*maxCancels {
		t.Errorf("sent %d cancels, and still repeats %d", sent, w.s.Len())
	}
}

func TestNewAcquireFollowsTheReleaseOfItsLostHold(t *testing.T) {
	w := openWorld(t, 1)
	w.intercept = isRelease
	locks := w.loseMany(100)
	queued := locks[slices.IndexFunc(locks, func(l *lock) bool { return l.call.state == callQueued })]
	sent := len(w.requests)
	w.acquire(Request{Name: queued.name})
	if got := w.requests[sent:]; len(got) != 2 || got[0].GetRelease().GetToken() != queued.token {
		t.Errorf("sent %v, want the release and the acquire", got)
	}
}

// The cancels for an unavailable shard delay the cleanup in other shards for a bounded time, whatever their number.
func TestCancelsDoNotStarveCleanup(t *testing.T) {
	w := openWorld(t, 3)
	kept := w.hold(Request{Name: "1a"})
	unavailable := func(r *request) bool {
		return strings.HasPrefix(r.GetAcquire().GetName(), "dead") || strings.HasPrefix(r.GetCancel().GetName(), "dead")
	}
	w.intercept = unavailable
	for _, l := range w.acquireMany("dead", 1000, true) {
		w.cancel(l)
	}
	w.run(5 * time.Second)
	l := w.hold(Request{Name: "2a", MaxHold: time.Second})
	w.intercept = func(r *request) bool {
		if !isRelease(r) {
			return unavailable(r)
		}
		w.intercept = unavailable
		w.fail(r, noLeader)
		return true
	}
	w.awaitResult(l, ResultLost, ttl)
	w.await("the release", 2*ttl, func() bool {
		_, held := w.model.Lease("2a", l.token)
		return !held
	})
	w.requireHeld(kept)
}
