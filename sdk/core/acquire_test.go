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

// H8.
func TestWatermarkPassesAnsweredAndAbandonedAcquires(t *testing.T) {
	w := openWorld(t, 1)
	w.occupy("busy")
	w.intercept = func(r *request) bool { return r.GetAcquire().GetName() == "slow" }
	w.hold(Request{Name: "a"})
	w.awaitResult(w.acquire(Request{Name: "busy", Wait: true}), ResultQueued, time.Second)
	slow := w.acquire(Request{Name: "slow"})
	w.hold(Request{Name: "b"})
	w.cancel(slow)
	w.hold(Request{Name: "c"})
	for i, want := range []uint64{1, 2, 3, 3, 5} {
		if got := w.sent(isAcquire)[i].GetAcquire(); got.Seq != uint64(i+1) || got.FirstIncompleteSeq != want {
			t.Errorf("sent %v, want the watermark %d", got, want)
		}
	}
}

// H8.
func TestWaitPolls(t *testing.T) {
	w := openWorld(t, 3)
	w.occupy("a")
	l := w.acquire(Request{Name: "a", Wait: true})
	if r := w.awaitResult(l, ResultQueued, tickInterval); r.Holders[0].Client != "other" {
		t.Errorf("got %+v", r)
	}
	w.run(3*ttl - time.Second)
	w.model.Force("a", w.now)
	if r := w.awaitResult(l, ResultGranted, tickInterval); r.Seq != 1 || len(l.results) != 2 {
		t.Errorf("got %+v", l.results)
	}
	if polls := len(w.sent(isAcquire)); polls != 9 {
		t.Errorf("sent %d polls in three TTLs, want 9", polls)
	}
}

// H8, K5.
func TestEndedAcquireTakesANewSeq(t *testing.T) {
	for _, f := range []*lockv1.Failure{
		rejection(codes.FailedPrecondition, reason.HoldEnded, 0),
		rejection(codes.FailedPrecondition, reason.StaleRequest, 0),
		rejection(codes.Aborted, reason.Cancelled, 0),
	} {
		w := openWorld(t, 1)
		w.reject(func(r *request) bool { return isAcquire(r) && r.GetAcquire().Seq < 3 }, f)
		l := w.hold(Request{Name: "a"})
		if cancels := w.sent(isCancel); l.results[0].Seq != 3 || len(cancels) != 2 {
			t.Errorf("%v: got %+v after %d cancels", f, l.results, len(cancels))
		}
	}
}

func isConfirmation(r *request) bool { return r.GetAcquire().GetToken() != 0 }

// H7: the repeat of a late attempt is granted too, and must not be taken for the confirmation.
func TestGrantIsDeliveredAfterItsConfirmation(t *testing.T) {
	for _, req := range []Request{
		{Name: "a", Options: delays(0, time.Hour)}, {Name: "a", Options: delays(time.Minute, 0), Wait: true},
	} {
		w := openWorld(t, 3)
		w.intercept = isAcquire
		l := w.acquire(req)
		w.await("a repeat", ttl, func() bool { return len(w.sent(isAcquire)) == 2 })
		w.intercept = isConfirmation
		for _, r := range w.sent(isAcquire) {
			w.serve(r)
		}
		w.run(2 * ttl)
		if len(l.results) != 0 {
			t.Fatalf("before the confirmation: got %+v", l.results)
		}
		w.intercept = nil
		if r := w.awaitResult(l, ResultGranted, ttl); r.Seq != 1 {
			t.Errorf("got %+v, want the first grant, renewed meanwhile", r)
		}
		w.model.Expire(w.s.cfg.Client, w.now)
		if d := w.model.Describe("a"); d.DelayedMs == 0 {
			t.Errorf("%+v left no delay", req)
		}
	}
}

// H7, H8.
func TestFailedConfirmationTakesANewSeq(t *testing.T) {
	w := openWorld(t, 1)
	w.intercept = isConfirmation
	l := w.acquire(Request{Name: "a", Options: delays(0, time.Hour)})
	w.await("the confirmation", ttl, func() bool { return len(w.sent(isConfirmation)) > 0 })
	w.model.Expire(w.s.cfg.Client, w.now)
	w.intercept = nil
	if r := w.awaitResult(l, ResultGranted, ttl); r.Seq != 2 {
		t.Errorf("got %+v", l.results)
	}
}

func TestWaitOutlastsItsLease(t *testing.T) {
	w := openWorld(t, 1)
	w.occupy("a")
	l := w.acquire(Request{Name: "a", Wait: true})
	w.awaitResult(l, ResultQueued, time.Second)
	w.pausedUntil = w.now + 2*ttl
	w.run(3 * ttl)
	w.model.Force("a", w.now)
	if r := w.awaitResult(l, ResultGranted, tickInterval); r.Seq != 2 {
		t.Errorf("got %+v", l.results)
	}
}

func TestRevocationFailsAllAcquires(t *testing.T) {
	w := openWorld(t, 1)
	held, ended := w.hold(Request{Name: "a"}), rejection(codes.FailedPrecondition, reason.SessionEnded, 0)
	ended.Detail.Actor = "admin"
	w.reject(isAcquire, ended)
	w.awaitResult(w.acquire(Request{Name: "b"}), ResultFailed, time.Second)
	if loss := w.awaitResult(held, ResultLost, 0).Loss; loss.Reason != LostRevoked || loss.Actor != "admin" {
		t.Errorf("got %v, want a revocation by admin", loss)
	}
	w.awaitResult(w.acquire(Request{Name: "c"}), ResultFailed, 0)
	w.requireIdle()
}

// H8: a copy of the process has used or closed the session in one shard.
func TestCopyCostsNoHold(t *testing.T) {
	for _, cause := range []string{reason.SessionEnded, reason.SessionCopied} {
		w := openWorld(t, 1)
		held := w.hold(Request{Name: "a"})
		w.reject(isAcquire, rejection(codes.FailedPrecondition, cause, 0))
		w.awaitResult(w.acquire(Request{Name: "b"}), ResultFailed, time.Second)
		w.run(3 * ttl)
		w.requireHeld(held)
	}
}

// H8: the nonce changes only while the session has no acquire.
func TestNonce(t *testing.T) {
	w := openWorld(t, 1)
	a, b := w.hold(Request{Name: "a"}), w.hold(Request{Name: "b"})
	w.release(a)
	w.release(b)
	c := w.hold(Request{Name: "c"}) // before the releases are acknowledged
	w.release(c)
	w.awaitResult(c, ResultReleased, time.Second)
	w.hold(Request{Name: "d"})
	w.close()
	w.run(time.Second)
	var nonces []uint64
	for _, r := range w.sent(isAcquire) {
		nonces = append(nonces, r.GetAcquire().Nonce)
	}
	first, last := nonces[0], w.sent(isClose)[0].GetClose().Nonce
	if first == 0 || last == first || !slices.Equal(nonces, []uint64{first, first, first, last}) {
		t.Errorf("the acquires have the nonces %v, and the close has %d", nonces, last)
	}
}

// K4: the first attempt is granted without a reply, and the repeat is rejected.
func TestAcquireWithAnUnknownOutcomeIsCancelled(t *testing.T) {
	w := openWorld(t, 3)
	w.rewrite = func(f *lockv1.StreamResponse) { f.Replies, w.rewrite = nil, nil }
	w.reject(func(r *request) bool { return isAcquire(r) && r.stream.Gateway != 0 }, overloaded)
	w.awaitResult(w.acquire(Request{Name: "a"}), ResultFailed, hedgeDelay+time.Second)
	w.run(tickInterval)
	if len(w.sent(isCancel)) != 1 || w.model.Len() != 0 {
		t.Errorf("the service has:\n%v", w.model)
	}
	w.run(time.Second) // the rejected hedge has a slot for its delay
	w.requireIdle()
}

// H9: an attempt that waits for its connection is not sent once its acquire has been abandoned.
func TestAbandonedAcquireSendsNoFurtherAttempt(t *testing.T) {
	w := openWorld(t, 3)
	w.endpoints[1].handshake = hedgeDelay + time.Second
	w.intercept = isAcquire
	w.refuse(refused, w.endpoints[0])
	w.run(tickInterval)
	w.s.failover.prefer(w.s.failover.ring[1])
	l := w.acquire(Request{Name: "a", Wait: true})
	w.await("the hedge", ttl, func() bool { return len(w.sent(isAcquire)) > 0 })
	w.cancel(l)
	w.run(2 * time.Second)
	w.fail(w.sent(isAcquire)[0], overloaded)
	w.run(ttl)
	if len(w.sent(isAcquire)) != 1 || len(w.sent(isCancel)) != 0 {
		t.Errorf("sent %v and %v", w.sent(isAcquire), w.sent(isCancel))
	}
	w.requireIdle()
}

// H9, H10: a close neither waits for the reply to an abandoned acquire nor leaves its hold behind.
func TestCloseEndsAnAbandonedAcquire(t *testing.T) {
	for name, separately := range map[string]bool{"CloseSession": false, "Cancel": true} {
		t.Run(name, func(t *testing.T) {
			w := openWorld(t, 1)
			if separately {
				lost := w.hold(Request{Name: "lost", MaxHold: time.Second, Options: delays(time.Minute, 0)})
				w.awaitResult(lost, ResultLost, ttl)
			}
			w.rewrite = func(f *lockv1.StreamResponse) { f.Replies, w.rewrite = nil, nil }
			l := w.acquire(Request{Name: "a"})
			w.run(tickInterval)
			w.cancel(l)
			w.close()
			w.await("the close", tickInterval, func() bool { return w.closed })
			if holders := w.model.Describe("a").Holders; len(holders) != 0 {
				t.Errorf("the lock has the holders %v", holders)
			}
		})
	}
}

// H8, H9: an attempt whose token is rejected has no effect, so its abandoned acquire does not need that token.
func TestAbandonedAcquireAllowsANewToken(t *testing.T) {
	w := openWorld(t, 1)
	w.reject(func(r *request) bool { return !isOpen(r) && len(w.sent(isOpen)) == 1 }, invalid)
	w.cancel(w.acquire(Request{Name: "a"}))
	w.run(time.Second)
	w.hold(Request{Name: "b"})
}

// K4: a rejection does not remove a wait that the same attempt has reported.
func TestRejectedPollKeepsItsSeq(t *testing.T) {
	w := openWorld(t, 1)
	w.occupy("a")
	l := w.acquire(Request{Name: "a", Wait: true})
	w.awaitResult(l, ResultQueued, time.Second)
	w.fail(w.sent(isAcquire)[0], overloaded)
	w.run(time.Second)
	w.model.Force("a", w.now)
	if r := w.awaitResult(l, ResultGranted, time.Second); r.Seq != 1 {
		t.Errorf("granted with seq %d", r.Seq)
	}
}

func TestAcquireWithoutEffectNeedsNoCancel(t *testing.T) {
	w := newWorld(t, 1)
	w.cancel(w.acquire(Request{Name: "unsent"}))
	w.occupy("busy")
	w.awaitResult(w.acquire(Request{Name: "busy"}), ResultBusy, time.Second)
	w.reject(isAcquire, rejection(codes.PermissionDenied, reason.AccessDenied, 0))
	w.awaitResult(w.acquire(Request{Name: "denied", Wait: true}), ResultFailed, time.Second)
	if len(w.sent(isAcquire)) != 2 || len(w.sent(isCancel)) != 0 {
		t.Errorf("sent %v and %v", w.sent(isAcquire), w.sent(isCancel))
	}
	w.requireIdle()
}

// H9, H11, K4.
func TestReleaseAndCancelAreRepeatedUntilAcknowledged(t *testing.T) {
	w := openWorld(t, 3)
	w.hold(Request{Name: "1a"}) // keeps the registration alive
	released, cancelled := w.hold(Request{Name: "2a"}), w.acquire(Request{Name: "3a", Options: delays(0, time.Hour)})
	w.reject(func(r *request) bool { return isRelease(r) || isCancel(r) }, noLeader)
	w.release(released)
	w.cancel(cancelled)
	w.run(time.Minute)
	if n := len(w.sent(isRelease)); n > 70 || len(released.results) != 1 {
		t.Errorf("sent %d releases in a minute, and got %+v", n, released.results)
	}
	w.intercept = nil
	w.run(ttl)
	if r := w.awaitResult(released, ResultReleased, 0); r.Failure != nil || len(cancelled.results) != 0 {
		t.Errorf("the release got %v, and the cancelled acquire %+v", r.Failure, cancelled.results)
	}
	if w.model.Len() != 1 || w.s.Len() != 1 || w.model.Describe("3a").DelayedMs != 0 {
		t.Errorf("the session has %d acquires, and the service:\n%v", w.s.Len(), w.model)
	}
}

// The rejection of a release is reported only if no other attempt can have caused it.
func TestRejectedRelease(t *testing.T) {
	notCurrent := rejection(codes.FailedPrecondition, reason.TokenNotCurrent, 0)
	for gateway, want := range []*lockv1.Failure{notCurrent, nil} {
		w := openWorld(t, 3)
		l := w.hold(Request{Name: "a"})
		w.intercept = func(r *request) bool {
			if isRelease(r) && r.stream.Gateway == gateway {
				w.fail(r, notCurrent)
			}
			return isRelease(r)
		}
		w.release(l)
		if got := w.awaitResult(l, ResultReleased, ttl).Failure; got != want {
			t.Errorf("rejected at gateway %d: got %v, want %v", gateway, got, want)
		}
	}
}

// H11.
func TestTryLockWaitsOutOneQuotaDelay(t *testing.T) {
	w := openWorld(t, 3)
	w.reject(isAcquire, rejection(codes.ResourceExhausted, reason.QuotaExceeded, time.Second))
	w.awaitResult(w.acquire(Request{Name: "a"}), ResultFailed, 2*time.Second)
	if sent := w.sent(isAcquire); len(sent) != 2 || sent[1].sentAt-sent[0].sentAt < time.Second || len(w.streams) != 1 {
		t.Errorf("sent %v on %d streams", sent, len(w.streams))
	}
}

// H10.
func TestClose(t *testing.T) {
	w := openWorld(t, 1)
	w.occupy("b")
	held, waiting := w.hold(Request{Name: "a"}), w.acquire(Request{Name: "b", Wait: true})
	w.awaitResult(waiting, ResultQueued, time.Second)
	unanswered := []*lock{w.acquire(Request{Name: "c"}), w.acquire(Request{Name: "d"})}
	w.close()
	if loss := w.awaitResult(held, ResultLost, 0).Loss; loss.Reason != LostClosed {
		t.Errorf("got %v", loss)
	}
	for _, l := range append(unanswered, waiting, w.acquire(Request{Name: "e"})) {
		w.awaitResult(l, ResultFailed, 0)
	}
	request := w.sent(isClose)[0].GetClose()
	if len(request.Tags) != 2 || !slices.Equal(slices.Sorted(slices.Values(request.Names)), []string{"c", "d"}) {
		t.Errorf("sent %v", request)
	}
	w.await("the close", time.Second, func() bool { return w.closed })
	if w.failure != nil || w.model.Len() != 1 || len(w.openStreams()) != 0 || w.wake != 0 {
		t.Errorf("closed with %v and %d streams; the service has:\n%v", w.failure, len(w.openStreams()), w.model)
	}
	w.requireIdle()
}

func TestCloseFindsAWorkingGateway(t *testing.T) {
	w := openWorld(t, 3)
	w.hold(Request{Name: "a"})
	w.silence(w.endpoints[:2]...)
	w.close()
	w.await("the close", 3*hedgeDelay, func() bool { return w.closed })
	if w.model.Len() != 0 {
		t.Errorf("the service has:\n%v", w.model)
	}
}

func TestCloseWithManyUnansweredAcquiresSearches(t *testing.T) {
	w := openWorld(t, 1)
	w.s.failover.preferred.stream.window = 2 * maxCloseNames
	w.intercept = isAcquire
	for i := range 2 * maxCloseNames {
		w.acquire(Request{Name: fmt.Sprint(i), Wait: i%2 == 0})
	}
	w.close()
	w.await("the close", time.Second, func() bool { return w.closed })
	if request := w.sent(isClose)[0].GetClose(); len(request.Names)+len(request.Tags) != 0 {
		t.Errorf("sent %d names and %d tags", len(request.Names), len(request.Tags))
	}
}

func TestUnusedSessionClosesAtOnce(t *testing.T) {
	w := openWorld(t, 1)
	w.close()
	if !w.closed || len(w.sent(isClose)) != 0 {
		t.Errorf("closed %v after %v", w.closed, w.sent(isClose))
	}
}

func (w *world) fast(verb fast.Verb) (*lock, *FastCall) {
	l, c := &lock{name: "fast"}, (*FastCall)(nil)
	op := fast.Op{Verb: verb, Name: l.name, Token: 1, TTL: fast.DefaultTTL}
	w.step(func(out *Output) { c = w.s.Fast(w.now, l, op, out) })
	return l, c
}
