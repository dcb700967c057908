package core

import (
	"testing"
	"time"

	"github.com/mortise-lock/mortise/proto/fast"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
)

func TestIdleSessionSendsNothing(t *testing.T) {
	w := openWorld(t, 3)
	w.run(maxIdle + tickInterval)
	if renewed, _ := w.s.Renewed(); w.now-renewed > ttl/2 || len(w.requests) != 1 || len(w.openStreams()) != 0 {
		t.Errorf("renewed %v ago; %d requests, %d streams", w.now-renewed, len(w.requests), len(w.openStreams()))
	}
	w.hold(Request{Name: "a"})
	if w.s.Gateway() != 0 || w.silent != 0 {
		t.Errorf("prefers gateway %d, after %d silent streams", w.s.Gateway(), w.silent)
	}
}

func TestFirstLockAfterAPauseTakesOneRoundTrip(t *testing.T) {
	const roundTrip = 200 * time.Millisecond
	w := openWorld(t, 3)
	w.endpoints[0].delay, w.endpoints[0].handshake, w.window = roundTrip/2, 3*roundTrip, 100
	for _, pause := range []time.Duration{2 * ttl, maxIdle - time.Second} {
		w.release(w.hold(Request{Name: "a"}))
		w.run(pause)
		if slots := w.s.calls.slots(&w.s.calls.window); slots != defaultWindow {
			t.Errorf("has %d slots after %v", slots, pause)
		}
		start := w.now
		l := w.hold(Request{Name: "b"})
		if l.grantedAt-start != roundTrip || len(w.streams) != 1 {
			t.Errorf("after %v: took %v and %d streams", pause, l.grantedAt-start, len(w.streams))
		}
		w.release(l)
	}
}

func TestDeadIdleStreamIsLeftSoon(t *testing.T) {
	w := openWorld(t, 3)
	w.run(time.Minute)
	w.streams[0].dead = true
	w.awaitResult(w.acquire(Request{Name: "a"}), ResultGranted, probeTime+50*time.Millisecond)
	if !w.streams[0].ended || w.silent != 1 {
		t.Errorf("%d streams were found silent", w.silent)
	}
}

func TestEndOfUnusedStreamBreaksNoGateway(t *testing.T) {
	w := openWorld(t, 3)
	w.breakStream(w.streams[0], expired)
	w.run(tickInterval)
	if w.s.Gateway() != 0 || w.s.Denial() != nil || len(w.openStreams()) != 0 {
		t.Errorf("prefers gateway %d, with the denial %v", w.s.Gateway(), w.s.Denial())
	}
}

// H11.
func TestStoppingGatewayIsLeft(t *testing.T) {
	w := openWorld(t, 3)
	w.rejectAt(rejection(codes.Unavailable, reason.ShuttingDown, 0), w.endpoints[0])
	w.hold(Request{Name: "a"})
	if !w.streams[0].ended || w.s.Gateway() != 1 {
		t.Errorf("prefers gateway %d", w.s.Gateway())
	}
}

// H8: the session does not wait for the verdict of a gateway that is down, and keeps its fast locks.
func TestIdleSessionReplacesARejectedToken(t *testing.T) {
	w := openWorld(t, 12)
	w.refuse(refused, w.endpoints[1])
	fastLock, _ := w.fast(fast.Acquire)
	w.awaitResult(fastLock, ResultFast, time.Second)
	w.model.InvalidateTokens()
	l := w.hold(Request{Name: "a"})
	extend, _ := w.fast(fast.Extend)
	if r := w.awaitResult(extend, ResultFast, time.Second); !r.Fast.OK {
		t.Errorf("the extend got %+v", r)
	}
	w.run(2 * ttl)
	w.requireHeld(l)
}

// A release that is in flight at a silent gateway must not be repeated under the token of a new session.
func TestUnfinishedReleaseKeepsTheToken(t *testing.T) {
	w := openWorld(t, 3)
	l, token := w.hold(Request{Name: "a"}), w.s.token
	for _, st := range w.openStreams() {
		st.dead = true
	}
	w.model.InvalidateTokens()
	w.step(func(out *Output) { w.s.Release(w.now, l.Acquire, out) })
	w.run(3 * ttl)
	if w.s.token != token {
		t.Error("the session has replaced its token")
	}
}

func TestIdleSessionWithARejectedTokenCloses(t *testing.T) {
	w := openWorld(t, 3)
	w.release(w.hold(Request{Name: "a"}))
	w.run(ttl)
	w.model.InvalidateTokens()
	w.close()
	w.await("the close", tickInterval, func() bool { return w.closed && w.failure == nil })
}

func withoutSession(c *Config) { c.NoSession = true }

// watch starts a Describe that blocks on a free lock.
func (w *world) watch(wait time.Duration) (l *lock, c *PlainCall) {
	l, waitMS := &lock{name: "a"}, toMillis(wait)
	r := &lockv1.DescribeRequest{Name: l.name, Version: w.model.Describe(l.name).Version, WaitMs: &waitMS}
	w.step(func(out *Output) { c = w.s.Call(w.now, l, r, out) })
	return l, c
}

func TestBlockingCallsTakeNoSlotAndAreNotLate(t *testing.T) {
	const wait, calls = 25 * time.Second, 2 * defaultWindow
	w := newWorld(t, 3, withoutSession)
	var last *lock
	for range calls {
		last, _ = w.watch(wait)
	}
	w.run(wait)
	if len(last.results) > 0 || w.model.Watches() != calls {
		t.Errorf("%d calls block, and the last has got %+v", w.model.Watches(), last.results)
	}
	w.awaitResult(last, ResultReply, time.Second)
	if len(w.requests) != calls || len(w.streams) != 1 {
		t.Errorf("sent %d requests on %d streams", len(w.requests), len(w.streams))
	}
	w.requireIdle()
}

// H12.
func TestLateBlockingCallIsHedgedAndAborted(t *testing.T) {
	const wait = 5 * time.Second
	w := newWorld(t, 3, withoutSession)
	w.intercept = func(r *request) bool { return r.stream.Gateway == 0 }
	l, _ := w.watch(wait)
	w.run(wait + hedgeDelay - tickInterval)
	if len(w.requests) != 1 {
		t.Fatalf("sent %d requests before the call was late", len(w.requests))
	}
	w.awaitResult(l, ResultReply, 2*tickInterval)
	first, hedge, abort := w.requests[0], w.requests[1], w.requests[2]
	if hedge.GetDescribe().WaitMs != nil || !abort.Abort || abort.Id != first.Id || abort.stream != first.stream {
		t.Errorf("sent %v and %v", hedge, abort)
	}
}

func TestBlockingCallDoesNotHideASilentStream(t *testing.T) {
	w := newWorld(t, 3, withoutSession)
	w.watch(lockv1.MaxDescribeWait)
	w.run(ttl + time.Second)
	w.silence(w.endpoints[0])
	w.watch(0)
	w.run(ttl + tickInterval)
	if w.silent != 1 {
		t.Errorf("%d streams were found silent", w.silent)
	}
}
