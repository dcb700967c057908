package core

import (
	"fmt"
	"slices"
	"testing"

	"github.com/mortise-lock/mortise/gateway/core/internal/route"
	"github.com/mortise-lock/mortise/proto/fast"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc/codes"
)

// twoClients returns clients of different accounts, both registered in the only shard.
func twoClients(t *testing.T) (w *sim, greedy, modest *client) {
	w = newSim(1, 1, 1)
	w.boot()
	greedy, modest = w.open(1), w.open(2)
	greedy.hold(t, "greedy")
	modest.hold(t, "modest")
	return w, greedy, modest
}

func acquiredNames(requests []*nodev1.Request) (names []string) {
	for _, q := range requests {
		names = append(names, q.GetAcquire().GetName())
	}
	return names
}

func TestAccountOfRequests(t *testing.T) {
	w := newSim(1, 1, 1)
	w.boot()
	session := w.call(t, 1, &lockv1.OpenSessionRequest{Client: "name"}).Response.(*lockv1.OpenSessionResponse).SessionId
	for i, c := range []struct {
		request any
		owner   shard.Owner
		want    string
	}{
		{&lockv1.DescribeRequest{Name: "x"}, 0, "caller"},
		{&lockv1.AcquireRequest{SessionId: session, Name: "x", Seq: 1}, 0, "name"},
		{&lockv1.AcquireRequest{SessionId: session, Name: "x", Seq: 2}, 1, "caller"},
		{&lockv1.KeepAliveRequest{SessionId: session}, 0, "name"},
		{&lockv1.KeepAliveRequest{SessionId: session, Holds: []*lockv1.HoldRef{{Name: "x", Token: 1}}}, 0, "name"},
		{&lockv1.CloseSessionRequest{SessionId: session, Names: []string{"x"}}, 0, "name"},
	} {
		w.step(Input{Kind: CallStarted, Call: CallID(i + 2), Caller: "caller", Owner: c.owner, Request: c.request})
		if got := w.nodes[0].in[i].Account; got != c.want {
			t.Errorf("%T of owner %d is charged to %q, want %q", c.request, c.owner, got, c.want)
		}
	}
}

func TestBackoffDelaysOnlyItsAccount(t *testing.T) {
	for name, refuse := range map[string]func(*sim, *nodev1.Request){
		"outbox": func(w *sim, q *nodev1.Request) { w.core.Requeue([]*nodev1.Request{q}, w.now) },
		"shard": func(w *sim, q *nodev1.Request) {
			r := reject(codes.ResourceExhausted, reason.ShardOverloaded)
			r.Id = q.Id
			frame := &nodev1.ExchangeResponse{Responses: []*nodev1.Response{r}}
			w.step(Input{Kind: NodeFrame, Node: 1, Response: frame})
		},
	} {
		w, greedy, modest := twoClients(t)
		n := w.nodes[0]
		greedy.send(&lockv1.SessionOp{Op: &lockv1.SessionOp_Cancel{Cancel: &lockv1.CancelOp{Seq: 9, Name: "x"}}})
		refuse(w, n.in[0])
		n.in = nil
		greedy.acquire("later", 0)
		modest.acquire("other", 0)
		w.now += route.MaxBackoff
		w.step(Input{Kind: Tick})
		if got := acquiredNames(n.in); !slices.Equal(got, []string{"other", "", "later"}) {
			t.Errorf("%s: sent %q, want the other account's acquire, the cancel and the later acquire", name, got)
		}
	}
}

func TestShedOnlyTheCause(t *testing.T) {
	w, greedy, modest := twoClients(t)
	n := w.nodes[0]
	for i := range 2 * route.MinInFlight {
		greedy.acquire(fmt.Sprint(i), 0)
	}
	for i := range 2 {
		w.now += 2 * route.TargetLatency
		w.serve(n, n.in[i])
		w.step(Input{Kind: NodeFrame, Node: n.id, Response: n.out[len(n.out)-1]})
	}
	for _, c := range []*client{greedy, modest} {
		n.in = nil
		c.acquire("new", 0)
		c.poll()
		c.sendFast(&lockv1.FastOp{Verb: fast.Acquire, Name: "new", Token: 1})
		if want := map[*client]int{modest: 2}[c]; len(n.in) != want {
			t.Errorf("client %d: %d of a strict and a fast acquire were forwarded, want %d", c.id, len(n.in), want)
		}
	}
}

// An earlier copy of a resent acquire may hold or wait, so the client must not take its rejection as definite.
func TestResentAcquireOverLimitIsAmbiguous(t *testing.T) {
	w, c, _ := twoClients(t)
	w.core.pools.ops.Capacity = 1
	c.acquire("greedy", 60_000)
	c.names[9] = "x"
	op := c.acquireOp(9, 0)
	op.GetAcquire().Resent = true
	c.send(op)
	if f := c.poll()[0].GetEnded().GetFailure(); codes.Code(f.GetCode()) != codes.Unavailable {
		t.Errorf("got %v, want UNAVAILABLE", f)
	}
}
