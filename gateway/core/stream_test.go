package core

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"
)

// Opening a session concerns no shard (T1).
func TestOpenSessionOnStream(t *testing.T) {
	w, _ := newCluster(1)
	requests := w.record()
	owner := shard.OwnerOf("alice")
	c := w.connectAs(1, "alice", owner)
	c.start(&lockv1.OpenSessionRequest{Client: "c", TtlMs: new(uint64(5000))})
	if r := c.finals[1].GetOpen(); r.GetSessionId() == "" || r.TtlMs != 5000 || c.session().Owner() != owner {
		t.Fatalf("got %v, want a session of the stream's owner at once", c.finals[1])
	}
	c.acquire("x", 0)
	w.settle()
	if len(*requests) != 1 || c.tokens[1] == 0 {
		t.Fatalf("the shard got %v and the client %v, want one acquire and its grant", *requests, c.finals)
	}
	q := (*requests)[0]
	if h := q.GetAcquire().Header; shard.SessionID(h.SessionId) != c.session() || h.Client != "c" || h.TtlMs != 5000 ||
		q.Account != "alice" {
		t.Errorf("got %v, want the call's session and the stream's account", q)
	}
}

func TestFailedFirstCallFailsAlone(t *testing.T) {
	for _, tc := range []struct {
		request proto.Message
		want    string
	}{
		{nil, reason.Unimplemented},
		{&lockv1.OpenSessionRequest{}, reason.InvalidField},
		{&lockv1.OpenSessionRequest{Client: "c", TtlMs: new(uint64(1))}, reason.InvalidField},
		{&lockv1.KeepAliveRequest{}, reason.InvalidField},
		{&lockv1.KeepAliveRequest{SessionId: "nonsense"}, reason.SessionInvalid},
	} {
		w, _ := newCluster(1)
		c := w.connect(1)
		c.send(tc.request, &lockv1.OpenSessionRequest{Client: "c"})
		if reason.Of(c.finals[1].GetFailure()) != tc.want || c.ended {
			t.Errorf("%T: got the status %v and the replies %v, want only %s", tc.request, c.status, c.finals, tc.want)
		}
		c.hold(t, "x")
		c.disconnect()
		w.checkNoLeaks(t)
	}
}

func TestInvalidCallsDoNotEndStream(t *testing.T) {
	w, _ := newCluster(1)
	c := w.open(1)
	const counted = lockv1.Mode_MODE_COUNTED
	three := new(uint32(3))
	for _, tc := range []struct {
		request proto.Message
		field   string
	}{
		{&lockv1.KeepAliveRequest{SessionId: "nonsense"}, "session_id"},
		{&lockv1.KeepAliveRequest{Tags: map[string]uint64{"garbage!": 0}}, "tags"},
		{&lockv1.CloseSessionRequest{SessionId: "nonsense"}, "session_id"},
		{&lockv1.CloseSessionRequest{Tags: []string{""}}, "tags"},
		{&lockv1.ReleaseRequest{Seq: 1, Name: "x"}, "token"},
		{&lockv1.CancelRequest{Seq: 1, Name: "x", RequestId: hexID(1)}, "request_id"},
		{&lockv1.AcquireRequest{Seq: 1}, "name"},
		{&lockv1.AcquireRequest{Seq: 1, Name: "x", SessionId: "nonsense"}, "session_id"},
		{&lockv1.AcquireRequest{Seq: 1, Name: "x", Tier: 9}, "tier"},
		{&lockv1.AcquireRequest{Seq: 1, Name: "x", Mode: 9}, "mode"},
		{&lockv1.AcquireRequest{Seq: 1, Name: "x", WaitMs: new(millis(lockv1.MaxWait) + 1)}, "wait_ms"},
		{&lockv1.AcquireRequest{Seq: 1, Name: "x", Options: &lockv1.HoldOptions{LockDelayMs: 60_001}}, "lock_delay_ms"},
		{&lockv1.AcquireRequest{Seq: 1, Name: "x", Token: new(uint64(0))}, "token"},
		{&lockv1.AcquireRequest{Seq: 1, Name: "x", Permits: new(uint32(1))}, "permits"},
		{&lockv1.AcquireRequest{Seq: 1, Name: "x", Mode: counted, Limit: new(uint32(0))}, "limit"},
		{&lockv1.AcquireRequest{Seq: 1, Name: "x", Mode: counted, Limit: three, Permits: new(uint32(0))}, "permits"},
		{&lockv1.AcquireRequest{Seq: 1, Name: "x", Mode: counted, Limit: three, Permits: new(uint32(4))}, "permits"},
		{&lockv1.AcquireRequest{Seq: 1, Name: "x", Limit: three}, "limit"},
	} {
		f := c.rejection(tc.request)
		if codes.Code(f.GetCode()) != codes.InvalidArgument || f.Detail.Field != tc.field || f.Detail.Rule == "" {
			t.Errorf("%T %v: got %v, want a rejection of %s", tc.request, tc.request, f, tc.field)
		}
	}
	if f := c.rejection(nil); reason.Of(f) != reason.Unimplemented {
		t.Errorf("a call of a newer client: got %v, want UNIMPLEMENTED", f)
	}
	newer := &lockv1.AcquireRequest{Seq: 1, Name: "x", Options: new(lockv1.HoldOptions)}
	newer.Options.ProtoReflect().SetUnknown([]byte{0xf8, 0x07, 1})
	if f := c.rejection(newer); reason.Of(f) != reason.Unimplemented {
		t.Errorf("an option of a newer client: got %v, want UNIMPLEMENTED", f)
	}
	c.hold(t, "x")
	c.disconnect()
	w.checkNoLeaks(t)
}

// A session can change between streams, gateways and transports without a request to any shard (G3).
func TestAttachContinuesSession(t *testing.T) {
	w, _ := newCluster(2)
	holder, a := w.open(1), w.open(2)
	contended := holder.hold(t, nameIn(w, 2))
	held, wait := a.hold(t, nameIn(w, 1)), a.acquire(nameIn(w, 2), 60_000)
	w.settle()
	a.disconnect()
	holder.release(contended) // the session gets the lock while it has no stream
	w.settle()

	g := w.newGateway()
	g.boot()
	b := g.attach(3, a)
	if s := g.core.Stats(); b.ended || len(b.finals) > 0 || s.Outstanding+s.Locates > 0 {
		t.Fatalf("got the replies %v, the status %v and %+v, want no effect", b.finals, b.status, s)
	}
	if r := b.do(t, b.byTag()); len(r.GetKeepAlive().GetRenewedTags()) != 2 {
		t.Errorf("got %v, want the hold and the wait renewed", r)
	}
	if r := b.do(t, b.repeatOf(wait)); !r.GetAcquire().GetGranted() {
		t.Errorf("the repeated acquire: got %v, want its grant", r)
	}
	b.await(t, b.release(wait))
	release := &lockv1.ReleaseRequest{SessionId: a.token, Name: nameIn(w, 1), Token: a.tokens[held], Seq: held}
	success[lockv1.ReleaseResponse](t, g.do(t, release))
	w.checkEmpty(t)
}

func TestSeveralStreamsOfOneSession(t *testing.T) {
	w, _ := newCluster(1)
	holder, a := w.open(1), w.open(2)
	held := holder.hold(t, "x")
	b := w.attach(3, a)
	first := a.start(a.nextAcquire("x", 60_000))
	w.settle()
	second := b.start(b.repeatOf(1))
	if f := a.finals[first].GetFailure(); reason.Of(f) != reason.CallSuperseded {
		t.Errorf("the earlier call: got %v, want CALL_SUPERSEDED", f)
	}
	a.hold(t, "y")
	if n, _ := w.core.Sessions(); n != 2 {
		t.Errorf("three streams of two sessions count as %d sessions", n)
	}
	a.disconnect()
	holder.release(held)
	if r := b.await(t, second); !r.GetAcquire().GetGranted() {
		t.Errorf("after the end of the other stream: got %v, want the grant", r)
	}
	b.disconnect()
	holder.disconnect()
	w.checkNoLeaks(t)
}

// A poll on a stream reports each tag of its wait at once, and needs no further request for the grant.
func TestPollReportsThatItIsQueued(t *testing.T) {
	w, mv := newCluster(2)
	holder, c := w.open(1), w.open(2)
	name := nameIn(w, 1)
	held := holder.hold(t, name)
	call := c.start(c.nextAcquire(name, 60_000))
	w.run(transit)
	if q := c.queued[1]; len(q) != 1 || q[0].Tag == "" || c.finals[call] != nil {
		t.Fatalf("got %v and %v, want one reply with more", q, c.finals[call])
	}
	w.run(lockv1.DefaultTTL / 2) // the gateway repeats the acquire
	mv.move(name, 2)
	w.settle()
	if q := c.queued[1]; len(q) != 2 || q[1].Tag == q[0].Tag {
		t.Errorf("after a repeat and a migration: got %v, want two replies with different tags", q)
	}
	holder.release(held)
	if r := c.await(t, call); !r.GetAcquire().GetGranted() {
		t.Errorf("got %v, want the grant", r)
	}
}

func TestRepliesOfUngrantedWait(t *testing.T) {
	w, _ := newCluster(1)
	w.open(1).hold(t, "x")
	c := w.open(2)
	for _, tc := range []struct {
		waitMS uint64
		more   int
	}{{0, 0}, {2000, 1}} {
		request, start := c.nextAcquire("x", tc.waitMS), w.now
		request.Poll = true
		r := c.do(t, request).GetAcquire()
		if late := w.now - start - fromMillis(tc.waitMS); !r.GetQueued() || r.Tag == "" || r.Position != c.seq-1 ||
			late < 0 || late > transit || len(c.queued[c.seq]) != tc.more {
			t.Errorf("a poll of %d ms: got %v and then %v after %v", tc.waitMS, c.queued[c.seq], r, w.now-start)
		}
	}
	request := c.nextAcquire("x", 2000)
	request.Poll = false
	c.start(request)
	w.settle()
	if len(c.queued[c.seq]) > 0 {
		t.Errorf("a wait without poll got %v", c.queued[c.seq])
	}
}

// A hint names its session, and goes to the lasting stream that has carried the session's latest strict call.
func TestLossHint(t *testing.T) {
	w, _ := newCluster(1)
	a, other := w.open(1), w.open(2)
	b := w.attach(3, a)
	id := a.session()
	expect := func(when string, want *streamClient) {
		t.Helper()
		hints := []*nodev1.LossHint{{}, {SessionId: make([]byte, 16)}, {SessionId: id[:]}, {SessionId: id[:]}}
		w.step(Input{Kind: NodeFrame, Node: 1, Response: &nodev1.ExchangeResponse{Hints: hints}})
		for _, c := range []*streamClient{a, b, other} {
			if !slices.Equal(c.renews, map[*streamClient][]string{want: {a.token}}[c]) {
				t.Errorf("%s: stream %d got the hints %q", when, c.id, c.renews)
			}
			c.renews = nil
		}
	}
	other.hold(t, "other")
	a.hold(t, "x")
	expect("after an acquire", a)
	b.start(fastAcquire("x", 1))
	expect("after a fast call on the second stream", a)
	w.start(&lockv1.KeepAliveRequest{SessionId: a.token})
	expect("during a unary renewal", a)
	a.do(t, &lockv1.KeepAliveRequest{SessionId: other.token})
	expect("after a call of another session on its stream", a)
	b.do(t, b.byTag())
	expect("after a renewal on the second stream", b)
	b.disconnect()
	expect("after its end", nil)
	a.do(t, a.byTag())
	expect("after a renewal on the first stream", a)
}

func TestEmptyKeepAliveSearches(t *testing.T) {
	w, _ := newCluster(2)
	c := w.open(1)
	c.hold(t, nameIn(w, 1))
	c.hold(t, nameIn(w, 2))
	w.run(time.Second)
	start := w.now
	checkStates(t, c.do(t, &lockv1.KeepAliveRequest{}).GetKeepAlive(), held, held)
	for _, s := range w.shards {
		if s.lookup(c.session()).deadline < start+lockv1.DefaultTTL {
			t.Errorf("the registration in shard %d was not renewed", s.id)
		}
	}
}

// However a stream ends, the gateway forgets its calls (G14), and the shards keep its holds and waits (G7).
func TestEndOfStreamCancelsNothing(t *testing.T) {
	for how, end := range map[string]func(*streamClient){
		"disconnect": (*streamClient).disconnect,
		"shutdown":   func(c *streamClient) { c.w.step(Input{Kind: Shutdown}) },
		"reused ID":  func(c *streamClient) { c.sendCalls(&Call{ID: uint64(len(c.requests))}) },
	} {
		t.Run(how, func(t *testing.T) {
			w, _ := newCluster(1)
			c := w.open(1)
			c.hold(t, "held")
			c.acquire("held", 60_000)
			w.settle()
			named := &lockv1.KeepAliveRequest{Holds: []*lockv1.HoldRef{{Name: "held", Token: c.tokens[1]}}}
			c.send(c.nextAcquire("in flight", 0), c.byTag(), named, fastDescribe("x"))
			end(c)
			w.settle()
			s := w.shards[0]
			if r := s.lookup(c.session()); len(r.holds()) != 2 || len(s.lock("held").queue) != 1 {
				t.Errorf("the holds %v and %d waits remain, want two and one", r.holds(), len(s.lock("held").queue))
			}
			if n := w.timers(); n != 1 {
				t.Errorf("%d timers remain, want only the health check", n)
			}
			w.checkNoLeaks(t)
		})
	}
}

// A client may disconnect directly after it has sent a close.
func TestCloseOutlivesStream(t *testing.T) {
	w, _ := newCluster(1)
	c := w.open(1)
	c.hold(t, "x")
	w.down(w.nodes[0])
	c.start(&lockv1.CloseSessionRequest{})
	c.disconnect()
	w.up(w.nodes[0])
	w.settle()
	w.checkEmpty(t)
	w.checkNoLeaks(t)
}

// The calls of a stream wait for a map, or beyond the window, in any number. Its end must free all of them.
func TestEndOfStreamWithManyCalls(t *testing.T) {
	const frames = 100
	for _, unrouted := range []bool{false, true} {
		w, _ := newCluster(1)
		c := w.open(1)
		if unrouted {
			m := w.nextMap()
			w.step(Input{Kind: MapUpdate, Map: m, Router: movedRouter{1, map[string]uint32{"x": 9}}})
		}
		for range frames {
			requests := make([]proto.Message, MaxFrameCalls)
			for i := range requests {
				requests[i] = c.nextAcquire("x", 0)
			}
			c.send(requests...)
		}
		if n := w.core.pools.calls.Used(); n != frames*MaxFrameCalls || len(w.nodes[0].in) > accountRoom {
			t.Fatalf("%d calls are charged, and %d sent", n, len(w.nodes[0].in))
		}
		c.disconnect()
		w.settle()
		w.checkNoLeaks(t)
	}
}

// A half-closed stream receives all its replies and then ends with OK.
func TestHalfClosedStreamDrains(t *testing.T) {
	for kind, request := range map[string]func(*streamClient) proto.Message{
		"acquire": func(c *streamClient) proto.Message { return c.nextAcquire("free", 0) },
		"poll":    func(c *streamClient) proto.Message { return c.nextAcquire("held", 7000) },
		"release": func(c *streamClient) proto.Message {
			return &lockv1.ReleaseRequest{Name: "held", Token: c.tokens[1], Seq: 1}
		},
		"cancel":    func(*streamClient) proto.Message { return &lockv1.CancelRequest{Name: "held", Seq: 1} },
		"KeepAlive": func(c *streamClient) proto.Message { return c.byTag() },
		"close":     func(c *streamClient) proto.Message { return c.closeByTag() },
		"fast":      func(*streamClient) proto.Message { return fastDescribe("x") },
	} {
		w, _ := newCluster(1)
		c := w.open(1)
		c.hold(t, "held")
		call := c.start(request(c))
		c.halfClose()
		if c.ended {
			t.Fatalf("%s: the stream ended before the reply", kind)
		}
		if r := c.await(t, call); r.GetFailure() != nil || !c.ended || c.status != nil {
			t.Errorf("%s: got %v, ended %v with %v; want a result and an end with OK", kind, r, c.ended, c.status)
		}
		w.checkNoLeaks(t)
	}

	w, _ := newCluster(1)
	unused := w.connect(1)
	unused.halfClose()
	if !unused.ended || unused.status != nil {
		t.Errorf("an unused stream: ended %v with %v, want an end with OK", unused.ended, unused.status)
	}
}

// Only a stream without calls is idle, however long a call waits. Frames without calls make no difference.
func TestIdleTimeout(t *testing.T) {
	w, _ := newCluster(1)
	active, silent, waiting := w.open(1), w.connect(2), w.open(3)
	held := active.hold(t, "x")
	wait := waiting.start(waiting.nextAcquire("x", 600_000))
	unary := w.start(&lockv1.AcquireRequest{SessionId: waiting.token, Name: "x", WaitMs: new(uint64(600_000))})
	expectOpen := func(when string, want ...*streamClient) {
		t.Helper()
		for _, c := range []*streamClient{active, silent, waiting} {
			if c.ended == slices.Contains(want, c) || c.ended && reason.Of(c.status) != reason.StreamIdleTimeout {
				t.Fatalf("%s: stream %d has ended %v with %v", when, c.id, c.ended, c.status)
			}
		}
	}
	w.run(StreamIdleTimeout - time.Second)
	expectOpen("before the timeout", active, silent, waiting)
	active.start(active.byTag())
	silent.send()
	silent.abort(1)
	w.run(2 * time.Second)
	expectOpen("after the timeout", active, waiting)
	w.run(StreamIdleTimeout + time.Minute)
	expectOpen("after another timeout", waiting)

	w.do(t, &lockv1.ReleaseRequest{Name: "x", Token: active.tokens[held]})
	if r := waiting.await(t, wait); !r.GetAcquire().GetGranted() || len(w.results[unary]) > 0 {
		t.Fatalf("got %v and %v, want a grant, and the unary request still waiting", r, w.results[unary])
	}
	w.abort(unary)
	w.run(StreamIdleTimeout - time.Second)
	expectOpen("after the grant", waiting)
	w.run(2 * time.Second)
	expectOpen("a timeout after the grant")
	w.checkNoLeaks(t)
}

func TestAcquireWaitReleaseInOrder(t *testing.T) {
	w := newSim(1, 4, 3)
	w.boot()
	clients := []*streamClient{w.open(1), w.open(2), w.open(3)}
	for _, c := range clients {
		c.acquire("x", 60_000)
		w.settle()
	}
	// A wait survives a leader change, although the old leader does not respond to it.
	s := w.shards[hashShard(w, "x")]
	w.elect(s, s.leader%3+1)
	w.settle()
	var last uint64
	stoppedWaiting := func(c *streamClient) bool { return !c.pending[1] }
	for i, c := range clients {
		if c.tokens[1] <= last || slices.ContainsFunc(clients[i+1:], stoppedWaiting) {
			t.Fatalf("client %d has the token %d after %d, or a later one no longer waits", c.id, c.tokens[1], last)
		}
		last = c.tokens[1]
		c.release(1)
		w.settle()
		c.disconnect()
	}
	w.checkEmpty(t)
	w.checkNoLeaks(t)
}

// TestStreamStorm mixes cancels, repeats, replaced streams, lost and duplicated responses, leader changes and broken
// node streams. After the faults stop, no hold or wait may remain that its client does not know of.
func TestStreamStorm(t *testing.T) {
	for seed := range uint64(40) {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) { streamStorm(t, seed, false) })
		t.Run(fmt.Sprint("moving,seed=", seed), func(t *testing.T) { streamStorm(t, seed, true) })
	}
}

func streamStorm(t *testing.T, seed uint64, moving bool) {
	w := newSim(seed, 3, 3)
	w.unknown, w.reorder, w.duplicate = 50, 200, 100
	mv := w.enableMigrations()
	w.boot()
	var clients []*streamClient
	for id := range StreamID(5) {
		clients = append(clients, w.open(id))
	}
	names := strings.Fields("a b c d")
	for range 600 {
		if moving && w.rng.IntN(4) == 0 {
			mv.step(names)
			if w.rng.IntN(8) == 0 {
				mv.publish()
			}
		}
		i := w.rng.IntN(len(clients))
		clients[i] = actInStorm(clients[i], names)
	}

	w.unknown, w.reorder = 0, 0
	mv.finish()
	for _, n := range w.nodes {
		if !n.up {
			w.up(n)
		}
	}
	busy := func(c *streamClient) bool { return len(c.pending)+len(c.tokens)+len(c.unanswered()) > 0 }
	for rounds := 0; slices.ContainsFunc(clients, busy); rounds++ {
		if rounds == 100 {
			t.Fatalf("acquires or calls never ended: %+v", w.core.Stats())
		}
		for _, c := range clients {
			c.releaseAll()
			c.repeat()
		}
		w.settleFor(300 * time.Millisecond)
	}
	w.checkEmpty(t)
	for _, c := range clients {
		for seq, f := range c.failures {
			if f != nil {
				t.Errorf("acquire %d of stream %d failed: %v", seq, c.id, f)
			}
		}
		c.disconnect()
	}
	w.settle()
	w.checkNoLeaks(t)
}

// unanswered returns the requests that are in progress or unfinished.
func (c *streamClient) unanswered() []proto.Message {
	requests := slices.Clone(c.unfinished)
	for i, r := range c.requests {
		if c.finals[uint64(i+1)] == nil {
			requests = append(requests, r)
		}
	}
	return requests
}

// actInStorm takes a random step, and returns the session's current stream.
func actInStorm(c *streamClient, names []string) *streamClient {
	w := c.w
	seq := c.seq - uint64(w.rng.IntN(3))
	switch w.rng.IntN(14) {
	case 0, 1, 2:
		if len(c.pending) < 3 {
			c.acquire(names[w.rng.IntN(len(names))], uint64(w.rng.IntN(2)*3000))
		}
	case 3, 4:
		c.releaseAll()
	case 5:
		if c.pending[seq] {
			c.cancel(seq)
			delete(c.failures, seq)
		}
	case 6:
		w.elect(w.shards[w.rng.IntN(len(w.shards))], uint64(w.rng.IntN(3)+1))
	case 7:
		if n := w.nodes[w.rng.IntN(3)]; n.up {
			w.down(n)
		} else {
			w.up(n)
		}
	case 8:
		if c.pending[seq] {
			c.start(c.repeatOf(seq))
		}
	case 9:
		c.repeat()
	case 10:
		c.disconnect()
		next := w.attach(StreamID(len(w.streams)), c)
		next.unfinished = c.unanswered()
		return next
	default:
		for range w.rng.IntN(30) {
			w.deliverOne()
		}
		w.advance(w.now + time.Duration(w.rng.IntN(100))*time.Millisecond)
	}
	return c
}
