package core

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/gateway/core/internal/route"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/proto/reason"
)

func TestShedOnlyUnderStandingQueue(t *testing.T) {
	w := newSim(1, 1, 1)
	w.boot()
	c, n := w.open(1), w.nodes[0]
	held := c.acquire("held", 0)
	w.settle()
	c.poll()
	for i := range 2 * route.MinInFlight {
		c.acquire(fmt.Sprint(i), 0)
	}
	respondAfter := func(d time.Duration) {
		w.now += d
		w.serve(n, n.in[0])
		w.step(Input{Kind: NodeFrame, Node: n.id, Response: n.out[len(n.out)-1]})
		n.in, n.out = n.in[1:], nil
	}
	expect := func(when string, forwarded bool, send func()) {
		t.Helper()
		c.poll()
		before := len(n.in)
		send()
		var f *lockv1.Failure
		for _, e := range c.poll() {
			f = e.GetEnded().GetFailure()
		}
		if (len(n.in) > before) != forwarded ||
			(reason.Of(f) == reason.Overloaded && f.Detail.RetryAfterMs > 0) == forwarded {
			t.Fatalf("%s: %d requests forwarded, failure %v", when, len(n.in)-before, f)
		}
	}
	acquire := func() { c.acquire(fmt.Sprint("new/", c.seq), 0) }
	w.now += time.Second
	expect("unresponsive leader", true, acquire)
	respondAfter(0)
	expect("one slow response", true, acquire)
	respondAfter(route.TargetLatency)
	expect("standing queue", false, acquire)
	expect("release", true, func() { c.release(held) })
	expect("resent acquire", true, func() {
		op := c.acquireOp(c.seq, 0)
		op.GetAcquire().Resent = true
		c.send(op)
	})
	w.settle()
	expect("drained", true, acquire)
}

// A session that resumes under load must not depend on an unreachable shard: its other renewal acks are sent promptly,
// since its lease may be nearly over, and closing it involves only the listed shards.
func TestResumeUnderLoad(t *testing.T) {
	w := newSim(3, 4, 4)
	w.boot()
	names := map[int]string{}
	for i := 0; len(names) < 4; i++ {
		names[int(hashShard(w, fmt.Sprint(i)))] = fmt.Sprint(i)
	}
	a, load := w.open(1), w.open(2)
	a.hold(t, names[0])
	a.hold(t, names[3])
	load.hold(t, names[1])
	w.down(w.nodes[3])
	for range route.MinInFlight {
		load.acquire(names[1], 0)
	}
	w.nodes[1].in = nil // these stay in flight
	w.step(Input{Kind: StreamClosed, Stream: a.id})
	b := &client{w: w, id: 9, renew: a.renew, sessionToken: a.sessionToken}
	renew := a.renewOp()
	w.step(Input{Kind: StreamOpened, Stream: b.id})
	b.send(&lockv1.SessionOp{Op: &lockv1.SessionOp_Resume{
		Resume: &lockv1.ResumeOp{SessionId: a.sessionToken, StreamGen: 2},
	}}, renew)
	if n := len(w.nodes[0].in); n > 0 {
		t.Fatalf("the resume sent %d requests under load, want none", n)
	}
	w.now += time.Second
	w.run(100 * time.Millisecond)
	if !slices.ContainsFunc(b.poll(), func(e *lockv1.SessionEvent) bool { return len(e.GetRenewed().GetAcks()) > 0 }) {
		t.Error("a late renewal ack was delayed further")
	}
	renew = a.renewOp()
	renew.GetRenew().Known = renew.GetRenew().Known[:1]
	b.send(renew, &lockv1.SessionOp{Op: &lockv1.SessionOp_Close{Close: &lockv1.CloseOp{AllListed: true}}})
	if w.settle(); !w.streamEnded[b.id] || w.streamStatus[b.id] != nil {
		t.Errorf("the close did not complete: %v", w.streamStatus[b.id])
	}
}

// A stalled node gets no duplicate renewals from a busy gateway, and no acquires until it has had time to catch up. A
// renewal that it has skipped is resent.
func TestRenewalsDuringStall(t *testing.T) {
	w := newSim(1, 1, 1)
	w.boot()
	n := w.nodes[0]
	clients := make([]*client, 2*route.MinInFlight)
	for i := range clients {
		clients[i] = w.open(StreamID(i + 1))
		clients[i].acquire(fmt.Sprint(i), 0)
	}
	w.settle()
	wait := func(d time.Duration) {
		for end := w.now + d; w.now < end; {
			w.now += renewBatchInterval
			w.step(Input{Kind: Tick})
		}
	}
	acknowledge := func(r *nodev1.Renew) {
		w.serveRenew(n, r)
		w.step(Input{Kind: NodeFrame, Node: n.id, Response: n.out[len(n.out)-1]})
		n.out = nil
	}
	first, last := clients[0], clients[len(clients)-1]
	for _, c := range clients[:len(clients)-1] {
		c.send(c.renewOp())
	}
	wait(2 * time.Second)
	if len(n.renew) != len(clients)-1 {
		t.Fatalf("%d heartbeats were sent as %d renewals", len(clients)-1, len(n.renew))
	}
	acknowledge(n.renew[0])
	first.poll()
	first.acquire("new", 0)
	if evs := first.poll(); len(evs) != 1 || reason.Of(evs[0].GetEnded().GetFailure()) != reason.Overloaded {
		t.Errorf("an acquire after a slow renewal: got %v, want a rejection", evs)
	}

	n.renew = nil
	last.send(last.renewOp())
	wait(renewBatchInterval)
	acknowledge(n.renew[0])
	n.renew = nil
	wait(2 * maxAckDelay)
	if len(n.renew) != len(clients)-2 {
		t.Errorf("%d of %d skipped renewals were resent", len(n.renew), len(clients)-2)
	}
}

// The node ignores the ID of a list that it never received, so the ID of an unacknowledged list must not be used.
func TestUnacknowledgedListIsResent(t *testing.T) {
	w := newSim(1, 1, 1)
	w.boot()
	c, n := w.open(1), w.nodes[0]
	c.hold(t, "a")
	for i := range 2 {
		c.send(c.renewOp())
		w.now += renewBatchInterval
		w.step(Input{Kind: Tick})
		if len(n.renew) != 1 || len(n.renew[0].Known) != 1 {
			t.Fatalf("heartbeat %d: got %v, want one renewal with its list", i+1, n.renew)
		}
		n.renew = nil
	}
}

// The first renewals of a failed gateway's sessions must not compete with the commits that fence their old streams.
func TestMassResumePostponesCommits(t *testing.T) {
	w := newSim(1, 1, 1)
	w.boot()
	clients := make([]*client, 2*route.MinInFlight)
	for i := range clients {
		clients[i] = w.open(StreamID(i + 1))
		clients[i].acquire(fmt.Sprint(i), 0)
	}
	w.settle()
	for i, a := range clients {
		a.poll()
		renew := a.renewOp()
		w.step(Input{Kind: StreamClosed, Stream: a.id})
		b := &client{w: w, id: a.id + StreamID(len(clients))}
		w.step(Input{Kind: StreamOpened, Stream: b.id})
		b.send(&lockv1.SessionOp{Op: &lockv1.SessionOp_Resume{
			Resume: &lockv1.ResumeOp{SessionId: a.sessionToken, StreamGen: 2},
		}}, renew)
		// The node responds to commands at once, so only the heartbeats accumulate.
		n := w.nodes[0]
		if got, want := len(n.in) > 0, i < route.MinInFlight; got != want {
			t.Fatalf("resume %d sent %d requests", i+1, len(n.in))
		}
		for _, q := range n.in {
			w.serve(n, q)
			w.step(Input{Kind: NodeFrame, Node: n.id, Response: n.out[len(n.out)-1]})
		}
		n.in, n.out = nil, nil
	}
}
