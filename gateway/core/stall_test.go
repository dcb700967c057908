package core

import (
	"testing"
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
)

// acquireFailFast starts a unary acquire, and returns a function that reports whether it has failed with SHARD_STALLED.
func acquireFailFast(w *sim, c *streamClient, name string) (stalled func() bool) {
	w.calls++
	id := w.calls
	w.begin(id, Call{FailFast: true, Request: &lockv1.AcquireRequest{
		SessionId: c.token, Name: name, RequestId: hexID(uint64(id)), WaitMs: new(uint64(10_000)),
	}})
	return func() bool {
		return len(w.results[id]) > 0 && reason.Of(w.results[id][0].Failure) == reason.ShardStalled
	}
}

func TestSilentShardIsStalledUntilItResponds(t *testing.T) {
	w := newSim(1, 1, 1)
	w.boot()
	c, n := w.open(1), w.nodes[0]
	first := acquireFailFast(w, c, "a")
	w.now += time.Second
	if second := acquireFailFast(w, c, "b"); first() || !second() || len(n.in) != 1 {
		t.Fatalf("stalled: %t and %t, with %d requests at the node", first(), second(), len(n.in))
	}
	w.settle()
	w.now += time.Second
	if acquireFailFast(w, c, "c")() {
		t.Error("an idle shard is stalled")
	}
}

// A client sends no cancel after SHARD_STALLED, so an acquire that may have had an effect must not get it (P6).
func TestFrozenNameIsStalledOnlyWithoutEffect(t *testing.T) {
	waiting := &nodev1.AcquireResult{State: &nodev1.AcquireResult_Waiting{Waiting: &nodev1.Waiting{}}}
	for name, earlier := range map[string]*nodev1.Response{
		"first response": nil,
		"unknown result": reject(codes.Unavailable, reason.OutcomeUnknown),
		"queued":         {Result: &nodev1.Response_Acquire{Acquire: waiting}},
	} {
		w := newSim(1, 1, 1)
		w.boot()
		stalled, n := acquireFailFast(w, w.open(1), "a"), w.nodes[0]
		respond := func(r *nodev1.Response) {
			r.Id = n.in[len(n.in)-1].Id
			frame := &nodev1.ExchangeResponse{Responses: []*nodev1.Response{r}}
			w.step(Input{Kind: NodeFrame, Node: n.id, Response: frame})
			w.now += 100 * time.Millisecond
			w.step(Input{Kind: Tick})
		}
		if earlier != nil {
			respond(earlier)
		}
		respond(reject(codes.Unavailable, reason.Frozen))
		if stalled() != (earlier == nil) {
			t.Errorf("%s: stalled is %t", name, stalled())
		}
	}
}
