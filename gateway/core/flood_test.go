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
	c.acquire("x", 0)
	w.settle()
	known := &lockv1.KnownEpoch{Shard: 1, Registration: 101}
	tag := protowire.AppendTag(nil, 99, protowire.BytesType)
	known.ProtoReflect().SetUnknown(protowire.AppendBytes(tag, make([]byte, 1<<19)))
	op := c.renewOp()
	op.GetRenew().Known = []*lockv1.KnownEpoch{known}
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
