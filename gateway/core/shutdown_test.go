package core

import (
	"testing"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
)

// On shutdown, a gateway cancels the acquires whose request IDs it generated, so that no orphaned wait
// remains.
func TestShutdownCancelsGeneratedIDs(t *testing.T) {
	w := newSim(5, 2, 3)
	w.boot()
	s1, s2 := w.openSession(t, 1), w.openSession(t, 2)
	g := w.call(t, 3,
		&lockv1.AcquireRequest{SessionId: s1, Name: "x", RequestId: hexID(3)}).Response.(*lockv1.AcquireResponse)
	if !g.Granted {
		t.Fatal("a free lock was not granted")
	}
	wait := uint64(20_000)
	w.begin(4, Call{Request: &lockv1.AcquireRequest{SessionId: s2, Name: "x", WaitMs: &wait}})
	w.settleFor(300 * time.Millisecond)
	if len(w.results[4]) > 0 {
		t.Fatalf("got %v, want the acquire to wait", w.results[4])
	}
	w.step(Input{Kind: Shutdown})
	if len(w.results[4]) != 1 || reason.Of(w.results[4][0].Failure) != reason.ShuttingDown {
		t.Errorf("waiting acquire: got %v, want SHUTTING_DOWN", w.results[4])
	}
	if a := w.call(t, 5, &lockv1.AcquireRequest{SessionId: s2, Name: "y", RequestId: hexID(5)}); reason.Of(a.Failure) !=
		reason.ShuttingDown {
		t.Errorf("new acquire: got %v, want SHUTTING_DOWN", a)
	}
	w.settleFor(300 * time.Millisecond)
	if a := w.call(t, 6, &lockv1.ReleaseRequest{Name: "x", Token: g.Token, SessionId: s1}); a.Failure != nil {
		t.Errorf("a release while stopping: %v", a.Failure)
	}
	w.settleFor(300 * time.Millisecond)
	w.checkNoLeaks(t)
	w.checkEmpty(t)
}

func TestShutdownEndsStreams(t *testing.T) {
	w, _ := newCluster(1)
	opened, silent := w.open(1), w.connect(2)
	attached := w.attach(3, opened)
	w.step(Input{Kind: Shutdown})
	for _, c := range []*streamClient{opened, silent, attached, w.open(4), w.attach(5, opened)} {
		if reason.Of(c.status) != reason.ShuttingDown {
			t.Errorf("stream %d: got %v, want SHUTTING_DOWN", c.id, c.status)
		}
	}
	w.checkNoLeaks(t)
}

// A stopping gateway fails the calls that wait and the new ones, finishes the others, and then ends the stream.
func TestShutdownDrains(t *testing.T) {
	w, _ := newCluster(1)
	c := w.open(1)
	c.hold(t, "x")
	fastWait := fastAcquire("x", 1)
	fastWait.WaitMs = new(uint64(60_000))
	waits := []uint64{c.start(c.nextAcquire("x", 60_000)), c.start(fastWait)}
	w.run(transit)
	waits = append(waits, c.start(&lockv1.DescribeRequest{Name: "x", Version: "v", WaitMs: new(uint64(10_000))}))
	aboutToWait := c.start(c.nextAcquire("x", 60_000))
	others := []uint64{c.start(c.nextAcquire("free", 60_000)), c.start(c.byTag()), c.start(fastDescribe("x"))}
	unary := w.start(&lockv1.DescribeRequest{Name: "x"})
	blocking := c.startWith(&lockv1.ListRequest{}, setBlocking)

	w.step(Input{Kind: Shutdown})
	for _, id := range append(waits, c.start(c.byTag())) {
		if reason.Of(c.finals[id].GetFailure()) != reason.ShuttingDown {
			t.Errorf("%v: got %v, want SHUTTING_DOWN at once", c.requests[id-1], c.finals[id])
		}
	}
	if r := c.await(t, aboutToWait); reason.Of(r.GetFailure()) != reason.ShuttingDown {
		t.Errorf("an acquire that was queued later: got %v, want SHUTTING_DOWN", r)
	}
	for _, id := range others {
		if f := c.await(t, id).GetFailure(); f != nil {
			t.Errorf("%v failed with %v", c.requests[id-1], f)
		}
	}
	success[lockv1.DescribeResponse](t, w.await(t, unary))
	if c.ended {
		t.Fatal("the stream ended before its blocking call")
	}
	w.serveBlocking()
	if c.finals[blocking].GetList() == nil || reason.Of(c.status) != reason.ShuttingDown {
		t.Errorf("got %v and the status %v, want a result and SHUTTING_DOWN", c.finals[blocking], c.status)
	}
	w.settle()
	if n := len(w.shards[0].lock("x").queue); n != 2 {
		t.Errorf("%d waits remain, want both (G7)", n)
	}
	w.checkNoLeaks(t)
}

func TestStoppingGatewayIsNotReady(t *testing.T) {
	w := newSim(6, 2, 3)
	w.boot()
	before, _, _ := w.core.Ready()
	w.step(Input{Kind: Shutdown})
	if after, _, _ := w.core.Ready(); !before || after {
		t.Fatalf("ready before shutdown: %v, after: %v", before, after)
	}
}
