package core

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/gateway/core/internal/route"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"
)

func TestAcquiresWaitOnlyUnderStandingQueue(t *testing.T) {
	w := newSim(1, 1, 1)
	w.boot()
	c, n := w.open(1), w.nodes[0]
	held := c.hold(t, "held")
	for i := range 2 * route.MinInFlight {
		c.acquire(fmt.Sprint(i), 0)
	}
	respondAfter := func(d time.Duration) {
		w.now += d
		w.serve(n, n.in[0])
		w.step(Input{Kind: NodeFrame, Node: n.id, Response: n.out[len(n.out)-1]})
		n.in, n.out = n.in[1:], nil
	}
	expect := func(when string, forwarded bool, send func() *lockv1.Failure) {
		t.Helper()
		before := len(n.in)
		f := send()
		if (len(n.in) > before) != forwarded || f != nil {
			t.Fatalf("%s: %d requests forwarded, failure %v", when, len(n.in)-before, f)
		}
	}
	acquire := func() *lockv1.Failure { return c.rejection(c.nextAcquire(fmt.Sprint("new/", c.seq), 0)) }
	unary := func(first, generatedID bool) func() *lockv1.Failure {
		return func() *lockv1.Failure {
			w.calls++
			w.begin(w.calls, Call{Request: &lockv1.AcquireRequest{
				SessionId: c.token, Name: "unary", FirstAttempt: first,
				RequestId: idUnless(generatedID, uint64(w.calls)),
			}})
			if len(w.results[w.calls]) == 0 {
				return nil
			}
			return w.results[w.calls][0].Failure
		}
	}
	w.now += 2 * route.TargetLatency
	expect("unresponsive leader", true, acquire)
	respondAfter(0)
	expect("one slow response", true, acquire)
	respondAfter(route.TargetLatency)
	for range route.MinInFlight / 4 {
		expect("within the limit", true, acquire)
	}
	expect("standing queue", false, acquire)
	expect("release", true, func() *lockv1.Failure { return c.finals[c.release(held)].GetFailure() })
	w.now += route.TargetLatency + time.Millisecond
	respondDone(w, n, n.in[len(n.in)-1])
	expect("after a faster release", false, acquire)
	// Only a first attempt cannot hold or wait yet (G4).
	expect("repeated acquire", true, func() *lockv1.Failure { return c.rejection(c.repeatOf(c.seq)) })
	expect("unary first attempt", false, unary(true, false))
	expect("unary acquire without an ID", false, unary(false, true))
	expect("unary repeat", true, unary(false, false))
	w.now += route.MaxWait
	w.step(Input{Kind: Tick})
	if f := w.results[w.calls-2][0].Failure; reason.Of(f) != reason.Overloaded || f.Detail.RetryAfterMs == 0 {
		t.Fatalf("an acquire that did not get its turn failed with %v", f)
	}
	if len(w.results[w.calls-1]) > 0 {
		t.Fatal("the account's last acquire was shed as early as the others")
	}
	w.now += 2 * route.MaxWait
	w.step(Input{Kind: Tick})
	if f := w.results[w.calls-1][0].Failure; reason.Of(f) != reason.Overloaded {
		t.Fatalf("the account's last acquire failed with %v", f)
	}
	w.settle()
	expect("drained", true, acquire)
}

// sendLate sends a call that has waited too long for the event loop, and returns its rejection or nil.
func (c *streamClient) sendLate(request proto.Message) *lockv1.Failure {
	call := c.newCall(request)
	c.reader.Prepare(call)
	c.w.step(Input{Kind: StreamFrame, Stream: c.id, Calls: []*Call{call}, Late: true})
	return c.finals[call.ID].GetFailure()
}

func TestLateFrameShedsOnlyNewAcquires(t *testing.T) {
	w := newSim(1, 1, 1)
	w.boot()
	c := w.open(1)
	held := c.hold(t, "held")
	for _, r := range []proto.Message{
		c.nextAcquire("new", 0), &lockv1.AcquireRequest{Name: "fast", Tier: lockv1.Tier_TIER_FAST},
	} {
		if f := c.sendLate(r); reason.Of(f) != reason.Overloaded {
			t.Errorf("%v: got %v, want it shed", r, f)
		}
	}
	for _, r := range []proto.Message{c.repeatOf(held), c.byTag(), &lockv1.CancelRequest{Name: "held", Seq: held}} {
		if f := c.sendLate(r); f != nil {
			t.Errorf("%v: got %v", r, f)
		}
	}
}

func TestExpiredFrameStartsNoCall(t *testing.T) {
	w := newSim(1, 1, 1)
	w.boot()
	c := w.open(1)
	held := c.hold(t, "held")
	for request, want := range map[proto.Message]codes.Code{
		c.nextAcquire("new", 0):                   codes.ResourceExhausted,
		&lockv1.OpenSessionRequest{Client: "new"}: codes.ResourceExhausted,
		c.repeatOf(held):                          codes.Unavailable,
		&lockv1.DescribeRequest{Name: "held"}:     codes.Unavailable,
	} {
		call := c.newCall(request)
		c.reader.Prepare(call)
		w.step(Input{Kind: StreamFrame, Stream: c.id, Calls: []*Call{call}, Late: true, Expired: true})
		if f := c.finals[call.ID].GetFailure(); codes.Code(f.GetCode()) != want || reason.Of(f) != reason.Overloaded {
			t.Errorf("%v: got %v, want an overload with the code %v", request, f, want)
		}
	}
	if sent := w.nodes[0].in; len(sent) > 0 {
		t.Errorf("sent %v", sent)
	}
}

func TestRetryDelayFollowsRejections(t *testing.T) {
	w := newSim(1, 1, 1)
	w.boot()
	c := w.open(1)
	shed := func(n int) (delay time.Duration) {
		for range n {
			delay = fromMillis(c.sendLate(c.nextAcquire("new", 0)).Detail.RetryAfterMs)
		}
		return delay
	}
	if few, many := shed(10), shed(1000); few != route.MaxWait || many != maxRetryDelay {
		t.Errorf("the delay is %v after a few rejections, and %v after many", few, many)
	}
	fast := c.sendLate(&lockv1.AcquireRequest{Name: "fast", Tier: lockv1.Tier_TIER_FAST})
	if delay := fromMillis(fast.Detail.RetryAfterMs); delay != route.MaxWait {
		t.Errorf("the other tier has a delay of %v", delay)
	}
	w.now += maxRetryDelay
	if delay := shed(1); delay != route.MaxWait {
		t.Errorf("the delay is %v after a quiet time", delay)
	}
	shed(1000)
	for i := range 500 {
		c.acquire(fmt.Sprint(i), 0)
		for w.deliverOne() {
		}
	}
	if delay := shed(1); delay != route.MaxWait {
		t.Errorf("the delay is %v after many grants", delay)
	}
}

// A session on a new stream must not depend on an unreachable shard under load: its other tags are renewed promptly,
// since their leases may be nearly over, and closing it involves only the listed shards.
func TestNewStreamUnderLoad(t *testing.T) {
	w, _ := newCluster(3)
	a, load := w.open(1), w.open(2)
	reachable := a.hold(t, nameIn(w, 1))
	a.hold(t, nameIn(w, 3))
	w.down(w.nodes[2])
	for range route.MinInFlight {
		load.acquire(nameIn(w, 2), 0)
	}
	w.nodes[1].in = nil // these stay in flight
	a.disconnect()
	b, start := w.attach(3, a), w.now
	r := b.do(t, b.byTag()).GetKeepAlive()
	if !slices.Equal(r.GetRenewedTags(), []string{b.tags[reachable]}) ||
		w.now-start > stragglerTimeout(lockv1.DefaultTTL)+transit {
		t.Errorf("got %v after %v, want the reachable tag after the straggler timeout", r, w.now-start)
	}
	if r := b.do(t, &lockv1.CloseSessionRequest{Tags: r.GetRenewedTags()}); r.GetClose() == nil {
		t.Errorf("close: got %v", r)
	}
}

// A stalled node gets no duplicate renewals from a busy gateway.
func TestRenewalsDuringStall(t *testing.T) {
	w := newSim(1, 1, 1)
	w.boot()
	n := w.nodes[0]
	clients := make([]*streamClient, 2*route.MinInFlight)
	for i := range clients {
		clients[i] = w.open(StreamID(i + 1))
		clients[i].hold(t, fmt.Sprint(i))
	}
	for _, c := range clients {
		c.start(c.byTag())
	}
	const stall = 2 * time.Second
	for end := w.now + stall; w.now < end; {
		w.advance(end)
	}
	if len(n.renew) != len(clients) {
		t.Fatalf("%d renewals were sent as %d messages", len(clients), len(n.renew))
	}
	w.run(2 * stall)
	clients[0].hold(t, "new")
}

// A flood of one account puts at most a window of commands ahead of another account's, and loses none of its own.
func TestWindowBoundsCommandsAtNode(t *testing.T) {
	w := newSim(1, 1, 1)
	w.boot()
	greedy, modest, n := w.open(1), w.openAs(2, "modest"), w.nodes[0]
	greedy.hold(t, "a")
	modest.hold(t, "b")
	const flood = 2*route.Window + 10
	fillWindow(greedy, flood)
	modest.acquire("c", 0)
	if len(n.in) != route.Window+1 || n.in[route.Window].Account != "modest" {
		t.Fatalf("the node has %d requests, want a window and the other account's acquire", len(n.in))
	}
	next := uint64(100)
	for len(n.in) > 0 {
		q := n.in[0]
		n.in = n.in[1:]
		if q.GetCancel() != nil {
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

// The acquires behind one account's backlog must not use up the turns of other accounts at a congested node (G15).
func TestBacklogTakesNoTurns(t *testing.T) {
	w := newSim(1, 1, 1)
	w.boot()
	greedy, other, n := w.open(1), w.openAs(2, "other"), w.nodes[0]
	greedy.hold(t, "a")
	other.hold(t, "b")
	fillWindow(greedy, 2*route.Window)
	fillWindow(other, route.MinInFlight) // its acquires therefore need turns too
	for i := range 2 {
		w.now += 2 * route.TargetLatency
		respondDone(w, n, n.in[i])
	}
	for i := range route.MinInFlight / 3 {
		greedy.acquire(fmt.Sprint(i), 0)
	}
	before := len(n.in)
	other.acquire("c", 0)
	if len(n.in) != before+1 {
		t.Error("the other account's acquire waits, although the node has no acquire in flight")
	}
}

// fillWindow sends n cancels of unknown acquires.
func fillWindow(c *streamClient, n uint64) {
	for i := range n {
		c.start(&lockv1.CancelRequest{Seq: 100 + i, Name: "a"})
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
	first, second, n := w.openAs(1, "same"), w.openAs(2, "same"), w.nodes[0]
	first.hold(t, "a")
	second.hold(t, "b")
	for range route.Window {
		first.acquire("a", 0)
	}
	first.disconnect()
	fillWindow(second, 10)
	if len(n.in) != route.Window {
		t.Fatalf("the node has %d requests, want one window", len(n.in))
	}
	respondDone(w, n, n.in[0])
	if len(n.in) != route.Window+1 {
		t.Errorf("the node has %d requests after one response, want one more than a window", len(n.in))
	}
}

// The client of a stream repeats its cancels elsewhere, so the gateway keeps no copy (G7).
func TestCancelEndsWithItsStream(t *testing.T) {
	w := newSim(1, 1, 1)
	w.boot()
	c := w.open(1)
	fillWindow(c, 1)
	c.disconnect()
	if used := w.core.pools.calls.Used(); used != 0 {
		t.Errorf("%d cancels continue in the background", used)
	}
}

// A retry precedes the later commands in its account's backlog (G11).
func TestRetryKeepsItsPlaceInBacklog(t *testing.T) {
	w := newSim(1, 1, 1)
	w.boot()
	c, n := w.open(1), w.nodes[0]
	c.hold(t, "a")
	c.start(&lockv1.CancelRequest{Seq: 9, Name: "x"})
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
