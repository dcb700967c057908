package core

import (
	"fmt"
	"slices"
	"testing"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
)

func TestRenewals(t *testing.T) {
	w := newSim(5, 4, 3)
	w.boot()
	a := w.open(1)
	a.send(a.renewOp())
	evs := a.poll()
	if len(evs) != 1 || evs[0].GetRenewed().GetNumber() != 1 || len(evs[0].GetRenewed().Acks) != 0 {
		t.Fatalf("session without registrations: got %v, want an immediate empty acknowledgement", evs)
	}
	for _, n := range []string{"a", "b", "c", "d", "e", "f"} {
		a.acquire(n, 0)
	}
	w.settle()
	a.poll()
	regs := len(w.core.streams.bySession[w.core.streams.byID[1].sess.id].sess.regs)
	for range 20 {
		// Every shard must acknowledge the renewal despite leader changes.
		for _, s := range w.shards {
			w.elect(s, uint64(w.rng.IntN(3)+1))
		}
		a.send(a.renewOp())
		w.settle()
		got := map[uint32]bool{}
		for _, e := range a.poll() {
			for _, c := range e.GetRenewed().GetAcks() {
				if e.GetRenewed().Number == a.renew {
					got[c.Shard] = true
				}
			}
		}
		if len(got) != regs {
			t.Fatalf("renewal %d: got acks from %d shards, want %d", a.renew, len(got), regs)
		}
	}
	if len(w.core.streams.renewals.streams) != 0 {
		t.Errorf("renewals left: %d", len(w.core.streams.renewals.streams))
	}
}

// TestRenewalAcksAreBatched checks that the acks of one renewal are sent as one event when all have
// arrived or after maxAckDelay, and that no other event overtakes them.
func TestRenewalAcksAreBatched(t *testing.T) {
	w := newSim(5, 3, 3)
	w.boot()
	for i, s := range w.shards {
		w.elect(s, uint64(i+1))
	}
	a := w.open(1)
	for i := range 40 {
		a.acquire(fmt.Sprint(i), 0)
	}
	w.settle()
	a.poll()
	// renewal sends a renewal and returns the nodes' responses without delivering them.
	renewal := func() (acks []*nodev1.ExchangeResponse) {
		a.send(a.renewOp())
		w.now += renewBatchInterval
		w.step(Input{Kind: Tick})
		for _, n := range w.nodes {
			w.serveRenew(n, n.renew[0])
			acks, n.renew, n.out = append(acks, n.out[len(n.out)-1]), nil, nil
		}
		return acks
	}
	expect := func(label string, acked ...int) {
		t.Helper()
		evs := a.poll()
		var got []int
		for _, e := range evs {
			got = append(got, len(e.GetRenewed().GetAcks()))
		}
		if !slices.Equal(got, acked) {
			t.Fatalf("%s: %v", label, evs)
		}
	}
	deliver := func(i int, f *nodev1.ExchangeResponse) {
		w.step(Input{Kind: NodeFrame, Node: w.nodes[i].id, Response: f})
	}
	all := renewal()
	deliver(0, all[0])
	deliver(1, all[1])
	expect("two of three")
	deliver(2, all[2])
	expect("three of three", 3)
	all = renewal()
	deliver(0, all[0])
	deliver(1, all[1])
	w.now += maxAckDelay
	w.step(Input{Kind: Tick})
	expect("third ack missing", 2)
	all = renewal()
	deliver(0, all[0])
	a.send(&lockv1.SessionOp{Op: &lockv1.SessionOp_Acquire{Acquire: &lockv1.AcquireOp{Seq: 1000}}})
	expect("flushed by a rejection", 1, 0)

	wait := func(d time.Duration) {
		w.now += d
		w.step(Input{Kind: Tick})
	}
	w.settle()
	a.poll()
	all = renewal()
	wait(maxAckDelay)
	deliver(0, all[0])
	wait(maxAckDelay)
	expect("slow nodes")
	deliver(1, all[1])
	deliver(2, all[2])
	expect("all slow nodes", 3)
	all = renewal()
	wait(9 * time.Second)
	deliver(0, all[0])
	wait(renewBatchInterval)
	expect("end of the lease", 1)
	w.settle()
}

// The bits of a late response refer to an earlier list, and must not acknowledge the entries of the current one.
func TestUnchangedBitsRequireTheirList(t *testing.T) {
	var h renewal
	h.listsOf(1).abbreviated = &nodev1.Renew{ListId: 2, Known: []*nodev1.ListedTag{{Shard: 1}}}
	for id, want := range map[uint64]int{1: 0, 2: 1} {
		if acks := h.expand(1, &nodev1.Renewed{ListId: id, Unchanged: []byte{1}}); len(acks) != want {
			t.Errorf("list %d: got %v, want %d acks", id, acks, want)
		}
	}
}

// The SDK takes an empty frame after a renewal as a reason to stay with the gateway.
func TestPingsOnlyKeepTheTimestampFresh(t *testing.T) {
	w := newSim(5, 3, 3)
	w.boot()
	a := w.open(1)
	a.acquire("a", 0)
	w.settle()
	a.poll()
	framesWithin := func(d time.Duration) (n int) {
		for end := w.now + d; w.now < end; w.now += 100 * time.Millisecond {
			var out Output
			w.core.Step(&Input{Kind: Tick}, w.now, &out)
			n += len(out.Streams)
		}
		return n
	}
	if n := framesWithin(15 * time.Second); n != 0 {
		t.Errorf("got %d early pings", n)
	}
	if framesWithin(11*time.Second) == 0 {
		t.Error("an idle stream got no ping")
	}
}

// A gateway restart must not cause a burst of commits, but every listed shard must eventually be fenced.
func TestResumeSpreadsItsCommits(t *testing.T) {
	const shards = 10
	w := newSim(1, shards, 3)
	w.boot()
	c := w.open(1)
	for id := range shards {
		c.hold(t, nameIn(w, uint32(id+1)))
	}
	w.step(Input{Kind: StreamClosed, Stream: c.id})
	w.step(Input{Kind: StreamOpened, Stream: 2})
	ops := []*lockv1.SessionOp{
		{Op: &lockv1.SessionOp_Resume{Resume: &lockv1.ResumeOp{SessionId: c.sessionToken, StreamGen: 2}}},
	}
	for n := 1; n <= shards; n++ {
		ops = append(ops, &lockv1.SessionOp{
			Op: &lockv1.SessionOp_Renew{Renew: &lockv1.RenewOp{Number: uint64(100 + n), Known: c.known()}}})
		w.step(Input{Kind: StreamFrame, Stream: 2, Frame: &lockv1.SessionRequest{Ops: ops}})
		w.settle()
		ops = nil
		fenced := 0
		for _, s := range w.shards {
			for _, r := range s.regs {
				if r.streamGen == 2 {
					fenced++
				}
			}
		}
		if fenced != n {
			t.Fatalf("after %d renewals, %d shards are fenced", n, fenced)
		}
	}
}
