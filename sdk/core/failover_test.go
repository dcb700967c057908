package core

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/proto/fast"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
)

// faults make endpoints useless for renewals.
var faults = map[string]func(*world, ...*endpoint){
	"dead":   func(w *world, endpoints ...*endpoint) { w.refuse(refused, endpoints...) },
	"silent": (*world).silence,
	"cut off": func(_ *world, endpoints ...*endpoint) {
		for _, e := range endpoints {
			e.reaches = func(uint32) bool { return false }
		}
	},
}

// H5: the hedges of one lease reach five further gateways.
func TestLateRenewalFindsTheWorkingGateway(t *testing.T) {
	for name, inject := range faults {
		for _, ttl := range []time.Duration{time.Second, ttl, time.Minute} {
			for _, n := range []int{2, 3, 12, 40} {
				for _, working := range slices.Compact([]int{1, min(n/2, 3), min(n-1, budget)}) {
					t.Run(fmt.Sprintf("%s/%v/%d of %d", name, ttl, working, n), func(t *testing.T) {
						w := openWorld(t, n, withTTL(ttl))
						l := w.hold(Request{Name: "a"})
						w.runToRound()
						inject(w, slices.Delete(slices.Clone(w.endpoints), working, working+1)...)
						w.run(min(5*ttl, 90*time.Second))
						w.requireHeld(l)
						if got := w.s.Gateway(); got%n != working {
							t.Errorf("the session prefers gateway %d", got)
						}
					})
				}
			}
		}
	}
}

// The connections of an endpoint die, as after a NAT has lost its state, but new ones work.
func TestDeadConnectionIsReplaced(t *testing.T) {
	for _, n := range []int{1, 2, 3, 12} {
		t.Run(fmt.Sprint(n, " endpoints"), func(t *testing.T) {
			w := openWorld(t, n)
			l := w.hold(Request{Name: "a"})
			for range 5 {
				w.runToRound()
				for _, st := range w.openStreams() {
					st.dead = true
				}
				w.run(3 * ttl)
				w.requireHeld(l)
			}
		})
	}
}

// H5: no gateway reaches all shards.
func TestTagsAreRenewedThroughDifferentGateways(t *testing.T) {
	for _, n := range []int{2, 4, 12} {
		t.Run(fmt.Sprint(n, " endpoints"), func(t *testing.T) {
			w := openWorld(t, n)
			var locks []*lock
			for _, name := range []string{"a", "b", "c", "d"} {
				locks = append(locks, w.hold(Request{Name: name}))
			}
			for i, e := range w.endpoints {
				e.reaches = func(shard uint32) bool { return int(shard)%2 == i%2 }
			}
			w.run(10 * ttl)
			w.requireHeld(locks...)
		})
	}
}

func TestHealthySessionUsesOneStream(t *testing.T) {
	for _, ttl := range []time.Duration{time.Second, ttl, 10 * time.Minute} {
		w := openWorld(t, 3, withTTL(ttl))
		w.occupy("b")
		l := w.hold(Request{Name: "a"})
		w.acquire(Request{Name: "b", Wait: true})
		w.run(2 * time.Minute)
		w.requireHeld(l)
		if len(w.streams) != 1 {
			t.Errorf("TTL %v: dialed %d streams", ttl, len(w.streams))
		}
	}
}

// H11, H12.
func TestCallMovesToTheGatewayThatResponds(t *testing.T) {
	w := openWorld(t, 3)
	w.intercept = func(r *request) bool { return isAcquire(r) && r.stream.Gateway == 0 }
	l := w.acquire(Request{Name: "a"})
	w.awaitResult(l, ResultGranted, hedgeDelay+tickInterval)
	sent := w.sent(isAcquire)
	first, repeat := sent[0].GetAcquire(), sent[1].GetAcquire()
	if repeat.Seq != first.Seq || !first.FirstAttempt || repeat.FirstAttempt || w.s.Gateway() != 1 {
		t.Errorf("sent %v and %v, and prefers gateway %d", first, repeat, w.s.Gateway())
	}
	if w.deadline(l) != sent[1].sentAt+ttl-margin {
		t.Error("the lease does not count from the attempt that succeeded")
	}
}

// H12, K1.
func TestLateAttemptCanGiveTheResult(t *testing.T) {
	w := openWorld(t, 3)
	w.silence(w.endpoints[1:]...)
	w.endpoints[0].delay = 1600 * time.Millisecond
	sentAt, l := w.now, w.acquire(Request{Name: "a"})
	w.awaitResult(l, ResultGranted, 4*time.Second)
	if w.deadline(l) != sentAt+ttl-margin || w.s.Gateway() != 0 {
		t.Errorf("the lease lasts for %v, and gateway %d is preferred", w.deadline(l)-sentAt, w.s.Gateway())
	}
}

// H12.
func TestSlowLinkCausesFewRepeats(t *testing.T) {
	w := newWorld(t, 3)
	for _, e := range w.endpoints {
		e.delay, e.handshake = 750*time.Millisecond, 3*time.Second
	}
	held := w.acquire(Request{Name: "held"})
	w.awaitResult(held, ResultGranted, ttl)
	const calls = 100
	for i := range calls {
		w.awaitResult(w.acquire(Request{Name: fmt.Sprint(i)}), ResultGranted, ttl)
	}
	w.requireHeld(held)
	if sent := len(w.sent(isAcquire)); sent > calls+5 || len(w.streams) > 10 {
		t.Errorf("sent %d acquires for %d locks, and dialed %d streams", sent, calls, len(w.streams))
	}
}

// H12: each attempt times out at its gateway, after the call has been repeated. Neither those timeouts nor a short TTL
// raise the rate of repeats.
func TestRepeatsDoNotMultiplyDuringAnOutage(t *testing.T) {
	w := openWorld(t, 3, withTTL(2*time.Second))
	timeout := rejection(codes.Unavailable, reason.NoLeader, 250*time.Millisecond)
	w.intercept = func(r *request) bool {
		if isAcquire(r) {
			w.at(w.now+5*time.Second, func() { w.fail(r, timeout) })
		}
		return isAcquire(r)
	}
	l := w.acquire(Request{Name: "a", Wait: true})
	w.run(time.Minute)
	const periods = 10
	before := len(w.sent(isAcquire))
	w.run(periods * hedgeDelay)
	if sent := len(w.sent(isAcquire)) - before; sent != periods {
		t.Errorf("sent %d attempts, want %d", sent, periods)
	}
	if got := w.awaitResult(l, ResultRetrying, 0).Failure; got != timeout {
		t.Errorf("the caller was told %v", got)
	}
}

// H12: clients with short TTLs must not multiply the load of a slow cluster (seed 71000961).
func TestShortTTLDoesNotHastenRepeats(t *testing.T) {
	w := openWorld(t, 8, withTTL(time.Second))
	w.intercept = isAcquire
	w.acquire(Request{Name: "a"})
	w.run(3*hedgeDelay + hedgeDelay/2)
	if sent := len(w.sent(isAcquire)); sent != 4 {
		t.Errorf("sent %d attempts, want 4", sent)
	}
}

func TestSlowHandshakeCompletes(t *testing.T) {
	for _, n := range []int{1, 3, 12} {
		w := newWorld(t, n)
		for _, e := range w.endpoints {
			e.handshake = 15 * time.Second
		}
		l := w.acquire(Request{Name: "a"})
		w.awaitResult(l, ResultGranted, 16*time.Second)
		w.run(time.Minute)
		w.requireHeld(l)
		if len(w.streams) > 16 || len(w.openStreams()) != 1 {
			t.Errorf("%d endpoints: dialed %d streams, of which %d are open", n, len(w.streams), len(w.openStreams()))
		}
	}
}

// During an outage the dials and requests of a session stay bounded, and it continues soon afterwards.
func TestOutage(t *testing.T) {
	for name, inject := range faults {
		for _, n := range []int{1, 3, 40} {
			t.Run(fmt.Sprintf("%s/%d endpoints", name, n), func(t *testing.T) {
				w := openWorld(t, n)
				w.occupy("a")
				l := w.acquire(Request{Name: "a", Wait: true})
				w.awaitResult(l, ResultQueued, time.Second)
				inject(w, w.endpoints...)
				w.run(time.Minute)
				dials, requests := len(w.streams), len(w.requests)
				w.run(time.Minute)
				dials, requests = len(w.streams)-dials, len(w.requests)-requests
				limit := 6 * budget
				if name == "dead" { // the renewal, its two hedges and the call each dial about once per second
					limit = 4 * 60
				}
				if dials > limit || requests > 4*60 {
					t.Errorf("%d dials and %d requests in a minute", dials, requests)
				}
				if open := len(w.openStreams()); open > 1+budget {
					t.Errorf("%d streams are open", open)
				}
				w.heal()
				w.model.Force("a", w.now)
				w.awaitResult(l, ResultGranted, ttl+hedgeDelay)
			})
		}
	}
}

// H14.
func TestDenial(t *testing.T) {
	w := openWorld(t, 3)
	l := w.hold(Request{Name: "a"})
	w.refuse(expired, w.endpoints...)
	denied := w.acquire(Request{Name: "b", Wait: true})
	if got := w.awaitResult(denied, ResultFailed, time.Second); got.Failure != expired {
		t.Errorf("a new acquire failed with %v", got.Failure)
	}
	w.run(ttl / 2)
	if w.s.Denial() != expired {
		t.Fatalf("the denial is %v", w.s.Denial())
	}
	w.heal()
	w.run(2 * ttl)
	w.requireHeld(l)
	if w.s.Denial() != nil {
		t.Fatal("the denial outlasted a renewal")
	}

	w.refuse(expired, w.endpoints...)
	w.awaitResult(l, ResultLost, ttl)
	if w.s.Denial() != expired {
		t.Errorf("the denial at the loss is %v", w.s.Denial())
	}
	w.await("the end of the session", ttl, func() bool { return w.failure == expired })
}

// H13.
func TestSessionEndsOnlyIfAllGatewaysRejectIt(t *testing.T) {
	w := openWorld(t, 3)
	l := w.hold(Request{Name: "a"})
	w.rejectAt(invalid, w.endpoints[:2]...)
	w.run(2 * ttl)
	w.requireHeld(l)
	w.rejectAt(invalid, w.endpoints...)
	if loss := w.awaitResult(l, ResultLost, ttl).Loss; loss.Reason != LostSession || w.failure != invalid {
		t.Errorf("lost with %v and %v", loss, w.failure)
	}
}

// H13: the gateways are misconfigured one after the other, so that one always serves the session.
func TestEarlierRejectionsDoNotEndTheSession(t *testing.T) {
	w := openWorld(t, 3)
	l := w.hold(Request{Name: "a"})
	for _, e := range w.endpoints {
		w.rejectAt(invalid, e)
		w.run(ttl)
		w.requireHeld(l)
	}
}

func TestOpenIsRejectedPermanently(t *testing.T) {
	for _, f := range []*lockv1.Failure{
		expired, rejection(codes.InvalidArgument, reason.InvalidField, 0),
		rejection(codes.ResourceExhausted, reason.QuotaExceeded, 0),
	} {
		for _, fail := range []func(*world, *lockv1.Failure, ...*endpoint){(*world).refuse, (*world).rejectAt} {
			w := newWorld(t, 3)
			fail(w, f, w.endpoints...)
			if got := w.awaitResult(w.acquire(Request{Name: "a"}), ResultFailed, time.Second).Failure; got != f {
				t.Errorf("got %v, want %v", got, f)
			}
		}
	}
}

// H11.
func TestOpenAwaitsTheRetryDelay(t *testing.T) {
	w, busy := newWorld(t, 3), rejection(codes.ResourceExhausted, reason.Overloaded, 30*time.Second)
	w.model.Reject = func(*lockv1.Call) *lockv1.Failure { return busy }
	l := w.acquire(Request{Name: "a", Wait: true})
	w.run(30 * time.Second)
	if len(w.streams) != 1 || w.s.Rejection() != busy {
		t.Errorf("dialed %d streams, and reports %v", len(w.streams), w.s.Rejection())
	}
	w.model.Reject = nil
	w.awaitResult(l, ResultGranted, 30*time.Second)
	if w.s.Rejection() != nil {
		t.Error("the rejection outlasted the opening")
	}
}

// A late open is repeated, and each gateway opens a session of its own. All later calls must belong to one of them.
func TestRepeatedOpenUsesOneSession(t *testing.T) {
	w := newWorld(t, 2)
	w.endpoints[0].delay = 1200 * time.Millisecond
	l := w.acquire(Request{Name: "a"})
	w.awaitResult(l, ResultGranted, ttl)
	if opens := w.sent(isOpen); len(opens) != 2 {
		t.Fatalf("sent %d opens", len(opens))
	}
	w.refuse(refused, w.endpoints[w.s.Gateway()])
	w.run(2 * ttl)
	w.requireHeld(l)
}

// However many calls are late, and for however long, no TTL has more dials than the budget.
func TestDialsStayWithinTheBudget(t *testing.T) {
	for _, fault := range []string{"silent", "cut off"} {
		for _, n := range []int{1, 3, 30} {
			t.Run(fmt.Sprintf("%s/%d endpoints", fault, n), func(t *testing.T) {
				w := openWorld(t, n)
				w.hold(Request{Name: "held", MaxSuspend: 10 * time.Minute})
				faults[fault](w, w.endpoints...)
				w.reject(isAcquire, noLeader)
				for i := range 200 {
					w.acquire(Request{Name: fmt.Sprint(i), Wait: true})
					w.run(300 * time.Millisecond)
				}
				dials := w.streams[1:]
				if len(dials) < 2 {
					t.Fatalf("the fault caused only %d dials", len(dials))
				}
				for i := budget; i < len(dials); i++ {
					if d := dials[i].dialedAt - dials[i-budget].dialedAt; d < ttl {
						t.Fatalf("%d dials within %v", budget+1, d)
					}
				}
			})
		}
	}
}

// A dial that starts late is skipped if the preferred gateway has replied meanwhile.
func TestDialIsSkippedAfterReply(t *testing.T) {
	for _, late := range []string{"renewal", "call"} {
		t.Run(late, func(t *testing.T) {
			w := openWorld(t, 2)
			l := w.hold(Request{Name: "a"})
			w.endpoints[1].handshake = time.Hour
			w.runToRound()
			if late == "call" {
				w.run(10 * time.Millisecond) // the round ends first
				w.endpoints[0].delay = 1700 * time.Millisecond
				w.acquire(Request{Name: "b"})
			} else {
				w.endpoints[0].delay = 1700 * time.Millisecond
			}
			w.await("the second dial", 4*time.Second, func() bool { return len(w.streams) == 2 })
			skipped := func() bool {
				w.step(func(out *Output) { w.s.Dialing(w.now, w.streams[1].Stream, out) })
				return w.streams[1].ended
			}
			if skipped() {
				t.Fatal("the dial was skipped while the reply was missing")
			}
			w.run(500 * time.Millisecond)
			if !skipped() {
				t.Error("the dial was not skipped after the reply")
			}
			w.requireHeld(l)
		})
	}
}

// After a rejection, a slow handshake causes no further ones.
func TestRejectedOpenIsNotLate(t *testing.T) {
	w := newWorld(t, 3)
	w.refuse(rejection(codes.ResourceExhausted, reason.Overloaded, time.Second), w.endpoints...)
	w.await("the rejection", time.Second, func() bool { return w.s.Rejection() != nil })
	w.heal()
	for _, e := range w.endpoints {
		e.handshake = 10 * time.Second
	}
	w.await("the session to open", 15*time.Second, w.s.Live)
	if len(w.streams) != 2 {
		t.Errorf("got %d dials, want 2", len(w.streams))
	}
}

// The Extend of a fast lock is hedged within its lease, whether the gateways are silent or fail it.
func TestExtendIsHedgedLikeARenewal(t *testing.T) {
	for _, lockTTL := range []time.Duration{3 * time.Second, 8 * time.Second} {
		for _, silent := range []bool{true, false} {
			w, l := openWorld(t, 3), &lock{name: "a"}
			w.intercept = func(r *request) bool {
				useless := isFast(r) && r.stream.Gateway < 2
				if useless && !silent {
					w.at(w.now+2*time.Second, func() { w.fail(r, noLeader) })
				}
				return useless
			}
			op := fast.Op{Verb: fast.Extend, Name: "a", Token: 1, TTL: lockTTL}
			w.step(func(out *Output) { w.s.Fast(w.now, l, op, out) })
			if r := w.awaitResult(l, ResultFast, lockTTL/2); r.Failure != nil || w.s.Gateway() != 2 {
				t.Errorf("TTL %v, silent %t: got %v at gateway %d", lockTTL, silent, r.Failure, w.s.Gateway())
			}
		}
	}
}

// Calls that have no gateway stay in the queues of their windows, where they need no timer.
func TestCallsWithoutAGatewayStayQueued(t *testing.T) {
	w := openWorld(t, 3)
	for i := range 200 {
		w.hold(Request{Name: fmt.Sprint(i)})
	}
	w.silence(w.endpoints...)
	w.run(3 * ttl)
	if timers := len(w.s.timers.heap); timers > 3*defaultWindow+budget {
		t.Errorf("%d timers are running", timers)
	}
}
