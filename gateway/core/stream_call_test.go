package core

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
)

func setBlocking(c *Call) { c.Blocking = true }

// serveBlocking completes the blocking calls, which must be listings.
func (w *sim) serveBlocking() {
	for _, c := range w.blocking {
		w.step(Input{Kind: CallServed, Reply: &Reply{Call: c, Response: &lockv1.ListResponse{}}})
	}
	w.blocking = nil
}

// An abort fails its call alone. The gateway cancels the acquire only if it generated the request ID (G8).
func TestAbort(t *testing.T) {
	for _, generated := range []bool{false, true} {
		w, _ := newCluster(1)
		c := w.open(1)
		c.hold(t, "x")
		other := c.start(c.nextAcquire("x", 60_000))
		call := c.start(&lockv1.AcquireRequest{
			Name: "x", RequestId: idUnless(generated, 1), WaitMs: new(uint64(60_000)),
		})
		w.settle()
		for _, id := range []uint64{call, call, 1, 99} { // only the first is in progress
			c.abort(id)
		}
		if reason.Of(c.finals[call].GetFailure()) != reason.Cancelled || c.ended || c.finals[other] != nil {
			t.Errorf("generated %v: got %v and %v, want only the call cancelled", generated, c.finals, c.status)
		}
		w.settle()
		if n := len(w.shards[0].lock("x").queue); (n == 1) != generated {
			t.Errorf("generated %v: %d waits remain", generated, n)
		}
		c.disconnect()
		w.checkNoLeaks(t)
	}
}

// An aborted cancel continues, but only within its account's share of the calls (G14).
func TestAbortedCancelsAreBounded(t *testing.T) {
	w, _ := newCluster(1)
	w.core.pools.calls.Capacity = 10
	c := w.open(1)
	seq := c.hold(t, "x")
	w.down(w.nodes[0])
	for range 100 {
		c.abort(c.cancel(seq))
	}
	if n := w.core.Stats().Outstanding; n != 8 {
		t.Errorf("%d cancels continue, want the share of 8", n)
	}
	c.disconnect()
	w.up(w.nodes[0])
	w.settle()
	w.checkEmpty(t)
	w.checkNoLeaks(t)
}

func TestReusedCallID(t *testing.T) {
	w, _ := newCluster(1)
	c := w.open(1)
	describe := &lockv1.DescribeRequest{Name: "x"}
	withID := func(id uint64) *Call {
		call := c.newCall(describe)
		call.ID = id
		return call
	}
	c.sendCalls(withID(1), &Call{ID: 1, Abort: true}, withID(1))
	if c.ended {
		t.Fatalf("the ID of a complete call ended the stream with %v", c.status)
	}
	c.sendCalls(withID(2), withID(1), withID(3))
	c.sendCalls(withID(4))
	if reason.Of(c.status) != reason.Protocol || len(c.undeliverable) != 4 {
		t.Errorf("got the status %v and %v, want PROTOCOL and the calls undeliverable", c.status, c.undeliverable)
	}
	w.settle()
	w.checkNoLeaks(t)
}

// Each call names its own session, or none.
func TestSessionsShareStream(t *testing.T) {
	w, _ := newCluster(1)
	c, requests := w.connectAs(1, "address", 0), w.record()
	success := func(request proto.Message) *lockv1.Reply {
		t.Helper()
		r := c.await(t, c.startWith(request, func(call *Call) { call.Request = request }))
		if r.GetFailure() != nil {
			t.Fatalf("%v failed with %v", request, r)
		}
		return r
	}
	success(&lockv1.DescribeRequest{Name: "x"})
	a := success(&lockv1.OpenSessionRequest{Client: "a"}).GetOpen().SessionId
	b := success(&lockv1.OpenSessionRequest{Client: "b"}).GetOpen().SessionId
	x := success(&lockv1.AcquireRequest{SessionId: a, Name: "x", Seq: 1}).GetAcquire()
	y := success(&lockv1.AcquireRequest{SessionId: b, Name: "y", Seq: 1}).GetAcquire()
	var accounts []string
	for _, q := range *requests {
		accounts = append(accounts, q.Account)
	}
	if n, _ := w.core.Sessions(); n != 2 || !x.Granted || !y.Granted ||
		!slices.Equal(accounts, []string{"address", "a", "b"}) {
		t.Fatalf("got %v and %v for the accounts %q and %d sessions", x, y, accounts, n)
	}
	success(&lockv1.CloseSessionRequest{SessionId: a})
	checkStates(t, success(&lockv1.KeepAliveRequest{SessionId: b}).GetKeepAlive(), held)
	success(&lockv1.ListStrictOnlyRequest{})
	success(&lockv1.ReleaseRequest{Name: "y", Token: y.Token})
	w.checkEmpty(t)
	c.disconnect()
	w.checkNoLeaks(t)
}

// A blocking call has a goroutine until it is served, whatever its client does (G14).
func TestBlockingCallStaysCharged(t *testing.T) {
	for _, how := range []string{"waits", "aborts", "disconnects"} {
		w, _ := newCluster(1)
		w.core.pools.calls.Capacity = 2 * CostlyCallUnits
		c := w.connect(1)
		call := c.startWith(&lockv1.ListRequest{}, setBlocking)
		switch how {
		case "aborts":
			c.abort(call)
		case "disconnects":
			c.disconnect()
		}
		w.run(2 * StreamIdleTimeout)
		if n := w.core.pools.calls.Used(); n != CostlyCallUnits || len(c.finals)+len(c.undeliverable) > 0 {
			t.Errorf("the client %s: %d units are charged, with the replies %v %v", how, n, c.finals, c.undeliverable)
		}
		next := w.connect(2)
		f := next.finals[next.startWith(&lockv1.ListRequest{}, setBlocking)].GetFailure()
		if f.GetDetail().GetLimitName() != "calls" || len(w.blocking) != 1 {
			t.Errorf("the client %s: a further call got %v, and %d are being served", how, f, len(w.blocking))
		}
		w.serveBlocking()
		if delivered := c.finals[call].GetList() != nil; delivered == (how == "disconnects") {
			t.Errorf("the client %s: got %v and %v", how, c.finals, c.undeliverable)
		}
		c.disconnect()
		next.disconnect()
		w.checkNoLeaks(t)
	}
}

// A call keeps its request, so it is charged even for the fields that the gateway ignores (G14).
func TestChargesOfCalls(t *testing.T) {
	const units = 100
	text := strings.Repeat("x", units*unitBytes)
	padded := &lockv1.AcquireRequest{Name: "x", Seq: 1}
	padded.ProtoReflect().SetUnknown(protowire.AppendString(protowire.AppendTag(nil, 99, protowire.BytesType), text))
	for i, tc := range []struct {
		request proto.Message
		want    int64
	}{
		{&lockv1.AcquireRequest{Name: "x", Seq: 1}, 1},
		{&lockv1.KeepAliveRequest{}, CostlyCallUnits},
		{&lockv1.CloseSessionRequest{}, CostlyCallUnits},
		{&lockv1.DescribeRequest{Name: "x", Version: text}, 1 + units},
		{padded, 1 + units},
	} {
		w, _ := newCluster(1)
		w.open(1).start(tc.request)
		p := &w.core.pools
		if got := p.calls.Used() + p.upkeepCalls.Used() + p.renewalCalls.Used(); got != tc.want {
			t.Errorf("request %d is charged %d units, want %d", i, got, tc.want)
		}
	}
}

// A retry completes the earlier call, and thereby ends its draining stream, in the middle of the retry's handler.
func TestRetryEndsDrainingStream(t *testing.T) {
	w, _ := newCluster(1)
	a := w.open(1)
	held := a.hold(t, "x")
	first := a.start(a.nextAcquire("x", 60_000))
	w.settle()
	a.halfClose()
	b := w.attach(2, a)
	second := b.start(b.repeatOf(b.seq))
	if reason.Of(a.finals[first].GetFailure()) != reason.CallSuperseded || !a.ended || a.status != nil {
		t.Errorf("got %v, ended %v with %v; want CALL_SUPERSEDED and OK", a.finals[first], a.ended, a.status)
	}
	b.release(held)
	if r := b.await(t, second); !r.GetAcquire().GetGranted() {
		t.Errorf("the retry: got %v, want the grant", r)
	}
	b.disconnect()
	w.checkNoLeaks(t)
}

// A draining stream serves a whole frame, even if it has no incomplete call in the middle of the frame.
func TestDrainingStreamServesWholeFrame(t *testing.T) {
	w, _ := newCluster(1)
	w.core.pools.streams.Capacity = 1
	c := w.attach(2, w.open(1))
	first := c.start(c.nextAcquire("x", 0))
	next := c.newCall(c.nextAcquire("y", 0))
	c.sendCalls(&Call{ID: first, Abort: true}, c.newCall(nil), next)
	if r := c.await(t, next.ID); !r.GetAcquire().GetGranted() || c.status.GetDetail().GetLimitName() != "streams" {
		t.Errorf("got %v and the status %v, want a grant and then the limit of streams", r, c.status)
	}
}

func TestManyWaitsFitDefaultLimits(t *testing.T) {
	const waits = 50_000
	w, _ := newCluster(1)
	// The model's queues take quadratic time, so the leader only reports that each acquire waits.
	w.reject = func(*nodev1.Request) *nodev1.Response {
		waiting := &nodev1.AcquireResult_Waiting{Waiting: &nodev1.Waiting{Shard: 1, Registration: 1, Epoch: 1}}
		return &nodev1.Response{Result: &nodev1.Response_Acquire{Acquire: &nodev1.AcquireResult{State: waiting}}}
	}
	c, n := w.open(1), w.nodes[0]
	for i := range waits {
		c.acquire(fmt.Sprint("tenant/jobs/", i), 600_000)
		w.serve(n, n.in[0])
		w.step(Input{Kind: NodeFrame, Node: n.id, Response: n.out[len(n.out)-1]})
		n.in, n.out = nil, nil
	}
	if s := w.core.Stats(); s.Calls != waits || len(c.queued) != waits || w.core.pools.calls.Used() != waits {
		t.Errorf("%d acquires are queued, with %d units charged and %+v", len(c.queued), w.core.pools.calls.Used(), s)
	}
	c.disconnect()
	w.checkNoLeaks(t)
}
