package core

import (
	"slices"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/gateway/core/internal/route"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"
)

// twoClients returns clients of different accounts, both registered in the only shard.
func twoClients(t *testing.T) (w *sim, greedy, modest *streamClient) {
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
		request proto.Message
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
		w.beginAs(unaryID(i+2), "caller", c.owner, Call{Request: c.request})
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
		greedy.start(&lockv1.CancelRequest{Seq: 9, Name: "x"})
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

func TestOnlyTheCauseWaits(t *testing.T) {
	w, greedy, modest := twoClients(t)
	n := w.nodes[0]
	for range 2 * accountRoom {
		greedy.acquire("flood", 0)
	}
	for _, c := range []*streamClient{greedy, modest} {
		n.in = nil
		c.acquire("new", 0)
		c.start(fastAcquire("new", 1))
		if want := map[*streamClient]int{modest: 2}[c]; len(n.in) != want {
			t.Errorf("client %d: %d of a strict and a fast acquire were forwarded, want %d", c.id, len(n.in), want)
		}
	}
}

// A stream is charged to its address only until its client name is known, and always to an identity.
func TestAccountOfStreams(t *testing.T) {
	w, _ := newCluster(1)
	renewal := &lockv1.KeepAliveRequest{
		SessionId: w.openAs(1, "name").token, Tags: map[string]uint64{tag{1, 1, 1}.String(): 0},
	}
	for i, tc := range []struct {
		first proto.Message
		owner shard.Owner
		want  string
	}{
		{&lockv1.OpenSessionRequest{Client: "name"}, 0, "name"},
		{&lockv1.OpenSessionRequest{Client: "name"}, 1, "caller"},
		{renewal, 0, "name"},
		{renewal, 1, "caller"},
	} {
		p := &w.core.pools.streams
		before := p.UsedBy(tc.want)
		c := w.connectAs(StreamID(2+i), "caller", tc.owner)
		c.start(tc.first)
		c.start(&lockv1.AcquireRequest{SessionId: renewal.SessionId, Name: "x", Seq: 1})
		if got := w.nodes[0].in[i].Account; got != tc.want || p.UsedBy(tc.want) != before+1 || p.Used() != 2 {
			t.Errorf("%T of owner %d: the call is charged to %q, and %q has %d of %d streams",
				tc.first, tc.owner, got, tc.want, p.UsedBy(tc.want), p.Used())
		}
		c.disconnect()
	}
}

// Neither the acquires nor the releases of a session can displace its renewals.
func TestCallsDoNotStarveRenewals(t *testing.T) {
	w := newSim(1, 1, 1)
	w.core.pools = newPools(Limits{Calls: 5}.WithDefaults())
	w.boot()
	c := w.open(1)
	c.hold(t, "x")
	for limit, request := range map[string]func() proto.Message{
		"calls":        func() proto.Message { return c.nextAcquire("x", 60_000) },
		"upkeep_calls": func() proto.Message { return &lockv1.CancelRequest{Name: "x", Seq: 99} },
	} {
		for range 4 {
			if f := c.rejection(request()); f != nil {
				t.Fatalf("%s: got %v within the limit", limit, f)
			}
		}
		if f := c.rejection(request()); f.GetDetail().GetLimitName() != limit {
			t.Errorf("got %v, want the limit %s", f, limit)
		}
	}
	if r := c.do(t, c.byTag()); len(r.GetKeepAlive().GetRenewedTags()) != 1 {
		t.Errorf("got %v, want the tag renewed", r)
	}
}

// A frame full of KeepAlives gets no more than its account's share of the gateway.
func TestKeepAlivesOfStreamsAreBounded(t *testing.T) {
	w := newSim(1, 1, 1)
	w.core.pools = newPools(Limits{Calls: 100}.WithDefaults())
	w.boot()
	greedy, modest := w.open(1), w.open(2)
	greedy.hold(t, "greedy")
	modest.hold(t, "modest")
	greedy.send(slices.Repeat([]proto.Message{greedy.byTag()}, MaxFrameCalls)...)
	if n := len(w.nodes[0].renew); n != 80 {
		t.Errorf("%d renewals were forwarded, want the account's share of 80", n)
	}
	if r := modest.do(t, modest.byTag()); len(r.GetKeepAlive().GetRenewedTags()) != 1 {
		t.Errorf("another account: got %v, want its tag renewed", r)
	}
}

// A wait that the gateway has no room for still collects its grant (P6).
func TestRepeatAtFullGateway(t *testing.T) {
	w := newSim(1, 1, 1)
	w.core.pools = newPools(Limits{Calls: 5}.WithDefaults())
	w.boot()
	holder, c := w.open(1), w.open(2)
	held := holder.hold(t, "x")
	holder.hold(t, "y")
	c.do(t, c.nextAcquire("x", 1000))
	seq := c.seq
	for range 4 {
		c.acquire("y", 60_000)
	}
	w.settleFor(100 * time.Millisecond)

	id := c.start(c.repeatOf(seq))
	if sent := w.nodes[0].in; len(sent) != 1 || sent[0].OverQuota.GetDetail().GetLimitName() != "calls" {
		t.Fatalf("sent %v, want a repeat that the leader rejects unless it knows the acquire", sent)
	}
	if f := c.rejection(c.repeatOf(c.seq)); f.GetDetail().GetLimitName() != "calls" {
		t.Errorf("a repeat beyond the reserve: got %v, want the limit calls", f)
	}
	f := c.await(t, id).GetFailure()
	if codes.Code(f.GetCode()) != codes.Unavailable || reason.Of(f) != reason.LimitReached ||
		f.Detail.RetryAfterMs < 900 || f.Detail.RetryAfterMs > 1000 {
		t.Errorf("got %v, want an inconclusive failure that delays the next poll by about 1 s", f)
	}
	if n := len(c.queued[seq]); n != 2 {
		t.Errorf("two polls got %d interim replies", n)
	}

	id = c.start(&lockv1.AcquireRequest{Name: "unknown", Seq: 99})
	sent := w.nodes[0].in[0]
	w.nodes[0].in = nil
	rejected := &nodev1.ExchangeResponse{Responses: []*nodev1.Response{{Id: sent.Id, Failure: sent.OverQuota}}}
	w.step(Input{Kind: NodeFrame, Node: 1, Response: rejected})
	if d := c.await(t, id).GetFailure().GetDetail(); d.GetLimitName() != "calls" || d.GetShard() == 0 {
		t.Errorf("an acquire that its leader does not know: got %v, want the limit calls and a shard", d)
	}

	holder.await(t, holder.release(held))
	if r := c.do(t, c.repeatOf(seq)); !r.GetAcquire().GetGranted() {
		t.Errorf("got %v, want the grant", r)
	}
}
