package core

import (
	"testing"
	"time"

	"github.com/mortise-lock/mortise/gateway/core/internal/route"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/proto/fast"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
)

// respondFast responds to the oldest request at a node.
func (w *sim) respondFast(n *modelNode, ok bool) {
	resp := &nodev1.Response{Id: n.in[0].Id, Result: &nodev1.Response_Fast{Fast: &lockv1.FastResult{Ok: ok}}}
	n.in = n.in[1:]
	w.step(Input{Kind: NodeFrame, Node: n.id, Response: &nodev1.ExchangeResponse{Responses: []*nodev1.Response{resp}}})
}

func TestFastOpValidation(t *testing.T) {
	w := newSim(1, 1, 1)
	w.boot()
	c := w.open(1)
	for field, op := range map[string]*lockv1.FastOp{
		"name":   {Verb: fast.Acquire, Token: 1},
		"verb":   {Name: "x", Token: 1},
		"token":  {Verb: fast.Release, Name: "x"},
		"ttl_ms": {Verb: fast.Extend, Name: "x", Token: 1, TtlMs: 1 << 63},
	} {
		if f := c.rejection(op); f.GetDetail().GetField() != field {
			t.Errorf("%v: got %v, want a rejection of %s", op, f, field)
		}
	}
	if f := w.call(t, 1, &lockv1.DescribeRequest{Name: "x", Tier: 3}).Failure; f.GetDetail().GetField() != "tier" {
		t.Errorf("unknown tier: %v", f)
	}
}

// No quota rejects an extend or a release, so those with an obsolete token are reported.
func TestObsoleteFastTokensAreWasted(t *testing.T) {
	w, _ := newCluster(1)
	c, n := w.open(1), w.nodes[0]
	frame := new(nodev1.ExchangeResponse)
	for _, ok := range []bool{false, true} {
		for verb := fast.Acquire; verb <= fast.Describe; verb++ {
			c.start(&lockv1.FastOp{Verb: verb, Name: "x", Token: 1})
			frame.Responses = append(frame.Responses, &nodev1.Response{
				Id: n.in[len(n.in)-1].Id, Result: &nodev1.Response_Fast{Fast: &lockv1.FastResult{Ok: ok}},
			})
		}
	}
	var out Output
	w.core.Step(&Input{Kind: NodeFrame, Node: n.id, Response: frame}, w.now, &out)
	if len(out.Streams) != 1 || len(out.Streams[0].Replies) != 8 || out.Streams[0].Wasted != 2 {
		t.Errorf("got %+v, want one frame with eight replies, of which two are wasted", out.Streams)
	}
}

// Slow fast operations shed fast acquires, and nothing else.
func TestFastQueueShedsOnlyFastAcquires(t *testing.T) {
	w := newSim(1, 1, 1)
	w.boot()
	c, n := w.open(1), w.nodes[0]
	acquire := &lockv1.FastOp{Verb: fast.Acquire, Name: "x", Token: 1}
	for range 4 * route.MinInFlight {
		if f := c.rejection(acquire); f != nil {
			t.Fatalf("a burst was rejected: %v", f)
		}
	}
	for range 4 {
		w.now += 2 * route.TargetLatency
		w.respondFast(n, true)
	}
	if f := c.rejection(acquire); reason.Of(f) != reason.Overloaded {
		t.Errorf("fast acquire: %v, want OVERLOADED", f)
	}
	if f := c.rejection(&lockv1.FastOp{Verb: fast.Extend, Name: "x", Token: 1}); f != nil {
		t.Errorf("fast extend: %v", f)
	}
	c.acquire("strict", 0)
	if n.in[len(n.in)-1].GetAcquire() == nil {
		t.Error("the strict acquire was not forwarded")
	}
	if routes := w.core.routes; routes.Busy() || routes.Shards[0].Congested() {
		t.Error("fast operations tripped the overload signal")
	}
	w.now += FastTimeout
	w.step(Input{Kind: Tick})
	if w.core.Stats().FastOps != 0 || c.rejection(acquire) != nil {
		t.Errorf("no recovery after the timeout: %+v", w.core.Stats())
	}
}

func TestFastOpsAreBounded(t *testing.T) {
	w := newSim(1, 1, 1)
	w.core = New(Config{Tokens: plainSessions{}, Random: w.rng.Uint64, ExternalFast: true})
	w.boot()
	var last *lockv1.Failure
	c := w.open(1)
	for last == nil {
		last = c.rejection(&lockv1.FastOp{Verb: fast.Extend, Name: "x", Token: 1})
	}
	w.step(Input{Kind: StreamClosed, Stream: c.id})
	if last.Detail.LimitName != "upkeep_fast_ops" || w.core.Stats().FastOps != maxFastOps*4/5 {
		t.Errorf("%d operations in progress, then %v", w.core.Stats().FastOps, last)
	}
	for id := range uint64(maxFastOps) {
		w.step(Input{Kind: FastDone, Fast: &FastReply{ID: id + 1, Result: &lockv1.FastResult{}}})
	}
	w.checkNoLeaks(t)
}

// A shard without a leader must not use up the limit that its names share with those of healthy shards.
func TestFastAcquiresWithoutLeaderAreBounded(t *testing.T) {
	w := newSim(1, 1, 1)
	w.boot()
	c := w.open(1)
	w.step(Input{Kind: NodeDown, Node: w.nodes[0].id})
	var f *lockv1.Failure
	for f == nil {
		f = c.rejection(&lockv1.FastOp{Verb: fast.Acquire, Name: "x", Token: 1})
	}
	if parked := w.core.Stats().FastOps; reason.Of(f) != reason.NoLeader || parked != 256 {
		t.Errorf("%d acquires are parked, then %v", parked, f)
	}
}

// A grant that its caller can neither receive nor recover is released.
func TestFastGrantAfterDisconnect(t *testing.T) {
	for _, generatedID := range []bool{true, false} {
		w := newSim(1, 1, 1)
		w.boot()
		n := w.nodes[0]
		w.step(Input{Kind: CallStarted, Call: 1, Caller: "c", GeneratedID: generatedID,
			Request: &lockv1.AcquireRequest{Name: "x", Tier: lockv1.Tier_TIER_FAST, RequestId: hexID(1)}})
		token := n.in[0].GetFast().Token
		w.now += time.Millisecond
		w.step(Input{Kind: CallDisconnected, Call: 1})
		w.respondFast(n, true)
		released := len(n.in) == 1 && n.in[0].GetFast().Verb == fast.Release && n.in[0].GetFast().Token == token
		if released != generatedID {
			t.Errorf("generated request ID %v: the node received %v", generatedID, n.in)
		}
	}
}
