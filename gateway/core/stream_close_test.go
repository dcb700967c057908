package core

import (
	"testing"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"google.golang.org/protobuf/proto"
)

// A half-closed stream receives all its responses and then ends with OK.
func TestHalfClosedStreamDrains(t *testing.T) {
	w := newSim(1, 4, 3)
	w.boot()
	ended := func(id StreamID) bool { _, ok := w.streamStatus[id]; return ok }

	a := w.open(1)
	sa := a.acquire("x", 0)
	a.send(a.renewOp())
	w.step(Input{Kind: StreamHalfClosed, Stream: a.id})
	if ended(a.id) {
		t.Fatal("the stream ended before its responses arrived")
	}
	w.settle()
	a.poll()
	if a.tokens[sa] == 0 {
		t.Error("no grant received")
	}
	renewed := false
	for _, e := range w.events[a.id] {
		renewed = renewed || e.GetRenewed() != nil
	}
	if !renewed {
		t.Error("no renewal ack received")
	}
	if f, ok := w.streamStatus[a.id]; !ok || f != nil {
		t.Errorf("got ended=%v with status %v, want an end with OK", ok, f)
	}

	// A wait keeps the stream open until the grant.
	b, c := w.open(2), w.open(3)
	sb := b.acquire("y", 0)
	w.settle()
	sc := c.acquire("y", 60000)
	w.step(Input{Kind: StreamHalfClosed, Stream: c.id})
	w.settle()
	if ended(c.id) {
		t.Fatal("the stream ended while its acquire was queued")
	}
	b.poll()
	b.release(sb)
	w.settle()
	c.poll()
	if c.tokens[sc] == 0 || !ended(c.id) {
		t.Errorf("granted %v, ended %v; want both", c.tokens[sc] != 0, ended(c.id))
	}

	// A close keeps the stream open until the ClosedEvent.
	d := w.open(4)
	d.acquire("z", 0)
	d.send(&lockv1.SessionOp{Op: &lockv1.SessionOp_Close{Close: &lockv1.CloseOp{}}})
	w.step(Input{Kind: StreamHalfClosed, Stream: d.id})
	w.settle()
	closed := false
	for _, e := range w.events[d.id] {
		closed = closed || e.GetClosed() != nil
	}
	if !closed || !ended(d.id) {
		t.Errorf("closed %v, ended %v; want both", closed, ended(d.id))
	}

	// An unused stream ends immediately. A resumed stream receives its inventory first.
	w.step(Input{Kind: StreamOpened, Stream: 5})
	w.step(Input{Kind: StreamHalfClosed, Stream: 5})
	if !ended(5) {
		t.Error("an unused half-closed stream is still open")
	}
	w.step(Input{Kind: StreamOpened, Stream: 6})
	w.step(Input{Kind: StreamFrame, Stream: 6, Frame: &lockv1.SessionRequest{Ops: []*lockv1.SessionOp{
		{Op: &lockv1.SessionOp_Resume{Resume: &lockv1.ResumeOp{SessionId: a.sessionToken, StreamGen: 2}}},
		{Op: &lockv1.SessionOp_Renew{Renew: &lockv1.RenewOp{Number: 2, Known: a.known()}}},
		{Op: &lockv1.SessionOp_Inventory{Inventory: &lockv1.InventoryOp{}}}}}})
	w.step(Input{Kind: StreamHalfClosed, Stream: 6})
	w.settle()
	inventory := false
	for _, e := range w.events[6] {
		inventory = inventory || len(e.GetInventory().GetHolds()) == 1
	}
	if !inventory {
		t.Errorf("no inventory reached the resumed stream: %v", w.events[6])
	}
	if !ended(6) {
		t.Error("the resumed stream did not end")
	}
	// The idle timeout also applies to a half-closed stream with a wait.
	e := w.open(7)
	e.acquire("y", 60000)
	w.step(Input{Kind: StreamHalfClosed, Stream: 7})
	w.settleFor(40 * time.Second)
	if !ended(7) {
		t.Error("an idle stream is still open after 40 s")
	}
}

// TestCloseWithStaleMap closes a session through a gateway whose map still lists replicas on nodes that no
// longer host them. An empty Locate response from such a node must not count as "not registered".
func TestCloseWithStaleMap(t *testing.T) {
	for seed := range uint64(30) {
		w := newSim(seed, 4, 3)
		w.boot()
		a := w.open(1)
		a.acquire("held", 0)
		w.settle()
		a.poll()
		w.step(Input{Kind: StreamClosed, Stream: a.id})
		w.settle()

		s := w.shards[hashShard(w, "held")]
		w.m = proto.CloneOf(w.m)
		w.m.Generation++
		w.m.Shards[s.id].Replicas = []*placementv1.Replica{{Id: s.leader, Node: s.leader}}
		a2 := &client{
			w: w, id: 9, names: a.names, tokens: map[uint64]uint64{}, pending: map[uint64]bool{},
			finals: map[uint64]int{}, renew: a.renew, seq: a.seq,
		}
		w.step(Input{Kind: StreamOpened, Stream: 9})
		a2.send(&lockv1.SessionOp{Op: &lockv1.SessionOp_Resume{Resume: &lockv1.ResumeOp{SessionId: a.sessionToken,
			StreamGen: 2}}}, a2.renewOp(),
			&lockv1.SessionOp{Op: &lockv1.SessionOp_Close{Close: &lockv1.CloseOp{}}})
		w.settle()
		w.step(Input{Kind: MapUpdate, Map: w.m, Router: hashRouter(len(w.shards))})
		w.settle()
		w.checkEmpty(t)
	}
}

// TestResumeWithUnreachableShard checks that an unreachable shard does not keep a resumed session from renewing
// and releasing its other holds. The close completes once that shard leaves the map.
func TestResumeWithUnreachableShard(t *testing.T) {
	w := newSim(3, 4, 4)
	w.boot()
	name := ""
	for _, name = range []string{"a", "b", "c", "d"} {
		if hashShard(w, name) != 3 {
			break
		}
	}
	a := w.open(1)
	a.hold(t, name)
	w.down(w.nodes[3]) // which leads shard 4
	w.step(Input{Kind: StreamClosed, Stream: 1})
	start := w.now
	b := &client{
		w: w, sessionToken: a.sessionToken, id: 9, names: a.names, tokens: a.tokens, pending: map[uint64]bool{},
		finals: map[uint64]int{}, renew: a.renew, seq: a.seq,
	}
	w.step(Input{Kind: StreamOpened, Stream: 9})
	b.send(&lockv1.SessionOp{Op: &lockv1.SessionOp_Resume{Resume: &lockv1.ResumeOp{SessionId: a.sessionToken,
		StreamGen: 2}}}, b.renewOp())
	for acked := 0; acked == 0; {
		w.run(10 * time.Millisecond)
		if w.now-start > lockv1.DefaultTTL/3 {
			t.Fatalf("no lease was renewed %v after the resume", w.now-start)
		}
		for _, e := range b.poll() {
			acked += len(e.GetRenewed().GetAcks())
		}
	}

	b.send(&lockv1.SessionOp{Op: &lockv1.SessionOp_Close{Close: &lockv1.CloseOp{}}})
	w.settle()
	w.checkEmpty(t)
	if w.streamEnded[9] {
		t.Error("the close completed although the unreachable shard may have a registration")
	}
	w.m = proto.CloneOf(w.m)
	w.m.Generation++
	w.m.Shards = w.m.Shards[:4]
	w.step(Input{Kind: MapUpdate, Map: w.m, Router: hashRouter(3)})
	w.shards = w.shards[:3]
	w.settle()
	if !w.streamEnded[9] || w.streamStatus[9] != nil {
		t.Errorf("the stream did not end with OK after the shard left the map: %v", w.streamStatus[9])
	}
	w.checkNoLeaks(t)
}
