package core

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/gateway/core/internal/route"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/proto/fast"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc/codes"
)

// The first frame can open a session and use it, and opening it concerns no shard (T1).
func TestFirstCallOpensSession(t *testing.T) {
	w, _ := newCluster(1)
	requests := w.record()
	owner := shard.OwnerOf("alice")
	c := w.connect(Input{Stream: 1, Caller: "alice", Owner: owner})
	c.send(&lockv1.OpenSessionRequest{Client: "c", TtlMs: new(uint64(5000))}, c.nextAcquire("x", 0))
	if r := c.finals[1].GetOpen(); r.GetSessionId() == "" || r.TtlMs != 5000 || c.session().Owner() != owner {
		t.Fatalf("got %v, want a session of the stream's owner at once", c.finals[1])
	}
	w.settle()
	if len(*requests) != 1 || c.tokens[1] == 0 {
		t.Fatalf("the shard got %v and the client %v, want one acquire and its grant", *requests, c.finals)
	}
	q := (*requests)[0]
	if h := q.GetAcquire().Header; shard.SessionID(h.SessionId) != c.session() || h.Client != "c" || h.TtlMs != 5000 ||
		q.Account != "alice" {
		t.Errorf("got %v, want the stream's session and account", q)
	}
}

func TestFailedFirstCallEndsStream(t *testing.T) {
	for _, tc := range []struct {
		request any
		want    string
	}{
		{nil, reason.Protocol},
		{&lockv1.KeepAliveRequest{}, reason.Protocol},
		{&lockv1.FastOp{Verb: fast.Describe, Name: "x"}, reason.Protocol},
		{&lockv1.OpenSessionRequest{}, reason.InvalidField},
		{&lockv1.OpenSessionRequest{Client: "c", TtlMs: new(uint64(1))}, reason.InvalidField},
		{&lockv1.AttachRequest{}, reason.InvalidField},
		{&lockv1.AttachRequest{SessionId: "nonsense"}, reason.SessionInvalid},
	} {
		w, _ := newCluster(1)
		c := w.connect(Input{Stream: 1})
		c.send(tc.request, &lockv1.OpenSessionRequest{Client: "c"}, c.nextAcquire("x", 0))
		if reason.Of(c.status) != tc.want || len(c.finals) > 0 {
			t.Errorf("%T: got the status %v and the replies %v, want only %s", tc.request, c.status, c.finals, tc.want)
		}
		w.checkNoLeaks(t)
	}
}

func TestInvalidCallsDoNotEndStream(t *testing.T) {
	w, _ := newCluster(1)
	c := w.open(1)
	const counted = lockv1.Mode_MODE_COUNTED
	three := new(uint32(3))
	for _, tc := range []struct {
		request any
		field   string
	}{
		{&lockv1.OpenSessionRequest{Client: "c"}, "calls"},
		{&lockv1.AttachRequest{SessionId: c.token}, "calls"},
		{&lockv1.KeepAliveRequest{SessionId: c.token}, "session_id"},
		{&lockv1.KeepAliveRequest{Tags: map[string]uint64{"garbage!": 0}}, "tags"},
		{&lockv1.CloseSessionRequest{SessionId: c.token}, "session_id"},
		{&lockv1.CloseSessionRequest{Tags: []string{""}}, "tags"},
		{&lockv1.ReleaseRequest{Name: "x", Token: 1}, "seq"},
		{&lockv1.ReleaseRequest{Seq: 1, Name: "x"}, "token"},
		{&lockv1.ReleaseRequest{Seq: 1, Name: "x", Token: 1, Tier: lockv1.Tier_TIER_FAST}, "tier"},
		{&lockv1.CancelRequest{Name: "x", RequestId: hexID(1)}, "seq"},
		{&lockv1.CancelRequest{Seq: 1, Name: "x", RequestId: hexID(1)}, "request_id"},
		{&lockv1.AcquireRequest{Name: "x"}, "seq"},
		{&lockv1.AcquireRequest{Seq: 1}, "name"},
		{&lockv1.AcquireRequest{Seq: 1, Name: "x", SessionId: c.token}, "session_id"},
		{&lockv1.AcquireRequest{Seq: 1, Name: "x", Tier: 9}, "tier"},
		{&lockv1.AcquireRequest{Seq: 1, Name: "x", Mode: 9}, "mode"},
		{&lockv1.AcquireRequest{Seq: 1, Name: "x", WaitMs: new(millis(lockv1.MaxWait) + 1)}, "wait_ms"},
		{&lockv1.AcquireRequest{Seq: 1, Name: "x", Options: &lockv1.HoldOptions{LockDelayMs: 60_001}}, "lock_delay_ms"},
		{&lockv1.AcquireRequest{Seq: 1, Name: "x", Token: new(uint64(0))}, "token"},
		{&lockv1.AcquireRequest{Seq: 1, Name: "x", Mode: counted}, "limit"},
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

func TestOversizedFrameEndsStream(t *testing.T) {
	w, _ := newCluster(1)
	for _, n := range []int{MaxFrameCalls, MaxFrameCalls + 1} {
		c := w.open(StreamID(n))
		c.send(slices.Repeat([]any{&lockv1.KeepAliveRequest{}}, n)...)
		if replies := len(c.finals) - 1; n == MaxFrameCalls && (c.ended || replies != n) ||
			n > MaxFrameCalls && (reason.Of(c.status) != reason.FrameTooLarge || replies != 0) {
			t.Errorf("%d calls: got %d replies and the status %v", n, replies, c.status)
		}
	}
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
	if n := w.core.admission.streaming.Used(); n != 2 {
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

func TestLossHint(t *testing.T) {
	w, _ := newCluster(1)
	a, other := w.open(1), w.open(2)
	b := w.attach(3, a)
	id := a.session()
	expect := func(when string, want ...int) {
		t.Helper()
		hints := []*nodev1.LossHint{{}, {SessionId: make([]byte, 16)}, {SessionId: id[:]}, {SessionId: id[:]}}
		a.renews, b.renews = 0, 0
		w.step(Input{Kind: NodeFrame, Node: 1, Response: &nodev1.ExchangeResponse{Hints: hints}})
		if got := []int{a.renews, b.renews}; !slices.Equal(got, want) || other.renews > 0 {
			t.Errorf("%s: the session's streams got %v hints, want %v; another got %d", when, got, want, other.renews)
		}
	}
	other.hold(t, "other")
	a.hold(t, "x")
	expect("after an acquire", 1, 0)
	b.start(&lockv1.FastOp{Verb: fast.Describe, Name: "x"})
	expect("after a fast call on the second stream", 1, 0)
	b.do(t, b.byTag())
	expect("after a renewal on the second stream", 0, 1)
	b.disconnect()
	expect("after its end", 0, 0)
	a.do(t, a.byTag())
	expect("after a renewal on the first stream", 1, 0)
}

// An idle client sends empty KeepAlives, which must not search all shards.
func TestEmptyKeepAliveRenewsNothing(t *testing.T) {
	w, _ := newCluster(1)
	c := w.open(1)
	c.hold(t, "x")
	deadline := w.shards[0].lookup(c.session()).deadline
	call := c.start(&lockv1.KeepAliveRequest{})
	if r := c.finals[call].GetKeepAlive(); r.GetLeaseForMs() != millis(lockv1.DefaultTTL) || len(r.Holds) > 0 {
		t.Errorf("got %v, want an empty response at once", c.finals[call])
	}
	w.settle()
	if w.shards[0].lookup(c.session()).deadline != deadline {
		t.Error("the registration was renewed")
	}
}

// However a stream ends, the gateway forgets its calls (G14), and the shards keep its holds and waits (G7).
func TestEndOfStreamCancelsNothing(t *testing.T) {
	for how, end := range map[string]func(*streamClient){
		"disconnect": (*streamClient).disconnect,
		"idle":       func(c *streamClient) { c.w.run(route.IdleTimeout + time.Second) },
		"shutdown":   func(c *streamClient) { c.w.step(Input{Kind: Shutdown}) },
		"bad frame":  func(c *streamClient) { c.send(make([]any, MaxFrameCalls+1)...) },
	} {
		t.Run(how, func(t *testing.T) {
			w, _ := newCluster(1)
			c := w.open(1)
			c.hold(t, "held")
			c.acquire("held", 60_000)
			w.settle()
			named := &lockv1.KeepAliveRequest{Holds: []*lockv1.HoldRef{{Name: "held", Token: c.tokens[1]}}}
			c.send(c.nextAcquire("in flight", 0), c.byTag(), named, &lockv1.FastOp{Verb: fast.Describe, Name: "x"})
			end(c)
			w.settle()
			s := w.shards[0]
			if r := s.lookup(c.session()); len(r.holds()) != 2 || len(s.lock("held").queue) != 1 {
				t.Errorf("the holds %v and %d waits remain, want two and one", r.holds(), len(s.lock("held").queue))
			}
			if s := w.core.Stats(); s.Timers != 1 {
				t.Errorf("%d timers remain, want only the health check", s.Timers)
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
			requests := make([]any, MaxFrameCalls)
			for i := range requests {
				requests[i] = c.nextAcquire("x", 0)
			}
			c.send(requests...)
		}
		if n := w.core.pools.ops.Used(); n != frames*MaxFrameCalls || len(w.nodes[0].in) > route.Window {
			t.Fatalf("%d calls are charged, and %d sent", n, len(w.nodes[0].in))
		}
		c.disconnect()
		w.settle()
		w.checkNoLeaks(t)
	}
}

func TestOneCloseAtATime(t *testing.T) {
	w, _ := newCluster(2)
	c := w.open(1)
	c.hold(t, "x")
	first := c.start(&lockv1.CloseSessionRequest{})
	if f := c.rejection(c.closeByTag()); reason.Of(f) != reason.LimitReached || f.Detail.RetryAfterMs == 0 {
		t.Errorf("the second close: got %v, want a retryable LIMIT_REACHED", f)
	}
	if r := c.await(t, first); r.GetClose() == nil {
		t.Errorf("the first close: got %v", r)
	}
	if r := c.do(t, c.closeByTag()); r.GetClose() == nil {
		t.Errorf("a later close: got %v", r)
	}
	w.checkEmpty(t)
}

// A half-closed stream receives all its replies and then ends with OK.
func TestHalfClosedStreamDrains(t *testing.T) {
	for kind, request := range map[string]func(*streamClient) any{
		"acquire": func(c *streamClient) any { return c.nextAcquire("free", 0) },
		"poll":    func(c *streamClient) any { return c.nextAcquire("held", 7000) },
		"release": func(c *streamClient) any {
			return &lockv1.ReleaseRequest{Name: "held", Token: c.tokens[1], Seq: 1}
		},
		"cancel":    func(*streamClient) any { return &lockv1.CancelRequest{Name: "held", Seq: 1} },
		"KeepAlive": func(c *streamClient) any { return c.byTag() },
		"close":     func(c *streamClient) any { return c.closeByTag() },
		"fast":      func(*streamClient) any { return &lockv1.FastOp{Verb: fast.Describe, Name: "x"} },
	} {
		w, _ := newCluster(1)
		c := w.open(1)
		c.hold(t, "held")
		call := c.start(request(c))
		w.step(Input{Kind: StreamHalfClosed, Stream: c.id})
		if c.ended {
			t.Fatalf("%s: the stream ended before the reply", kind)
		}
		if r := c.await(t, call); r.GetFailure() != nil || !c.ended || c.status != nil {
			t.Errorf("%s: got %v, ended %v with %v; want a result and an end with OK", kind, r, c.ended, c.status)
		}
		w.checkNoLeaks(t)
	}

	w, _ := newCluster(1)
	unused := w.connect(Input{Stream: 1})
	w.step(Input{Kind: StreamHalfClosed, Stream: 1})
	if !unused.ended || unused.status != nil {
		t.Errorf("an unused stream: ended %v with %v, want an end with OK", unused.ended, unused.status)
	}
}

func TestIdleTimeout(t *testing.T) {
	w, _ := newCluster(1)
	active, silent, waiting := w.open(1), w.connect(Input{Stream: 2}), w.open(3)
	active.hold(t, "x")
	waiting.acquire("x", 600_000)
	w.step(Input{Kind: StreamHalfClosed, Stream: waiting.id})
	w.run(route.IdleTimeout - time.Second)
	if silent.ended || waiting.ended {
		t.Fatalf("the streams ended early, with %v and %v", silent.status, waiting.status)
	}
	active.send()
	w.run(2 * time.Second)
	for _, c := range []*streamClient{silent, waiting} {
		if reason.Of(c.status) != reason.StreamIdleTimeout {
			t.Errorf("stream %d: got %v, want STREAM_IDLE_TIMEOUT", c.id, c.status)
		}
	}
	if active.ended {
		t.Fatalf("the stream with a recent frame ended with %v", active.status)
	}
	w.run(route.IdleTimeout)
	if !active.ended {
		t.Error("a stream that became idle later is still open")
	}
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
func (c *streamClient) unanswered() []any {
	requests := slices.Clone(c.unfinished)
	for i, r := range c.requests[1:] {
		if c.finals[uint64(i+2)] == nil {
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
