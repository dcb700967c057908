package core

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/proto/fast"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
)

// largeWindow is the largest window that a gateway sets.
const largeWindow = 1024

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
			if sent := len(w.sent(isAcquire)) - 1; sent != defaultWindow {
				t.Errorf("%d acquires are in flight", sent)
			}
			extend, _ := w.fast(fast.Extend)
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

// Waits give up their slots once they are queued.
func TestQueuedWaitsDoNotBlockOthers(t *testing.T) {
	w := openWorld(t, 1)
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
	overloaded := rejection(codes.ResourceExhausted, reason.Overloaded, time.Second)
	w.reject(isAcquire, overloaded)
	locks := w.acquireMany("", 2*largeWindow, true)
	w.run(2 * ttl)
	sent := len(w.sent(isAcquire))
	w.run(ttl)
	if rejected := len(w.sent(isAcquire)) - sent; rejected == 0 || rejected > 10*defaultWindow || len(w.streams) != 1 {
		t.Errorf("sent %d acquires in a TTL, on %d streams", rejected, len(w.streams))
	}
	w.window = 1
	w.run(slotTime)
	newcomer := w.acquire(Request{Name: "newcomer", Wait: true})
	if got := w.awaitResult(newcomer, ResultRetrying, 0).Failure; reason.Of(got) != reason.Overloaded {
		t.Errorf("a queued caller got %v", got)
	}
	w.awaitResult(w.acquire(Request{Name: "try"}), ResultFailed, tickInterval)
	w.intercept, w.window = nil, largeWindow
	w.await("all grants", ttl, func() bool { return allHeld(locks) })
}

// Callers that give up while their acquires are in flight neither free the window nor hide the rejections from it.
func TestWindowLimitsCallersThatGiveUp(t *testing.T) {
	w := openWorld(t, 3)
	w.reject(isAcquire, overloaded)
	for range 5 {
		for _, l := range w.acquireMany("", 100, true) {
			w.cancel(l)
		}
		w.run(tickInterval)
	}
	if sent := len(w.sent(isAcquire)); sent > 5*defaultWindow {
		t.Errorf("sent %d acquires", sent)
	}
	w.run(ttl)
	w.requireIdle()
}

// The calls to an unavailable shard do not delay the repeat of a release in another shard.
func TestCancelsDoNotStarveCleanup(t *testing.T) {
	w := openWorld(t, 3)
	w.occupy("dead")
	var waits []*lock
	for range 1000 {
		waits = append(waits, w.acquire(Request{Name: "dead", Wait: true}))
	}
	l := w.hold(Request{Name: "a", MaxHold: 5 * time.Second})
	w.stall()
	for _, wait := range waits {
		w.cancel(wait)
	}
	unavailable := w.intercept
	w.intercept = func(r *request) bool {
		if !isRelease(r) {
			return unavailable(r)
		}
		w.intercept = unavailable
		w.fail(r, noLeader)
		return true
	}
	w.awaitResult(l, ResultLost, ttl)
	w.await("the release", time.Second, func() bool {
		_, held := w.model.Lease("a", l.token)
		return !held
	})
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
	if sent := len(w.sent(isRelease)); sent != defaultWindow {
		t.Errorf("%d releases are in flight, want %d", sent, defaultWindow)
	}
	w.run(time.Second)
	if sent := len(w.sent(isRelease)); sent != len(locks) {
		t.Errorf("sent %d releases for %d holds", sent, len(locks))
	}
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

// stall makes the gateways treat the names with the prefix "dead" as those of a shard that does not respond.
func (w *world) stall() {
	stalled := rejection(codes.Unavailable, reason.ShardStalled, 0)
	timeout := rejection(codes.Unavailable, reason.NoLeader, 0)
	stalled.Detail.Shard, timeout.Detail.Shard = 9, 9
	w.intercept = func(r *request) bool {
		dead := strings.HasPrefix(r.GetAcquire().GetName()+r.GetCancel().GetName()+r.GetRelease().GetName(), "dead")
		if dead && r.FailFast {
			w.fail(r, stalled)
		} else if dead {
			w.at(w.now+5*time.Second, func() { w.fail(r, timeout) })
		}
		return dead
	}
}

func TestCallsToADeadShardDoNotBlockOthers(t *testing.T) {
	w := openWorld(t, 3)
	w.window = largeWindow
	held := w.acquireMany("dead/held", largeWindow, true)
	w.await("all grants", time.Second, func() bool { return allHeld(held) })
	w.stall()
	for _, l := range held {
		w.release(l)
	}
	waiting := w.acquireMany("dead", 3*largeWindow, true)
	w.run(time.Second)
	sent := len(w.requests)
	for range 10 {
		l := w.acquire(Request{Name: "a", Wait: true})
		w.awaitResult(l, ResultGranted, tickInterval)
		w.release(l)
		w.awaitResult(l, ResultReleased, tickInterval)
		w.run(hedgeDelay)
	}
	if sent = len(w.requests) - sent; sent > 60 {
		t.Errorf("sent %d requests in 30 s", sent)
	}
	w.intercept = nil
	w.await("all grants", hedgeDelay, func() bool { return allHeld(waiting) })
}

// K4: however many acquires are abandoned during an outage, few need a cancel, and all of those complete after it.
func TestCancelsAreBounded(t *testing.T) {
	for name, inject := range map[string]func(*world){
		"dead shard":      (*world).stall,
		"silent gateways": func(w *world) { w.silence(w.endpoints...) },
		"dead gateways":   func(w *world) { w.refuse(refused, w.endpoints...) },
		"no replies": func(w *world) {
			w.intercept = func(r *request) bool { return isAcquire(r) || isCancel(r) }
		},
	} {
		t.Run(name, func(t *testing.T) {
			w := openWorld(t, 3)
			inject(w)
			for range 300 {
				locks := w.acquireMany("dead", 10, true)
				w.run(time.Second)
				for _, l := range locks {
					w.cancel(l)
				}
			}
			if w.s.Len() > 8*defaultWindow {
				t.Errorf("%d cancels are in progress", w.s.Len())
			}
			w.intercept = nil
			w.heal()
			w.run(3 * ttl)
			w.requireIdle()
		})
	}
}

// A new acquire overtakes the queued release of its lock's lost hold, and is granted after that release.
func TestNewAcquireWaitsForTheReleaseOfItsLostHold(t *testing.T) {
	w := openWorld(t, 1)
	locks := w.loseMany(100)
	queued := locks[slices.IndexFunc(locks, func(l *lock) bool { return l.call.state == callQueued })]
	w.requireHeld(w.hold(Request{Name: queued.name, Wait: true}))
}

// A call that waits in the queue is already due, so the overload of its late attempt gives it no second slot.
func TestLateOverloadOfAQueuedCallLeaksNoSlot(t *testing.T) {
	w := openWorld(t, 3)
	w.intercept = isAcquire
	late := w.acquire(Request{Name: "late", Wait: true})
	w.run(hedgeDelay - time.Second)
	w.s.failover.prefer(w.s.failover.ring[1])
	locks := append(w.acquireMany("", defaultWindow, true), late)
	w.await("the late call to queue", ttl, func() bool { return late.call.state == callQueued })
	w.fail(w.sent(isAcquire)[0], rejection(codes.ResourceExhausted, reason.Overloaded, 8*time.Second))
	w.run(tickInterval)
	w.intercept = nil
	for _, r := range w.sent(isAcquire)[1:] {
		w.serve(r)
	}
	w.await("all grants", 2*ttl, func() bool { return allHeld(locks) })
	if n := w.s.calls.window.inUse; n != 0 {
		t.Errorf("%d slots are in use", n)
	}
}
