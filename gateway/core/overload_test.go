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
	"google.golang.org/grpc/codes"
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
		t.Fatalf("%d renewals were sent as %d messages", len(clients)-1, len(n.renew))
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
			t.Fatalf("renewal %d: got %v, want one renewal with its list", i+1, n.renew)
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
		// The node responds to commands at once, so only the renewals accumulate.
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

// A flood of one account puts at most a window of commands ahead of another account's, and loses none of its own.
func TestWindowBoundsCommandsAtNode(t *testing.T) {
	w := newSim(1, 1, 1)
	w.boot()
	greedy, modest, n := w.open(1), w.open(2), w.nodes[0]
	greedy.hold(t, "a")
	modest.hold(t, "b")
	w.core.streams.byID[modest.id].sess.account = "modest"
	const flood = 2*route.Window + 10
	for i := range uint64(flood) {
		greedy.send(&lockv1.SessionOp{Op: &lockv1.SessionOp_Cancel{Cancel: &lockv1.CancelOp{Seq: 100 + i, Name: "a"}}})
	}
	modest.acquire("c", 0)
	if len(n.in) != route.Window+1 || n.in[route.Window].Account != "modest" {
		t.Fatalf("the node has %d requests, want a window and the other account's acquire", len(n.in))
	}
	next := uint64(100)
	for len(n.in) > 0 {
		q := n.in[0]
		if n.in = n.in[1:]; q.GetCancel() != nil {
			if seq := q.GetCancel().Id.Seq; seq != next || len(n.in) > route.Window {
				t.Fatalf("got cancel %d and %d more, want cancel %d and at most a window", seq, len(n.in), next)
			}
			next++
			w.step(Input{Kind: NodeFrame, Node: n.id, Response: &nodev1.ExchangeResponse{
				Responses: []*nodev1.Response{{Id: q.Id, Result: &nodev1.Response_Done{Done: &nodev1.Done{}}}},
			}})
		}
	}
	if next != 100+flood {
		t.Errorf("the node got %d of %d cancels", next-100, flood)
	}
}

// fillWindow sends n cancels of unknown acquires.
func fillWindow(c *client, n uint64) {
	for i := range n {
		c.send(&lockv1.SessionOp{Op: &lockv1.SessionOp_Cancel{Cancel: &lockv1.CancelOp{Seq: 100 + i, Name: "a"}}})
	}
}

func respondDone(w *sim, n *modelNode, q *nodev1.Request) {
	w.step(Input{Kind: NodeFrame, Node: n.id, Response: &nodev1.ExchangeResponse{
		Responses: []*nodev1.Response{{Id: q.Id, Result: &nodev1.Response_Done{Done: &nodev1.Done{}}}},
	}})
}

// The commands of a closed stream are still queued at the node, and keep their slots until it responds.
func TestClosedStreamKeepsItsWindow(t *testing.T) {
	w := newSim(1, 1, 1)
	w.boot()
	first, second, n := w.open(1), w.open(2), w.nodes[0]
	first.hold(t, "a")
	second.hold(t, "b")
	w.core.streams.byID[second.id].sess.account = w.core.streams.byID[first.id].sess.account
	fillWindow(first, route.Window)
	w.step(Input{Kind: StreamClosed, Stream: first.id})
	if fillWindow(second, 10); len(n.in) != route.Window {
		t.Fatalf("the node has %d requests, want one window", len(n.in))
	}
	if respondDone(w, n, n.in[0]); len(n.in) != route.Window+1 {
		t.Errorf("the node has %d requests after one response, want one more than a window", len(n.in))
	}
}

// A retry precedes the later commands in its account's backlog (G11).
func TestRetryKeepsItsPlaceInBacklog(t *testing.T) {
	w := newSim(1, 1, 1)
	w.boot()
	c, n := w.open(1), w.nodes[0]
	c.hold(t, "a")
	c.send(&lockv1.SessionOp{Op: &lockv1.SessionOp_Cancel{Cancel: &lockv1.CancelOp{Seq: 9, Name: "x"}}})
	fillWindow(c, route.Window+1)
	c.acquire("x", 0)
	frozen := reject(codes.Unavailable, reason.Frozen)
	frozen.Id = n.in[0].Id
	frame := &nodev1.ExchangeResponse{Responses: []*nodev1.Response{frozen}}
	w.step(Input{Kind: NodeFrame, Node: n.id, Response: frame})
	w.now += route.MaxBackoff
	w.step(Input{Kind: Tick})
	for i := range 3 {
		respondDone(w, n, n.in[1+i])
	}
	if sent := n.in[route.Window+1:]; len(sent) != 3 || sent[0].GetCancel().GetName() != "x" {
		t.Errorf("sent %v, want the retry first", sent)
	}
}
