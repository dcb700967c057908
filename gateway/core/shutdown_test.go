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
	w.step(Input{
		Kind: CallStarted, Call: 4, GeneratedID: true,
		Request: &lockv1.AcquireRequest{SessionId: s2, Name: "x", RequestId: hexID(4), WaitMs: &wait},
	})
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
	w.checkEmpty(t)
}

func TestShutdownEndsStreams(t *testing.T) {
	w, _ := newCluster(1)
	opened, silent := w.open(1), w.connect(Input{Stream: 2})
	attached := w.attach(3, opened)
	w.step(Input{Kind: Shutdown})
	for _, c := range []*streamClient{opened, silent, attached, w.open(4), w.attach(5, opened)} {
		if reason.Of(c.status) != reason.ShuttingDown {
			t.Errorf("stream %d: got %v, want SHUTTING_DOWN", c.id, c.status)
		}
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
