package core

import (
	"testing"
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/proto/fast"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/protobuf/proto"
)

// respondFast responds to the oldest request at a node.
func (w *sim) respondFast(n *modelNode, ok bool) {
	resp := &nodev1.Response{Id: n.in[0].Id, Result: &nodev1.Response_Fast{Fast: &nodev1.FastResult{Ok: ok}}}
	n.in = n.in[1:]
	w.step(Input{Kind: NodeFrame, Node: n.id, Response: &nodev1.ExchangeResponse{Responses: []*nodev1.Response{resp}}})
}

func TestFastOpValidation(t *testing.T) {
	w := newSim(1, 1, 1)
	w.boot()
	c := w.open(1)
	for field, op := range map[string]proto.Message{
		"name":   fastAcquire("", 1),
		"token":  &lockv1.ReleaseRequest{Name: "x", Tier: lockv1.Tier_TIER_FAST},
		"ttl_ms": &lockv1.ExtendRequest{Name: "x", Token: 1, TtlMs: new(uint64(1 << 63))},
	} {
		if f := c.rejection(op); f.GetDetail().GetField() != field {
			t.Errorf("%v: got %v, want a rejection of %s", op, f, field)
		}
	}
	if f := w.call(t, 1, &lockv1.DescribeRequest{Name: "x", Tier: 3}).Failure; f.GetDetail().GetField() != "tier" {
		t.Errorf("unknown tier: %v", f)
	}
}

func TestStrictOnlyFollowsTheMap(t *testing.T) {
	w, _ := newCluster(1)
	c := w.open(1)
	for _, step := range []struct {
		patterns []string
		want     string
	}{
		{[]string{"ledger/*"}, reason.StrictOnly}, {[]string{"ledger/*"}, reason.StrictOnly}, {[]string{"pay/*"}, ""},
		{[]string{"pay/*", "*/1"}, reason.StrictOnly}, {nil, ""},
	} {
		w.nextMap().Settings = &placementv1.Settings{StrictOnly: &placementv1.StrictOnly{Patterns: step.patterns}}
		w.step(Input{Kind: MapUpdate, Map: w.m, Router: hashRouter(1)})
		if f := c.rejection(fastAcquire("ledger/1", 1)); reason.Of(f) != step.want {
			t.Errorf("under %q: got %v, want the reason %q", step.patterns, f, step.want)
		}
	}
}

func TestObsoleteFastTokens(t *testing.T) {
	w, _ := newCluster(1)
	c := w.open(1)
	for _, request := range []proto.Message{
		&lockv1.ExtendRequest{Name: "x", Token: 1},
		&lockv1.ReleaseRequest{Name: "x", Token: 1, Tier: lockv1.Tier_TIER_FAST},
	} {
		for ok, want := range map[bool]string{false: reason.TokenNotCurrent, true: ""} {
			call := c.start(request)
			w.respondFast(w.nodes[0], ok)
			if r := c.finals[call]; r == nil || reason.Of(r.GetFailure()) != want {
				t.Errorf("%T, current %v: got %v", request, ok, r)
			}
		}
	}
}

// A client that has chosen the token can release the hold itself, so the gateway never does (G8).
func TestFastAcquireWithOwnToken(t *testing.T) {
	w, _ := newCluster(1)
	c, n := w.open(1), w.nodes[0]
	both, provisional := fastAcquire("x", 1), fastAcquire("x", 1)
	both.RequestId, provisional.Provisional = hexID(1), true
	for request, field := range map[*lockv1.AcquireRequest]string{
		fastAcquire("x", 0): "token", fastAcquire("x", fast.MaxToken+1): "token",
		both: "request_id", provisional: "seq",
	} {
		if f := c.rejection(request); f.GetDetail().GetField() != field {
			t.Errorf("%v: got %v, want a rejection of %s", request, f, field)
		}
	}

	call := w.start(fastAcquire("x", fast.MaxToken))
	if op := n.in[0].GetFast(); op.Token != fast.MaxToken {
		t.Errorf("the node got %v, want the client's token", op)
	}
	w.respondFast(n, true)
	r := w.await(t, call)
	if grant := success[lockv1.AcquireResponse](t, r); !grant.Granted || grant.Token != fast.MaxToken || r.NeedsUndo() {
		t.Errorf("got %v, want a grant with the client's token that needs no undo", grant)
	}

	c.abort(c.start(fastAcquire("x", 7)))
	if op := n.in[0].GetFast(); op.Token != 7 || op.Client != "client-1" {
		t.Errorf("the node got %v, want the client's token and name", op)
	}
	w.respondFast(n, true)
	if len(n.in) > 0 {
		t.Errorf("after an abort, the node got %v", n.in)
	}
	c.disconnect()
	w.checkNoLeaks(t)
}

func TestFastOpsAreBounded(t *testing.T) {
	w := newSim(1, 1, 1)
	w.core = New(Config{Tokens: plainSessions{}, Random: w.rng.Uint64, ExternalFast: true})
	w.boot()
	var last *lockv1.Failure
	c := w.open(1)
	for last == nil {
		last = c.rejection(&lockv1.ExtendRequest{Name: "x", Token: 1})
	}
	w.step(Input{Kind: StreamClosed, Stream: c.id})
	if last.Detail.LimitName != "upkeep_fast_ops" || w.core.Stats().FastOps != maxFastOps*4/5 {
		t.Errorf("%d operations in progress, then %v", w.core.Stats().FastOps, last)
	}
	for id := range uint64(maxFastOps) {
		w.step(Input{Kind: FastDone, Fast: &FastReply{ID: id + 1, Result: &nodev1.FastResult{}}})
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
		f = c.rejection(fastAcquire("x", 1))
	}
	if parked := w.core.Stats().FastOps; reason.Of(f) != reason.NoLeader || parked != 256 {
		t.Errorf("%d acquires are parked, then %v", parked, f)
	}
	if f := c.rejection(&lockv1.DescribeRequest{Name: "x", Tier: lockv1.Tier_TIER_FAST}); f == nil {
		t.Error("a read is parked too")
	}
	if f := c.rejection(&lockv1.ExtendRequest{Name: "x", Token: 1}); f != nil {
		t.Errorf("an extend got %v", f)
	}
}

// A grant that its caller can neither receive nor recover is released.
func TestFastGrantAfterDisconnect(t *testing.T) {
	for _, generatedID := range []bool{true, false} {
		w := newSim(1, 1, 1)
		w.boot()
		n := w.nodes[0]
		w.begin(1, Call{Request: &lockv1.AcquireRequest{
			Name: "x", Tier: lockv1.Tier_TIER_FAST, RequestId: idUnless(generatedID, 1),
		}})
		token := n.in[0].GetFast().Token
		w.now += time.Millisecond
		w.abort(1)
		w.respondFast(n, true)
		released := len(n.in) == 1 && fast.Verb(n.in[0].GetFast().Verb) == fast.Release &&
			n.in[0].GetFast().Token == token
		if released != generatedID {
			t.Errorf("generated request ID %v: the node received %v", generatedID, n.in)
		}
	}
}
