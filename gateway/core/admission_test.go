package core

import (
	"fmt"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/gateway/core/internal/route"
	"github.com/mortise-lock/mortise/placement/tenancy/share"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
)

// arrivals opens sessions at a gateway that has enough of them to limit new ones.
type arrivals struct {
	t       *testing.T
	w       *sim
	holders []*client
	last    uint64 // of the stream and call IDs
}

func newArrivals(t *testing.T) *arrivals {
	a := &arrivals{t: t, w: newSim(1, 1, 1), last: route.MinInFlight}
	a.w.boot()
	for id := range StreamID(a.last) {
		if a.holders = append(a.holders, a.w.tryOpen(id+1)); a.holders[id].sessionToken == "" {
			t.Fatalf("session %d was rejected", id+1)
		}
	}
	return a
}

// open returns 0 if a stream session is admitted, and otherwise its retry delay.
func (a *arrivals) open() time.Duration {
	a.last++
	if c := a.w.tryOpen(StreamID(a.last)); c.sessionToken != "" {
		return 0
	}
	return a.delay(a.w.events[StreamID(a.last)][0].GetFailed().GetFailure())
}

func (a *arrivals) openUnary(client string) time.Duration {
	a.last++
	a.w.step(Input{Kind: CallStarted, Call: CallID(a.last), Request: &lockv1.OpenSessionRequest{Client: client}})
	if a.w.results[CallID(a.last)][0].Failure == nil {
		return 0
	}
	return a.delay(a.w.results[CallID(a.last)][0].Failure)
}

func (a *arrivals) delay(f *lockv1.Failure) time.Duration {
	d := fromMillis(f.GetDetail().GetRetryAfterMs())
	if reason.Of(f) != reason.Overloaded || d == 0 || d > maxRetrySpread+2*admissionRound {
		a.t.Fatalf("got %v, want an overload with a retry delay", f)
	}
	return d
}

// congest makes the commands of the only node slow for the next second.
func (a *arrivals) congest() {
	w, n := a.w, a.w.nodes[0]
	a.holders[0].hold(a.t, "first")
	for i := range 2 * route.MinInFlight {
		a.holders[0].acquire(fmt.Sprint("queued/", i), 0)
	}
	w.now += time.Second
	for _, request := range n.in[:2] {
		w.now += route.TargetLatency
		w.serve(n, request)
		w.step(Input{Kind: NodeFrame, Node: n.id, Response: n.out[len(n.out)-1]})
	}
	n.in, n.out = nil, nil
}

// Without congestion, only the growth of the stream sessions is limited.
func TestAdmissionWithoutCongestion(t *testing.T) {
	a := newArrivals(t)
	for i := range 1000 {
		if a.openUnary("job") != 0 || a.open() != 0 {
			t.Fatalf("short-lived session %d was rejected", i)
		}
		a.w.step(Input{Kind: StreamClosed, Stream: StreamID(a.last)})
	}
	for range 1000 {
		a.open()
	}
	if n := a.w.core.Stats().Streams; n != route.MinInFlight*9/8 {
		t.Errorf("the streams grew from %d to %d in one round", route.MinInFlight, n)
	}
}

// Clients that start during congestion are admitted within a few retries after it.
func TestAdmissionConverges(t *testing.T) {
	const clients, step = 3000, 100 * time.Millisecond
	a := newArrivals(t)
	a.congest()
	retries, waiting, attempts := map[int]int{0: clients}, clients, 0
	for i := 0; waiting > 0; i++ {
		if time.Duration(i)*step > 45*time.Second {
			t.Fatalf("%d clients are still waiting", waiting)
		}
		for range retries[i] {
			if attempts++; attempts > 6*clients {
				t.Fatalf("%d clients are waiting after %d attempts", waiting, attempts)
			} else if d := a.open(); d == 0 {
				waiting--
			} else {
				retries[i+1+int(d/step)]++
			}
		}
		if i == 0 && clients-waiting != minAdmissions {
			t.Errorf("%d sessions were admitted during the congestion", clients-waiting)
		}
		a.w.now += step
	}
}

// Slow renewals stop new sessions of both kinds and the first acquires of idle ones, but not resumed sessions or
// further acquires.
func TestNoAdmissionWhileRenewalsAreSlow(t *testing.T) {
	a := newArrivals(t)
	w := a.w
	a.last++
	idle := w.tryOpen(StreamID(a.last))
	a.last++
	late := w.tryOpen(StreamID(a.last))
	for _, c := range a.holders {
		c.acquire(fmt.Sprint("lock/", c.id), 0)
	}
	w.settleFor(time.Millisecond)
	for _, c := range a.holders {
		c.poll()
		c.send(c.renewOp())
	}
	w.now += renewBatchInterval
	w.step(Input{Kind: Tick})
	w.now += time.Second
	w.settleFor(time.Millisecond)
	if a.open() == 0 || a.openUnary("new") == 0 {
		t.Error("a session was admitted while renewals were slow")
	}
	idle.poll()
	idle.acquire("early", 0)
	if events := idle.poll(); len(events) != 1 {
		t.Errorf("the first acquire of an idle session got %v, want a rejection", events)
	} else {
		a.delay(events[0].GetEnded().GetFailure())
	}
	a.holders[1].hold(t, "further")
	a.last++
	if w.resume(StreamID(a.last), a.holders[0]); w.events[StreamID(a.last)][0].GetResumed() == nil {
		t.Errorf("the resume got %v", w.events[StreamID(a.last)][0])
	}
	a.last++
	w.resume(StreamID(a.last), idle).hold(t, "resumed")
	w.now += 10 * time.Second
	if a.open() != 0 || a.openUnary("new") != 0 {
		t.Error("a session was rejected after the renewals had recovered")
	}
	late.hold(t, "late")
	if !w.core.Backlogged() {
		t.Error("the gateway reports no backlog")
	}
	w.now += 2 * maxRetrySpread
	if w.step(Input{Kind: Tick}); w.core.Backlogged() {
		t.Error("the gateway still reports a backlog")
	}
}

// A CPU quota limits the sessions however fast renewals are. It is divided among accounts, and spares resumed sessions.
func TestCPUQuotaLimitsSessions(t *testing.T) {
	const limit = 500
	a := newArrivals(t)
	w := a.w
	w.core.cfg.Cores = func() float64 { return float64(limit) / sessionsPerCore }
	fill := func(client func() string) int {
		for range limit {
			w.now += 20 * time.Millisecond
			a.last++
			w.step(Input{Kind: StreamOpened, Stream: StreamID(a.last)})
			open := &lockv1.SessionOp{Op: &lockv1.SessionOp_Open{Open: &lockv1.OpenOp{Client: client()}}}
			frame := &lockv1.SessionRequest{Ops: []*lockv1.SessionOp{open}}
			w.step(Input{Kind: StreamFrame, Stream: StreamID(a.last), Frame: frame})
		}
		return len(w.core.streams.bySession)
	}
	want := route.MinInFlight + (limit-route.MinInFlight)*share.Ratio/(share.Ratio+1)
	if n := fill(func() string { return "greedy" }); n != want {
		t.Errorf("got %d sessions after those of one account, want %d", n, want)
	}
	if w.core.admission.congested || w.core.admission.backlogEnd > w.now {
		t.Error("the rejections of one account delay the others")
	}
	for range limit { // streams without a session take no room
		a.last++
		w.step(Input{Kind: StreamOpened, Stream: StreamID(a.last), Caller: "silent"})
	}
	if n := fill(func() string { return fmt.Sprint("modest-", a.last) }); n != limit {
		t.Errorf("got %d sessions after those of many accounts, want %d", n, limit)
	}
	if !w.core.Backlogged() {
		t.Error("the gateway reports no backlog")
	}
	a.holders[1].hold(t, "first")
	a.last++
	if w.resume(StreamID(a.last), a.holders[0]); w.events[StreamID(a.last)][0].GetResumed() == nil {
		t.Errorf("the resume got %v", w.events[StreamID(a.last)][0])
	}
}

func TestPauseGrowsWithBacklog(t *testing.T) {
	var a admission
	for age := Time(0); age <= 2*time.Minute; age += 100 * time.Millisecond {
		now := time.Hour + age
		a.advance(now, 1000, true)
		a.pause(now)
		a.retryDelay(now, 0)
		if want := min(max(age/3, admissionRound), maxRetrySpread); a.pausedUntil-now != want {
			t.Fatalf("after %v: got a pause of %v, want %v", age, a.pausedUntil-now, want)
		}
	}
}

func TestAdmissionLeavesRoomForOtherAccounts(t *testing.T) {
	a := newArrivals(t)
	a.congest()
	for range 1000 {
		a.openUnary("greedy")
	}
	if a.openUnary("greedy") == 0 || a.openUnary("modest") != 0 {
		t.Error("want only the greedy account's session to be rejected")
	}
}

// Under congestion the window stays small, and the retries of a backlog cost far less than its renewals would.
func TestAdmissionUnderCongestion(t *testing.T) {
	const backlog, rounds = 3000, 120
	var a admission
	retries, admitted, late := map[Time]int{0: backlog}, 0, 0
	for now := Time(0); now < rounds*admissionRound; now += time.Millisecond {
		for i := range retries[now] {
			if a.advance(now, 1000, true); a.window.Take(fmt.Sprint(now, i), 1) {
				admitted++
				continue
			}
			retries[now+a.retryDelay(now, uint64(now+Time(i))*0x9e3779b97f4a7c15>>8).Truncate(time.Millisecond)]++
			if now >= rounds/2*admissionRound {
				late++
			}
		}
	}
	if admitted > rounds*minAdmissions || admitted < rounds*minAdmissions*9/10 {
		t.Errorf("admitted %d sessions in %d rounds, want about %d per round", admitted, rounds, minAdmissions)
	}
	if perRound := late / (rounds / 2); perRound > backlog/25 {
		t.Errorf("%d rejections per round", perRound)
	}
}
