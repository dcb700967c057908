package core

import (
	"fmt"
	"testing"

	"github.com/mortise-lock/mortise/internal/tenancy/share"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// fullGateway returns a gateway whose streams are used up by the sessions of another, as after a late renewal.
func fullGateway(t *testing.T, limits Limits) (*arrivals, []*streamClient) {
	a := &arrivals{t: t, w: newSim(1, 1, 1)}
	a.w.core = New(Config{Tokens: plainSessions{}, Random: a.w.rng.Uint64, Limits: limits})
	a.w.boot()
	other := a.w.newGateway()
	other.boot()
	var sessions []*streamClient
	for id := range StreamID(limits.Streams() * share.Ratio / (share.Ratio + 1)) {
		c := a.attach(other.openAs(id, "fleet"))
		c.hold(t, fmt.Sprint("lock/", id))
		sessions = append(sessions, c)
	}
	return a, sessions
}

func (c *streamClient) mustRenew(t *testing.T) {
	t.Helper()
	if r := c.do(t, c.byTag()); len(r.GetKeepAlive().GetRenewedTags()) != 1 {
		t.Fatalf("got %v, want the tag renewed", r)
	}
}

// A stream beyond the limit serves its calls, and then ends.
func TestStreamBeyondTheLimit(t *testing.T) {
	a, sessions := fullGateway(t, Limits{Sessions: 5})
	for name, use := range map[string]func(c *streamClient){
		"renewal": func(c *streamClient) { c.mustRenew(t) },
		"acquire": func(c *streamClient) { c.hold(t, "x") },
		"fast":    func(c *streamClient) { c.do(t, fastAcquire("x", 1)) },
		"invalid": func(c *streamClient) { c.start(&lockv1.AcquireRequest{}) },
		"several": func(c *streamClient) {
			c.send(&lockv1.AcquireRequest{}, c.byTag(), c.nextAcquire("y", 0))
			a.w.settle()
			if len(c.finals) != 3 {
				t.Errorf("got %v, want a reply to each of three calls", c.finals)
			}
		},
	} {
		c := a.attach(sessions[0])
		if c.ended {
			t.Fatalf("%s: the stream was rejected with %v", name, c.status)
		}
		use(c)
		if c.status.GetDetail().GetLimitName() != "streams" {
			t.Errorf("%s: got the status %v after the last reply, want the limit of streams", name, c.status)
		}
	}
	if n := len(a.w.core.streams); n != len(sessions) {
		t.Errorf("got %d streams, want the %d within the limit", n, len(sessions))
	}
	for _, p := range a.w.core.pools.all() {
		if p.limit != "streams" && p.Used() != 0 {
			t.Errorf("%d units of %s are still charged", p.Used(), p.limit)
		}
	}
}

// The streams beyond the limit are bounded too, and those that wait for a lock leave room for those that renew.
func TestStreamsBeyondTheLimitAreBounded(t *testing.T) {
	const calls, accountShare = 10, 8
	a, sessions := fullGateway(t, Limits{Sessions: 5, Calls: calls * CostlyCallUnits})
	for range 3 * calls {
		a.attach(sessions[0]).acquire("lock/1", 60_000)
	}
	if n := len(a.w.core.streams) - len(sessions); n != accountShare {
		t.Errorf("%d further streams wait, want %d", n, accountShare)
	}
	a.attach(sessions[1]).mustRenew(t)
	if f := a.attach(sessions[1]).do(t, &lockv1.CancelRequest{Name: "x", Seq: 2}).GetFailure(); f != nil {
		t.Errorf("a cancel failed with %v", f)
	}
	for range 3 * calls {
		a.last++
		a.w.connectAs(StreamID(a.last), "fleet", 0)
	}
	if n := len(a.w.core.streams) - len(sessions); n != 2*accountShare {
		t.Errorf("%d further streams wait or are silent, want %d", n, 2*accountShare)
	}
}

// An account's sessions count only up to its share, however many of them have come from other gateways.
func TestAttachedSessionsLeaveRoomForOtherAccounts(t *testing.T) {
	const limit = 100
	a, sessions := fullGateway(t, Limits{Sessions: limit})
	admitted := 0
	for range limit {
		if a.open() == 0 {
			admitted++
		}
	}
	if want := limit / (share.Ratio + 1); admitted != want {
		t.Errorf("%d sessions of other accounts were admitted, want %d", admitted, want)
	}
	// The later sessions take the place of the earlier ones.
	a.w.run(lockv1.DefaultTTL)
	if n, _ := a.w.core.Sessions(); n != 0 {
		t.Errorf("%d unused sessions count", n)
	}
	for _, c := range sessions[len(sessions)/2:] {
		c.start(c.byTag())
	}
	if a.openUnary("fleet") == 0 {
		t.Error("the account got a session beyond its share")
	}
}

// Calls that wait for a shard cannot displace a KeepAlive.
func TestPendingCallsDoNotStarveRenewals(t *testing.T) {
	w := newSim(1, 1, 1)
	w.core.pools = newPools(Limits{Calls: 10 * CostlyCallUnits}.WithDefaults())
	w.boot()
	c := w.open(1)
	c.hold(t, "x")
	for seq := range uint64(10) {
		w.start(&lockv1.CancelRequest{SessionId: c.token, Name: "y", Seq: 2 + seq})
	}
	sendCancels(c, 10*CostlyCallUnits)
	if f := c.rejection(c.byTag()); f != nil {
		t.Errorf("a renewal on a stream failed with %v", f)
	}
	if f := w.call(t, 1, &lockv1.KeepAliveRequest{SessionId: c.token, Tags: c.byTag().Tags}).Failure; f != nil {
		t.Errorf("a unary renewal failed with %v", f)
	}
}

// The silent streams of one address, such as that of a proxy, do not cost its other clients their streams (G15).
func TestStreamGetsSlotOfItsClientName(t *testing.T) {
	w, _ := newCluster(1)
	w.core.pools.streams.Capacity = 10
	for id := range StreamID(10) {
		w.connectAs(id, "proxy", 0)
	}
	c := w.connectAs(10, "proxy", 0)
	c.start(&lockv1.OpenSessionRequest{Client: "c"})
	c.hold(t, "x")
	if c.ended || w.core.pools.streams.UsedBy("c") != 1 {
		t.Errorf("the stream has no slot; its status is %v", c.status)
	}
}

// A stream must not remain without a slot for a call that was not charged for the stream (G14).
func TestStreamWithCallsKeepsItsSlot(t *testing.T) {
	a, sessions := fullGateway(t, Limits{Sessions: 5})
	c := a.attach(sessions[0])
	a.w.down(a.w.nodes[0])
	c.start(&lockv1.DescribeRequest{Name: "x"})
	c.start(&lockv1.AcquireRequest{})
	if open, charged := len(a.w.core.streams), a.w.core.Stats().Streams; c.ended || open != charged {
		t.Errorf("%d streams are open and %d charged; the status is %v", open, charged, c.status)
	}
}
