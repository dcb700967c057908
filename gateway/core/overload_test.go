package core

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/gateway/core/internal/admit"
	"github.com/mortise-lock/mortise/gateway/core/internal/route"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/share"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"
)

// accountRoom is the number of requests that one account may have in flight at an otherwise idle node.
const accountRoom = admit.MaxLimit * share.Ratio / (share.Ratio + 1)

// fillRoom uses up the room of a client's account at the only node, and returns the requests that the node now owes a
// response. The node has no other request afterwards.
func fillRoom(c *streamClient) (owed []*nodev1.Request) {
	n := c.w.nodes[0]
	sendCancels(c, accountRoom)
	owed, n.in = n.in, nil
	return owed
}

func wantOverload(t *testing.T, what any, f *lockv1.Failure, code codes.Code) {
	t.Helper()
	if codes.Code(f.GetCode()) != code || reason.Of(f) != reason.Overloaded || f.Detail.RetryAfterMs == 0 {
		t.Errorf("%v: got %v, want an overload with the code %v and a delay", what, f, code)
	}
}

func TestOnlyRenewalsAndBlockingReadsBypassTheQueue(t *testing.T) {
	w, c, _ := twoClients(t)
	n, hold := w.nodes[0], &lockv1.HoldRef{Name: "greedy", Token: c.tokens[1]}
	fillRoom(c)
	for request, bypasses := range map[proto.Message]bool{
		c.byTag():                  true,
		&lockv1.KeepAliveRequest{}: true,
		&lockv1.KeepAliveRequest{Holds: []*lockv1.HoldRef{hold}}:                 true,
		&lockv1.ExtendRequest{Name: "x", Token: 1}:                               true,
		&lockv1.DescribeRequest{Name: "x", Version: "v", WaitMs: new(uint64(9))}: true,
		&lockv1.DescribeRequest{Name: "x"}:                                       false,
		&lockv1.ListRequest{}:                                                    false,
		&lockv1.ReleaseRequest{Name: "x", Token: 1}:                              false,
		c.nextAcquire("x", 0):                                                    false,
		fastAcquire("x", 1):                                                      false,
	} {
		n.in, n.renew = nil, nil
		if f := c.rejection(request); f != nil || (len(n.in)+len(n.renew) > 0) != bypasses {
			t.Errorf("%T %v: got %v, and sent %v and %v", request, request, f, n.in, n.renew)
		}
	}
}

// Only a first attempt cannot hold or wait yet (G4).
func TestQueueShedsOnlyNewAcquires(t *testing.T) {
	w, c, _ := twoClients(t)
	n, owed := w.nodes[0], fillRoom(c)
	var shed, kept []uint64
	for _, r := range []proto.Message{
		c.nextAcquire("new", 0), fastAcquire("fast", 1), &lockv1.AcquireRequest{Name: "generated ID"},
	} {
		shed = append(shed, c.start(r))
	}
	superseding := c.nextAcquire("superseding", 0)
	c.start(superseding)
	for _, r := range []proto.Message{
		superseding, c.repeatOf(1), &lockv1.AcquireRequest{Name: "x", RequestId: hexID(1)},
		&lockv1.DescribeRequest{Name: "x"}, &lockv1.ReleaseRequest{Name: "x", Token: 1},
	} {
		kept = append(kept, c.start(r))
	}
	w.now += admit.MaxWait + time.Millisecond
	for _, q := range owed {
		respondDone(w, n, q)
	}
	for _, id := range shed {
		wantOverload(t, c.requests[id-1], c.finals[id].GetFailure(), codes.ResourceExhausted)
	}
	if len(n.in) != len(kept) || slices.ContainsFunc(kept, func(id uint64) bool { return c.finals[id] != nil }) {
		t.Errorf("sent %v, want the %d calls that are not new acquires", n.in, len(kept))
	}
}

// An acquire that its shard has queued keeps its place there, even if its retry waits for long in the gateway (G4).
func TestWaitingAcquireIsNotShed(t *testing.T) {
	for _, cause := range []string{reason.Frozen, reason.NotLeader, reason.NotOwner} {
		w, c, _ := twoClients(t)
		n := w.nodes[0]
		id := c.start(c.nextAcquire("modest", 60_000))
		first := n.in[0]
		w.settle()
		owed := fillRoom(c)
		rejection := reject(codes.Unavailable, cause)
		rejection.Leader = w.hint(w.shards[0])
		respond(w, n, first, rejection)
		w.now += route.MaxBackoff
		w.step(Input{Kind: Tick})
		w.now += admit.MaxWait + time.Millisecond
		respondDone(w, n, owed[0])
		if c.finals[id] != nil || len(n.in) != 1 {
			t.Errorf("after %s: got %v and sent %v, want the retry", cause, c.finals[id], n.in)
		}
	}
}

// A call that times out in the queue leaves the outcome open unless it is a new acquire (G4), and is never sent.
func TestTimeoutInQueue(t *testing.T) {
	w, c, other := twoClients(t)
	n, owed := w.nodes[0], fillRoom(c)
	want := map[uint64]codes.Code{
		c.start(c.nextAcquire("new", 0)):                             codes.ResourceExhausted,
		c.start(&lockv1.AcquireRequest{Name: "no ID"}):               codes.ResourceExhausted,
		c.start(fastAcquire("fast", 1)):                              codes.ResourceExhausted,
		c.start(c.repeatOf(1)):                                       codes.Unavailable,
		c.start(&lockv1.ReleaseRequest{Name: "x", Token: 1}):         codes.Unavailable,
		c.start(&lockv1.ForceReleaseRequest{Name: "x", Reason: "r"}): codes.Unavailable,
	}
	w.run(callTimeout + time.Millisecond)
	for id, code := range want {
		wantOverload(t, c.requests[id-1], c.finals[id].GetFailure(), code)
	}
	for _, q := range owed {
		respondDone(w, n, q)
	}
	if len(n.in) > 0 {
		t.Errorf("sent %v", n.in)
	}
	c.disconnect()
	other.disconnect()
	w.checkNoLeaks(t)
}

// The wait for the event loop counts against the first poll only.
func TestPollsOfFastAcquireStartAfresh(t *testing.T) {
	w, c, _ := twoClients(t)
	n, acquire := w.nodes[0], fastAcquire("x", 1)
	acquire.WaitMs = new(uint64(60_000))
	id := c.startAfter(admit.MaxWait, acquire)
	w.respondFast(n, false)
	owed := fillRoom(c)
	for range 2 {
		w.now += route.MaxBackoff
		w.step(Input{Kind: Tick})
	}
	respondDone(w, n, owed[0])
	if c.finals[id] != nil || len(n.in) != 1 {
		t.Errorf("got %v and sent %v, want the second poll", c.finals[id], n.in)
	}
}

// A client's window shrinks if its own calls wait, whether for the event loop or for a node.
func TestWindowFollowsOwnWaits(t *testing.T) {
	w, greedy, modest := twoClients(t)
	n, late := w.nodes[0], w.open(3)
	owed := fillRoom(greedy)
	greedy.acquire("x", 0)
	w.now += 2 * admit.MaxWait
	respondDone(w, n, owed[0])
	late.startAfter(2*admit.MaxWait, &lockv1.AcquireRequest{}) // an invalid call gets its reply at once
	modest.startAfter(2*admit.MaxWait, modest.byTag())
	modest.start(&lockv1.AcquireRequest{})
	if greedy.window != 1 || late.window != 1 || modest.window <= 1 {
		t.Errorf("got windows of %d and %d after long waits, and %d without", greedy.window, late.window, modest.window)
	}
}

// startAfter sends a call that has waited so long for the event loop, and returns its ID.
func (c *streamClient) startAfter(waited time.Duration, request proto.Message) uint64 {
	call := c.newCall(request)
	call.State = c
	c.reader.Prepare(call)
	c.w.step(Input{Kind: StreamFrame, Stream: c.id, Calls: []*Call{call}, Waited: waited})
	return call.ID
}

func TestLateFrameIsServedIfTheNodeHasRoom(t *testing.T) {
	w := newSim(1, 1, 1)
	w.boot()
	c := w.open(1)
	held := c.hold(t, "held")
	for _, r := range []proto.Message{
		c.nextAcquire("new", 0), c.repeatOf(held), c.byTag(), &lockv1.DescribeRequest{Name: "held"},
		&lockv1.CancelRequest{Name: "held", Seq: held},
	} {
		if f := c.await(t, c.startAfter(callTimeout, r)).GetFailure(); f != nil {
			t.Errorf("%v: got %v", r, f)
		}
	}
}

func TestExpiredFrameStartsOnlyUpkeep(t *testing.T) {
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
		id := c.startAfter(2*callTimeout, request)
		wantOverload(t, request, c.finals[id].GetFailure(), want)
	}
	if sent := w.nodes[0].in; len(sent) > 0 {
		t.Errorf("sent %v", sent)
	}
	for _, request := range []proto.Message{
		c.byTag(), &lockv1.ReleaseRequest{Name: "held", Token: c.tokens[held]},
		&lockv1.CancelRequest{Name: "x", Seq: 9},
	} {
		if f := c.await(t, c.startAfter(2*callTimeout, request)).GetFailure(); f != nil {
			t.Errorf("%v: got %v", request, f)
		}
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
	for range accountRoom {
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
	clients := make([]*streamClient, 512)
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

// A flood of one account puts at most its share of commands ahead of another account's, and loses none of its own.
func TestLimitBoundsCommandsAtNode(t *testing.T) {
	w := newSim(1, 1, 1)
	w.boot()
	greedy, modest, n := w.open(1), w.openAs(2, "modest"), w.nodes[0]
	greedy.hold(t, "a")
	modest.hold(t, "b")
	const flood = 2*accountRoom + 10
	sendCancels(greedy, flood)
	modest.acquire("c", 0)
	if len(n.in) != accountRoom+1 || n.in[accountRoom].Account != "modest" {
		t.Fatalf("the node has %d requests, want one share and the other account's acquire", len(n.in))
	}
	next := uint64(100)
	for len(n.in) > 0 {
		q := n.in[0]
		n.in = n.in[1:]
		if q.GetCancel() != nil {
			if seq := q.GetCancel().Id.Seq; seq != next || len(n.in) > accountRoom {
				t.Fatalf("got cancel %d and %d more, want cancel %d and at most a share", seq, len(n.in), next)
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

// The requests behind one account's backlog must not use up the room of other accounts (G15).
func TestBacklogTakesNoTurns(t *testing.T) {
	w, greedy, other := twoClients(t)
	n := w.nodes[0]
	sendCancels(greedy, 2*accountRoom)
	sendCancels(other, 256)
	for i := range 256 {
		greedy.acquire(fmt.Sprint(i), 0)
	}
	before := len(n.in)
	other.acquire("c", 0)
	if len(n.in) != before+1 {
		t.Error("the other account's acquire waits")
	}
}

// One account's slow requests stay in flight when the limit shrinks below their number (G15).
func TestSlowListingsLeaveRoom(t *testing.T) {
	w, greedy, modest := twoClients(t)
	n := w.nodes[0]
	for range accountRoom {
		greedy.start(&lockv1.ListRequest{PageSize: new(uint32(1))})
	}
	if len(n.in) != accountRoom {
		t.Fatalf("%d listings are in flight", len(n.in))
	}
	n.in = nil
	id := modest.start(modest.nextAcquire("slow", 0))
	w.now += 4 * admit.TargetLatency
	modest.await(t, id)
	modest.release(1)
	modest.acquire("next", 0)
	if len(n.in) != 2 {
		t.Errorf("%d of the other account's two calls were forwarded", len(n.in))
	}
}

// A nearby leader that waits for voters in other regions is not overloaded.
func TestDistantQuorumKeepsTheLimit(t *testing.T) {
	const rtt = 400 * time.Millisecond
	w := newSim(1, 1, 2)
	w.m.Shards[1].SurvivesRegion = true
	w.boot()
	w.step(Input{Kind: NodeFrame, Node: 2, Response: &nodev1.ExchangeResponse{}, RTT: rtt})
	c := w.open(1)
	id := c.start(c.nextAcquire("x", 0))
	w.now += 2 * rtt
	c.await(t, id)
	if n := len(fillRoom(c)); n != accountRoom {
		t.Errorf("the account has room for %d requests, want %d", n, accountRoom)
	}
}

// sendCancels sends n cancels of unknown acquires.
func sendCancels(c *streamClient, n uint64) {
	for i := range n {
		c.start(&lockv1.CancelRequest{Seq: 100 + i, Name: "a"})
	}
}

func respond(w *sim, n *modelNode, q *nodev1.Request, r *nodev1.Response) {
	r.Id = q.Id
	w.step(Input{Kind: NodeFrame, Node: n.id, Response: &nodev1.ExchangeResponse{Responses: []*nodev1.Response{r}}})
}

func respondDone(w *sim, n *modelNode, q *nodev1.Request) { respond(w, n, q, done()) }

// The commands of a closed stream are still queued at the node, and keep their room until it responds.
func TestClosedStreamKeepsItsRoom(t *testing.T) {
	w := newSim(1, 1, 1)
	w.boot()
	first, second, n := w.openAs(1, "same"), w.openAs(2, "same"), w.nodes[0]
	first.hold(t, "a")
	second.hold(t, "b")
	for range accountRoom {
		first.acquire("a", 0)
	}
	first.disconnect()
	sendCancels(second, 10)
	if len(n.in) != accountRoom {
		t.Fatalf("the node has %d requests, want one share", len(n.in))
	}
	respondDone(w, n, n.in[0])
	if len(n.in) != accountRoom+1 {
		t.Errorf("the node has %d requests after one response, want one more than a share", len(n.in))
	}
}

// The client of a stream repeats its cancels elsewhere, so the gateway keeps no copy (G7).
func TestCancelEndsWithItsStream(t *testing.T) {
	w := newSim(1, 1, 1)
	w.boot()
	c := w.open(1)
	sendCancels(c, 1)
	c.disconnect()
	if used := w.core.pools.calls.Used(); used != 0 {
		t.Errorf("%d cancels continue in the background", used)
	}
}

// A retry precedes the later commands for its lock in the node's queue, whichever class has the next turn (G11).
func TestRetryKeepsItsPlaceInQueue(t *testing.T) {
	for turn := range 8 {
		w, c, _ := twoClients(t)
		n := w.nodes[0]
		c.start(&lockv1.CancelRequest{Seq: 9, Name: "x"})
		owed := fillRoom(c)
		sendCancels(c, uint64(turn))
		for _, q := range owed[1:][:turn] {
			respondDone(w, n, q)
		}
		respond(w, n, owed[0], reject(codes.Unavailable, reason.Frozen))
		n.in = nil
		c.acquire("x", 0)
		w.now += route.MaxBackoff
		w.step(Input{Kind: Tick})
		for _, q := range owed[1+turn:][:2] {
			respondDone(w, n, q)
			w.now += route.MaxBackoff
			w.step(Input{Kind: Tick})
		}
		if len(n.in) != 2 || n.in[0].GetCancel().GetName() != "x" {
			t.Errorf("turn %d: sent %v, want the retry first", turn, n.in)
		}
	}
}

// The gateway's own retry of a fast acquire may find the hold of the first attempt (G4).
func TestAmbiguousFastAcquireIsNotShed(t *testing.T) {
	w, c, _ := twoClients(t)
	n, id := w.nodes[0], c.start(fastAcquire("x", 1))
	owed := fillRoom(c)
	respond(w, n, owed[0], reject(codes.Unavailable, reason.OutcomeUnknown))
	w.now += route.MaxBackoff
	w.step(Input{Kind: Tick})
	w.now += admit.MaxWait + time.Millisecond
	respondDone(w, n, owed[1])
	w.now += FastTimeout
	w.step(Input{Kind: Tick})
	if f := c.finals[id].GetFailure(); codes.Code(f.GetCode()) != codes.Unavailable {
		t.Errorf("got %v, want a failure that leaves the outcome open", f)
	}
}

// A node never responds to a request that did not fit into its outbox.
func TestUnsentRequestKeepsNoRoom(t *testing.T) {
	w, c, _ := twoClients(t)
	n := w.nodes[0]
	c.abort(c.start(c.nextAcquire("x", 0)))
	w.core.Requeue(n.in, w.now)
	n.in = nil
	if room := len(fillRoom(c)); room != accountRoom {
		t.Errorf("the account has room for %d requests, want %d", room, accountRoom)
	}
}

func TestLostNodeKeepsNoRoom(t *testing.T) {
	w, c, _ := twoClients(t)
	n := w.nodes[0]
	fillRoom(c)
	sendCancels(c, 10)
	w.down(n)
	c.disconnect()
	w.up(n)
	w.settle()
	if room := len(fillRoom(w.attach(3, c))); room != accountRoom {
		t.Errorf("the account has room for %d requests, want %d", room, accountRoom)
	}
}

func TestFrozenFastBackendLeavesRoomForStrictLocks(t *testing.T) {
	w := newSim(1, 1, 1)
	w.core = New(Config{Tokens: plainSessions{}, Random: w.rng.Uint64, ExternalFast: true})
	w.boot()
	c := w.open(1)
	for c.rejection(fastAcquire("x", 1)) == nil {
	}
	c.hold(t, "strict")
	if room := len(fillRoom(c)); room != accountRoom {
		t.Errorf("the account has room for %d requests, want %d", room, accountRoom)
	}
}
