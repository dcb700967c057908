package core

import (
	"fmt"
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
	c.acquire("x", 0)
	w.settle()
	known := &nodev1.ListedTag{Shard: 1, Registration: 101}
	tag := protowire.AppendTag(nil, 99, protowire.BytesType)
	known.ProtoReflect().SetUnknown(protowire.AppendBytes(tag, make([]byte, 1<<19)))
	op := c.renewOp()
	op.GetRenew().Known = []*nodev1.ListedTag{known}
	c.send(op)
	w.now += 100 * time.Millisecond
	w.step(Input{Kind: Tick})
	if len(w.nodes[0].renew) != 1 {
		t.Fatalf("%d renewals forwarded, want 1", len(w.nodes[0].renew))
	}
	if size := proto.Size(w.nodes[0].renew[0]); size > 100 {
		t.Errorf("forwarded renewal has %d bytes", size)
	}
}

func TestOneRepeatInFlightPerAcquire(t *testing.T) {
	w := newSim(1, 1, 1)
	w.boot()
	w.open(1).acquire("x", 0)
	w.settle()
	c := w.open(2)
	seq := c.acquire("x", 60_000)
	w.settle()
	c.poll()
	c.send(slices.Repeat([]*lockv1.SessionOp{c.acquireOp(seq, 60_000)}, MaxFrameOps)...)
	if n := len(w.nodes[0].in); n != 1 {
		t.Errorf("%d repeats forwarded, want 1", n)
	}
	w.settle()
	if events := c.poll(); len(events) != 1 || events[0].GetWaiting() == nil {
		t.Errorf("response to the repeats: %v", events)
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

// TestInventoryRequestsCoalesce checks that any number of resync requests causes one inventory in flight per
// shard and one follow-up. An inventory is much more expensive than the request for it.
func TestInventoryRequestsCoalesce(t *testing.T) {
	w := newSim(3, 2, 3)
	w.boot()
	a := w.open(1)
	for i := range 20 {
		a.acquire(fmt.Sprint("n", i), 0)
	}
	w.settle()
	a.poll()
	attempts := 0
	resync := &lockv1.SessionOp{Op: &lockv1.SessionOp_Inventory{Inventory: &lockv1.InventoryOp{}}}
	for range 1000 {
		a.send(resync, resync, resync)
	}
	for _, n := range w.nodes {
		for _, q := range n.in {
			if q.GetInventory() != nil {
				attempts++
			}
		}
	}
	if attempts != 2 {
		t.Errorf("got %d inventory requests in flight, want 2 (one per shard)", attempts)
	}
	w.settle()
	lists, holds := 0, map[uint64]int{}
	for _, e := range a.poll() {
		inv := e.GetInventory()
		if inv == nil {
			continue
		}
		if !inv.More {
			lists++
		}
		for _, h := range inv.Holds {
			holds[h.Seq]++
		}
	}
	if lists != 4 {
		t.Errorf("got %d inventories, want 4 (one in flight and one follow-up per shard)", lists)
	}
	for seq := uint64(1); seq <= 20; seq++ {
		if holds[seq] != 2 {
			t.Errorf("hold %d was listed %d times, want twice", seq, holds[seq])
		}
	}
	a.send(resync)
	w.settle()
	if len(a.poll()) == 0 {
		t.Error("a later resync got no response")
	}
	a.send(&lockv1.SessionOp{Op: &lockv1.SessionOp_Inventory{Inventory: &lockv1.InventoryOp{Shards: []uint32{2, 77}}}})
	w.settle()
	for _, e := range a.poll() {
		if inv := e.GetInventory(); inv != nil && inv.Shard != 2 {
			t.Errorf("got an inventory of shard %d, want only shard 2", inv.Shard)
		}
	}
}

// TestOpsLimit checks that Limits.Ops rejects acquires, but not releases or cancels.
func TestOpsLimit(t *testing.T) {
	w := newSim(3, 1, 1)
	w.core.pools.ops.Capacity = 10
	w.boot()
	a, b := w.open(1), w.open(2)
	held := a.acquire("x", 0)
	w.settle()
	a.poll()
	for range 12 {
		b.acquire("x", 60_000)
	}
	w.settle()
	rejected := 0
	for _, e := range b.poll() {
		if f := e.GetEnded().GetFailure(); f != nil {
			rejected++
			if d := f.Detail; d.LimitName != "ops" || d.LimitValue != 10 || d.RetryAfterMs == 0 {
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
	if got := w.core.pools.ops.Used(); got != 6 {
		t.Errorf("%d operations are counted, want the 6 that wait", got)
	}
	w.step(Input{Kind: StreamClosed, Stream: 2})
	if got := w.core.pools.ops.Used(); got != 0 {
		t.Errorf("%d operations are counted after the stream's end", got)
	}
}

// TestBackgroundCancelsAreBounded checks that background cancels count against the call limit, so that callers
// that keep disconnecting during an outage cannot exhaust memory.
func TestBackgroundCancelsAreBounded(t *testing.T) {
	w := newSim(3, 1, 3)
	w.core.pools.calls.Capacity = 20
	w.boot()
	s := w.call(t, 1, &lockv1.OpenSessionRequest{Client: "c"}).Response.(*lockv1.OpenSessionResponse).SessionId
	w.call(t, 2, &lockv1.AcquireRequest{SessionId: s, Name: "x", RequestId: hexID(2)})
	rejected := 0
	for id := CallID(3); id < 103; id++ { // no request is delivered meanwhile
		w.step(Input{
			Kind: CallStarted, Call: id, GeneratedID: true,
			Request: &lockv1.AcquireRequest{SessionId: s, Name: "y", RequestId: hexID(uint64(id))},
		})
		for _, a := range w.results[id] {
			if d := a.Failure.GetDetail(); d.GetLimitName() != "calls" {
				t.Fatalf("rejected with %v", a.Failure)
			}
			rejected++
		}
		w.step(Input{Kind: CallDisconnected, Call: id})
	}
	if w.core.pools.calls.Used() > 20 || rejected < 80 {
		t.Errorf("%d cancels in the background, %d calls rejected; the limit is 20",
			w.core.pools.calls.Used(), rejected)
	}
	for _, n := range w.nodes {
		w.up(n)
	}
	w.settleFor(3 * time.Minute)
	if w.core.pools.calls.Used() != 0 {
		t.Errorf("got %d background cancels, want 0", w.core.pools.calls.Used())
	}
	if a := w.call(t, 200, &lockv1.AcquireRequest{SessionId: s, Name: "z",
		RequestId: hexID(200)}); a.Failure.GetDetail().GetLimitName() != "" {
		t.Errorf("still rejected: %v", a.Failure)
	}
}
