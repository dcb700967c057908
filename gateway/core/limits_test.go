package core

import (
	"slices"
	"testing"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
)

func TestUnknownFieldsAreNotForwarded(t *testing.T) {
	w := newSim(1, 1, 1)
	w.boot()
	c := w.open(1)
	hold := &lockv1.HoldRef{Name: "x", Token: 1}
	field := protowire.AppendTag(nil, 99, protowire.BytesType)
	hold.ProtoReflect().SetUnknown(protowire.AppendBytes(field, make([]byte, 1<<19)))
	c.start(&lockv1.KeepAliveRequest{Holds: []*lockv1.HoldRef{hold}})
	if len(w.nodes[0].in) != 1 {
		t.Fatalf("%d hold checks were forwarded, want 1", len(w.nodes[0].in))
	}
	if size := proto.Size(w.nodes[0].in[0]); size > 100 {
		t.Errorf("the forwarded hold check has %d bytes", size)
	}
}

// Repeats of an acquire replace each other, so they are charged once, and cannot exceed the account's room.
func TestRepeatsOfAcquireAreBounded(t *testing.T) {
	w, _ := newCluster(1)
	w.open(1).hold(t, "x")
	c := w.open(2)
	seq := c.acquire("x", 60_000)
	w.settle()
	for range 2 * accountRoom / MaxFrameCalls {
		c.send(slices.Repeat([]proto.Message{c.repeatOf(seq)}, MaxFrameCalls)...)
	}
	if n, charged := len(w.nodes[0].in), w.core.pools.calls.Used(); n != accountRoom || charged != 1 {
		t.Errorf("%d repeats were forwarded and %d charged, want the account's room and one", n, charged)
	}
	w.settle()
	if len(c.queued[seq]) != 2 || len(c.unanswered()) != 1 {
		t.Errorf("got %v and %d open calls, want only the last repeat queued", c.queued[seq], len(c.unanswered()))
	}
}

func TestRequeuedRequestsKeepTheirOrder(t *testing.T) {
	w := newSim(1, 1, 1)
	w.boot()
	c := w.open(1)
	c.acquire("a", 0)
	w.settle()
	c.acquire("b", 0)
	w.core.Requeue(w.nodes[0].in, w.now)
	w.nodes[0].in = nil
	c.acquire("c", 0)
	w.settle()
	if got := w.shards[0].grants; !slices.Equal(got, []string{"a 1", "b 2", "c 3"}) {
		t.Errorf("grants: %q", got)
	}
}

// TestCallsLimit checks that Limits.Calls rejects acquires, but not releases or cancels.
func TestCallsLimit(t *testing.T) {
	w := newSim(3, 1, 1)
	w.core.pools.calls.Capacity = 10
	w.boot()
	a, b := w.open(1), w.open(2)
	held := a.acquire("x", 0)
	w.settle()
	for range 12 {
		b.acquire("x", 60_000)
	}
	w.settle()
	rejected := 0
	for _, f := range b.failures {
		if f != nil {
			rejected++
			if d := f.Detail; d.LimitName != "calls" || d.LimitValue != 10 || d.RetryAfterMs == 0 {
				t.Errorf("the rejection does not name the limit: %v", f)
			}
		}
	}
	if rejected != 4 {
		t.Errorf("%d of 12 waits were rejected beyond a share of 8", rejected)
	}
	a.release(held)
	b.cancel(2)
	w.settle()
	if got := w.core.pools.calls.Used(); got != 6 {
		t.Errorf("%d operations are counted, want the 6 that wait", got)
	}
	w.step(Input{Kind: StreamClosed, Stream: 2})
	if got := w.core.pools.calls.Used(); got != 0 {
		t.Errorf("%d operations are counted after the stream's end", got)
	}
}

// TestBackgroundCancelsAreBounded checks that background cancels count against the call limit, so that callers
// that keep disconnecting during an outage cannot exhaust memory.
func TestBackgroundCancelsAreBounded(t *testing.T) {
	const limit, calls = 20 * CostlyCallUnits, 100 * CostlyCallUnits
	w := newSim(3, 1, 3)
	w.core.pools.calls.Capacity = limit
	w.boot()
	s := w.call(t, 1, &lockv1.OpenSessionRequest{Client: "c"}).Response.(*lockv1.OpenSessionResponse).SessionId
	w.call(t, 2, &lockv1.AcquireRequest{SessionId: s, Name: "x", RequestId: hexID(2)})
	rejected := 0
	for id := unaryID(3); id < 3+calls; id++ { // no request is delivered meanwhile
		w.begin(id, Call{Request: &lockv1.AcquireRequest{SessionId: s, Name: "y"}})
		for _, a := range w.results[id] {
			if d := a.Failure.GetDetail(); d.GetLimitName() != "calls" {
				t.Fatalf("rejected with %v", a.Failure)
			}
			rejected++
		}
		w.abort(id)
	}
	if w.core.pools.calls.Used() > limit || rejected < calls-limit {
		t.Errorf("%d cancels in the background, %d calls rejected; the limit is %d",
			w.core.pools.calls.Used(), rejected, limit)
	}
	for _, n := range w.nodes {
		w.up(n)
	}
	w.settleFor(3 * time.Minute)
	if w.core.pools.calls.Used() != 0 {
		t.Errorf("got %d background cancels, want 0", w.core.pools.calls.Used())
	}
	if a := w.call(t, 3+calls, &lockv1.AcquireRequest{SessionId: s, Name: "z",
		RequestId: hexID(200)}); a.Failure.GetDetail().GetLimitName() != "" {
		t.Errorf("still rejected: %v", a.Failure)
	}
}
