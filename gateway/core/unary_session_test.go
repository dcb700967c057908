package core

import (
	"fmt"
	"testing"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/proto/reason"
)

// newGateway returns another gateway for the same cluster. Each gateway receives its messages only while the test
// drives it.
func (w *sim) newGateway() *sim {
	x := *w
	x.nodes = nil
	for _, n := range w.nodes {
		x.nodes = append(x.nodes, &modelNode{id: n.id, waits: n.waits, pushFor: n.pushFor})
	}
	x.out = Output{}
	x.results = map[CallID][]CallResult{}
	x.core = x.newCore()
	return &x
}

// TestEndedSessionStaysEnded checks that the token of a closed, revoked or expired session cannot be used again: in any
// shard, through any gateway, and even after the shards have dropped their records of the session.
func TestEndedSessionStaysEnded(t *testing.T) {
	for _, how := range []string{
		"closed", "closed unused", "closed elsewhere", "revoked", "revoked elsewhere", "expired",
	} {
		for _, registered := range []int{1, 3} {
			t.Run(fmt.Sprint(how, registered), func(t *testing.T) {
				w := newSim(21, 4, 3)
				w.boot()
				s := w.openAt(1)
				id, _ := plainSessions{}.Verify(s)
				next := CallID(10)
				call := func(g *sim, req any) CallResult {
					next++
					g.now = max(g.now, w.now)
					a := g.call(t, next, req)
					w.now = max(g.now, w.now)
					return a
				}
				acquire := func(g *sim, name string, rid uint64) CallResult {
					return call(g, &lockv1.AcquireRequest{SessionId: s, Name: name, RequestId: hexID(rid)})
				}
				if how == "closed unused" {
					registered = 0
				}
				for i := range registered {
					if a := acquire(w, nameIn(w, uint32(i+1)), uint64(i)); a.Failure != nil {
						t.Fatal(a.Failure)
					}
				}
				other := w.newGateway()
				other.now = w.now
				other.boot()
				g := w
				if how == "closed elsewhere" || how == "revoked elsewhere" {
					g = other
				}
				switch how {
				case "expired":
					w.settleFor(13 * time.Second)
					for _, sh := range w.shards {
						for _, r := range sh.regs {
							sh.end(r, lockv1.LostReason_LOST_REASON_EXPIRED)
						}
						w.notify(sh)
					}
				case "revoked", "revoked elsewhere":
					a := call(g, &lockv1.RevokeSessionRequest{Id: fmt.Sprintf("%x", id.Session[:]), Reason: "test"})
					r, _ := a.Response.(*lockv1.RevokeSessionResponse)
					if r.GetHoldsReleased() != uint64(registered) || len(r.GetReleased()) != registered ||
						r.GetShards() != uint32(registered) || r.GetClient() == "" {
						t.Errorf("revoke: %v", a)
					}
				default:
					if a := call(g, &lockv1.CloseSessionRequest{SessionId: s}); a.Failure != nil {
						t.Fatal(a.Failure)
					}
				}
				w.settle()
				w.checkEmpty(t)
				check := func(g *sim, remembered bool) {
					t.Helper()
					for i := range w.shards {
						a := acquire(g, nameIn(w, uint32(i+1)), uint64(i))
						if reason.Of(a.Failure) != reason.SessionEnded || a.Failure.Detail.Field != "session_id" {
							t.Errorf("acquire in shard %d: %v", i+1, a)
						}
					}
					ka := call(g, &lockv1.KeepAliveRequest{SessionId: s})
					if loses := how != "closed" && how != "closed unused" && how != "closed elsewhere"; loses &&
						remembered {
						r, _ := ka.Response.(*lockv1.KeepAliveResponse)
						if r == nil || r.Renewed || r.LeaseForMs != 0 || len(r.Lost) != registered {
							t.Errorf("keep-alive: %v, want %d lost", ka, registered)
						}
					} else if reason.Of(ka.Failure) != reason.SessionEnded {
						t.Errorf("keep-alive: %v", ka)
					}
					if a := call(g, &lockv1.ReleaseRequest{SessionId: s, Name: "x", Token: 5}); reason.Of(a.Failure) !=
						reason.SessionEnded {
						t.Errorf("release: %v", a)
					}
					// A cancel must succeed in a shard that has recorded the session's end, because the
					// session cannot register there again. Other shards cannot rule out a delayed acquire.
					if a := call(g, &lockv1.CancelRequest{SessionId: s, Name: nameIn(w, 1),
						RequestId: hexID(9)}); a.Failure != nil &&
						(registered > 0 && remembered || reason.Of(a.Failure) != reason.SessionEnded) {
						t.Errorf("cancel: %v", a)
					}
					// Only the first gateway is checked, because the repeated close below may leave a record
					// in this shard.
					if a := call(g, &lockv1.CancelRequest{SessionId: s, Name: nameIn(w, 4),
						RequestId: hexID(9)}); g == w && registered > 0 && reason.Of(a.Failure) != reason.SessionEnded {
						t.Errorf("cancel in an unused shard: got %v, want SESSION_ENDED", a)
					}
					if a := call(g, &lockv1.CloseSessionRequest{SessionId: s}); a.Failure != nil {
						t.Errorf("close: %v", a)
					}
					g.step(Input{
						Kind: CallUndelivered, Request: &lockv1.AcquireRequest{
							SessionId: s, Name: "x", RequestId: hexID(9),
						},
					})
					g.settle()
					for _, sh := range w.shards {
						for _, r := range sh.regs {
							if r.live {
								t.Errorf("the session registered again in shard %d", sh.id)
							}
						}
					}
				}
				check(w, true)
				check(other, true)
				third := w.newGateway()
				third.now = w.now
				third.boot()
				check(third, true)
				// Drop all records of the session from the shards and use a new gateway.
				for _, sh := range w.shards {
					clear(sh.regs)
				}
				w.now += 20 * time.Minute
				late := w.newGateway()
				late.now = w.now
				late.boot()
				check(late, false)
				for _, g := range []*sim{w, other, late} {
					g.now = max(g.now, w.now)
					g.settleFor(5 * time.Minute)
					g.checkNoLeaks(t)
				}
			})
		}
	}
}

// TestKeepAliveReportsLosses checks that KeepAlive returns renewed=false once per loss, lists the loss for one TTL,
// and keeps renewing the remaining holds.
func TestKeepAliveReportsLosses(t *testing.T) {
	w := newSim(22, 4, 3)
	w.boot()
	s := w.openAt(3)
	for i := range 3 {
		if a := w.call(t, CallID(2+i), &lockv1.AcquireRequest{SessionId: s, Name: nameIn(w, uint32(i+1)),
			RequestId: hexID(uint64(i))}); a.Failure != nil {
			t.Fatal(a.Failure)
		}
	}
	next := CallID(10)
	keepAlive := func(g *sim) *lockv1.KeepAliveResponse {
		t.Helper()
		next++
		a := g.call(t, next, &lockv1.KeepAliveRequest{SessionId: s})
		if a.Failure != nil {
			t.Fatal(a.Failure)
		}
		return a.Response.(*lockv1.KeepAliveResponse)
	}
	if r := keepAlive(w); !r.Renewed || r.LeaseForMs < 9000 || len(r.Lost) != 0 {
		t.Fatalf("before any loss: got %v, want a renewal", r)
	}
	for _, push := range []bool{true, false} {
		sh := w.shards[0]
		if !push {
			sh = w.shards[1]
		}
		for _, r := range sh.regs {
			sh.end(r, lockv1.LostReason_LOST_REASON_EXPIRED)
		}
		if !push {
			sh.ended = nil // drop the push
		}
		w.notify(sh)
		w.settle()
		if r := keepAlive(w); r.Renewed || r.LeaseForMs < 9000 || len(r.Lost) == 0 ||
			r.Lost[len(r.Lost)-1].Name != nameIn(w, sh.id) {
			t.Errorf("first report: got %v, want the loss and renewed=false", r)
		}
		if r := keepAlive(w); r.Renewed || r.LeaseForMs < 9000 || len(r.Lost) == 0 {
			t.Errorf("second report: got %v, want the loss and renewed=false", r)
		}
		// Another gateway reports it too, since the first responses may have been lost.
		g := w.newGateway()
		g.boot()
		for range 2 {
			if r := keepAlive(g); r.Renewed || r.LeaseForMs < 9000 || len(r.Lost) != 1 {
				t.Errorf("another gateway: got %v, want the loss and renewed=false", r)
			}
		}
		w.settleFor(11 * time.Second)
		if r := keepAlive(w); !r.Renewed || len(r.Lost) != 0 {
			t.Errorf("after a TTL: %v", r)
		}
	}
}

// The root shard's link to another shard goes from active to idle to removed, and the session can use that
// shard again afterwards.
func TestLinkLifecycle(t *testing.T) {
	w := newSim(23, 2, 3)
	w.boot()
	s, name := w.openAt(1), nameIn(w, 2)
	root := w.shards[0].liveRegs()[0]
	expect := func(call CallID, want string) {
		t.Helper()
		if a := w.call(t, call,
			&lockv1.KeepAliveRequest{SessionId: s}); !a.Response.(*lockv1.KeepAliveResponse).Renewed {
			t.Fatalf("KeepAlive: %v", a)
		}
		got := "removed"
		if len(root.links) == 2 {
			got = map[bool]string{true: "active", false: "idle"}[root.links[1].Active]
		}
		if got != want {
			t.Fatalf("call %d: link is %s, want %s", call, got, want)
		}
	}
	w.call(t, 1, &lockv1.AcquireRequest{SessionId: s, Name: name, RequestId: hexID(1)})
	expect(2, "active")
	w.call(t, 3, &lockv1.CancelRequest{SessionId: s, Name: name, RequestId: hexID(1)})
	expect(4, "idle")
	w.shards[1].end(w.shards[1].liveRegs()[0], lockv1.LostReason_LOST_REASON_IDLE)
	expect(5, "idle") // a Register may be in flight
	w.settleFor(11 * time.Minute)
	expect(6, "removed")
	w.call(t, 7, &lockv1.AcquireRequest{SessionId: s, Name: name, RequestId: hexID(2)})
	expect(8, "active")
}

// A KeepAlive sends one request per shard that the session uses, even at a gateway that has never seen the session.
func TestKeepAliveSendsOneRequestPerShard(t *testing.T) {
	w := newSim(24, 64, 9)
	w.boot()
	s := w.openAt(1)
	w.call(t, 2, &lockv1.AcquireRequest{SessionId: s, Name: nameIn(w, 2), RequestId: hexID(2)})
	g, n := w.newGateway(), 0
	g.boot()
	g.observe = func(any) { n++ }
	if g.call(t, 3, &lockv1.KeepAliveRequest{SessionId: s}); n != 2 {
		t.Errorf("%d requests, want 2", n)
	}
}

// TestUnrelatedShardUnreachable checks that an unreachable shard does not block a session that does not use it.
func TestUnrelatedShardUnreachable(t *testing.T) {
	w := newSim(25, 4, 3)
	w.boot()
	s := w.openAt(2)
	g := w.newGateway()
	g.boot()
	g.down(g.nodes[2]) // the leader of shard 3
	if a := g.call(t, 2, &lockv1.AcquireRequest{SessionId: s, Name: nameIn(w, 1), RequestId: hexID(2)}); a.Failure !=
		nil {
		t.Errorf("a new session: %v", a)
	}
	g.settleFor(3 * time.Minute)
	g.checkNoLeaks(t)
}

// TestRequestIDReused checks that reusing the request ID of a running acquire with different
// parameters is rejected and does not affect that acquire.
func TestRequestIDReused(t *testing.T) {
	w := newSim(26, 2, 3)
	w.boot()
	s1, s2 := w.openSession(t, 1), w.openSession(t, 2)
	g := w.call(t, 3,
		&lockv1.AcquireRequest{SessionId: s1, Name: "x", RequestId: hexID(3)}).Response.(*lockv1.AcquireResponse)
	wait, longer := uint64(20_000), uint64(21_000)
	first := &lockv1.AcquireRequest{SessionId: s2, Name: "x", RequestId: hexID(4), WaitMs: &wait}
	w.step(Input{Kind: CallStarted, Call: 4, Request: first})
	w.settle()
	for i, r := range []*lockv1.AcquireRequest{
		{SessionId: s2, Name: "y", RequestId: hexID(4), WaitMs: &wait},
		{SessionId: s2, Name: "x", RequestId: hexID(4), WaitMs: &longer},
		{SessionId: s2, Name: "x", RequestId: hexID(4), WaitMs: &wait, Mode: lockv1.Mode_MODE_SHARED},
		{SessionId: s2, Name: "x", RequestId: hexID(4), WaitMs: &wait, LockDelayMs: &wait},
	} {
		if a := w.call(t, CallID(10+i), r); reason.Of(a.Failure) != reason.RequestIDReused ||
			a.Failure.Detail.Field != "request_id" {
			t.Errorf("%v: %v", r, a)
		}
	}
	w.call(t, 20, &lockv1.ReleaseRequest{Name: "x", Token: g.Token})
	w.settle()
	if a := w.results[4]; len(a) != 1 || !a[0].Response.(*lockv1.AcquireResponse).GetGranted() {
		t.Errorf("the first acquire: %v", a)
	}
}

// TestStreamOfAnEndedSession checks that a stream of a revoked session has its acquires rejected, and can
// still be closed.
func TestStreamOfAnEndedSession(t *testing.T) {
	w := newSim(27, 1, 3)
	w.boot()
	a := w.open(1)
	w.reject = func(req *nodev1.Request) *nodev1.Response {
		if req.GetRegister() != nil {
			return &nodev1.Response{Failure: sessionEndedBy(lockv1.LostReason_LOST_REASON_REVOKED, "op", "test")}
		}
		return nil
	}
	a.acquire("x", 0)
	w.settle()
	var ended *lockv1.EndedEvent
	for _, e := range w.events[1] {
		if e.GetEnded() != nil {
			ended = e.GetEnded()
		}
	}
	if reason.Of(ended.GetFailure()) != reason.SessionEnded {
		t.Errorf("the acquire ended with %v", ended)
	}
	w.step(Input{
		Kind: StreamFrame, Stream: 1, Frame: &lockv1.SessionRequest{
			Ops: []*lockv1.SessionOp{{Op: &lockv1.SessionOp_Close{Close: &lockv1.CloseOp{}}}},
		},
	})
	w.settle()
	if !w.streamEnded[1] {
		t.Error("the stream did not end after Close")
	}
	w.checkNoLeaks(t)
}

// TestRevokeTimeout checks that RevokeSession and CloseSession name the shard on which they time out.
func TestRevokeTimeout(t *testing.T) {
	w := newSim(29, 2, 3)
	w.boot()
	s := w.openAt(1)
	id, _ := plainSessions{}.Verify(s)
	for i := range 2 {
		if a := w.call(t, CallID(2+i), &lockv1.AcquireRequest{SessionId: s, Name: nameIn(w, uint32(i+1)),
			RequestId: hexID(uint64(i))}); a.Failure != nil {
			t.Fatal(a.Failure)
		}
	}
	w.down(w.nodes[w.shards[1].leader-1])
	a := w.call(t, 10, &lockv1.RevokeSessionRequest{Id: fmt.Sprintf("%x", id.Session[:]), Reason: "test"})
	r, _ := a.Response.(*lockv1.RevokeSessionResponse)
	if r.GetHoldsReleased() != 1 || fmt.Sprint(r.GetUnreachableShards()) != "[2]" {
		t.Errorf("revoke: %v", a)
	}
	a = w.call(t, 11, &lockv1.CloseSessionRequest{SessionId: s})
	if reason.Of(a.Failure) != reason.NoLeader || a.Failure.Detail.Shard != 2 {
		t.Errorf("close: %v", a)
	}
}

// TestPartialKeepAlive checks that KeepAlive returns a lease but renewed=false while a shard with one of the
// session's holds is unreachable, because that hold may expire.
func TestPartialKeepAlive(t *testing.T) {
	for _, cached := range []bool{true, false} {
		w := newSim(28, 4, 6)
		// Shard 1 lives on nodes 1 to 3, as in another region; the others on 4 to 6.
		for i, sh := range w.m.Shards[1:] {
			nodes := []uint64{4, 5, 6}
			if i == 0 {
				nodes = []uint64{1, 2, 3}
			}
			sh.Replicas = nil
			for k, n := range nodes {
				sh.Replicas = append(sh.Replicas, &placementv1.Replica{Id: uint64(10*i + k + 1), Node: n})
			}
			w.shards[i].leader = nodes[i%3]
		}
		w.boot()
		s := w.openAt(3)
		g := w
		for i := range 2 {
			if a := w.call(t, CallID(2+i), &lockv1.AcquireRequest{SessionId: s, Name: nameIn(w, uint32(i+1)),
				RequestId: hexID(uint64(i))}); a.Failure != nil {
				t.Fatal(a.Failure)
			}
		}
		if !cached {
			g = w.newGateway()
			g.now = w.now
			g.boot()
		}
		for _, n := range g.nodes[:3] {
			g.down(n)
		}
		for i := range 3 {
			a := g.call(t, CallID(10+i), &lockv1.KeepAliveRequest{SessionId: s})
			r, _ := a.Response.(*lockv1.KeepAliveResponse)
			if r == nil || r.Renewed || r.LeaseForMs == 0 {
				t.Errorf("session cached=%v: got %v, want a lease and renewed=false", cached, a)
			}
		}
	}
}

func TestEvictedLossesAreCounted(t *testing.T) {
	for _, unnamed := range []uint64{0, 1} {
		p := &nodev1.ProbeResult{Registration: 1, Epoch: 1, UnnamedLossEpoch: unnamed}
		released := &lockv1.LostHold{Reason: lockv1.LostReason_LOST_REASON_RELEASED_BY_TOKEN}
		for range 2 * maxLosses {
			p.Epoch++
			p.Losses = append(p.Losses, &lockv1.EpochEvent{
				Epoch: p.Epoch, Kind: &lockv1.EpochEvent_Lost{Lost: released},
			})
		}
		var g lossLog
		for range 2 {
			g.add(1, p)
			resp := &lockv1.KeepAliveResponse{}
			if g.report(resp, 0, lockv1.DefaultTTL); len(resp.Lost) != maxLosses ||
				resp.LostUnnamed != maxLosses+unnamed {
				t.Errorf("%d named and %d unnamed, want %d", len(resp.Lost), resp.LostUnnamed, 2*maxLosses+unnamed)
			}
		}
	}
}

func TestRootUnreachable(t *testing.T) {
	w := newSim(29, 2, 3)
	w.boot()
	s, name := w.openAt(2), nameIn(w, 1)
	a := w.call(t, 1, &lockv1.AcquireRequest{SessionId: s, Name: name, RequestId: hexID(1)})
	holds := []*lockv1.HoldRef{{Name: name, Token: a.Response.(*lockv1.AcquireResponse).Token}}
	unused := w.openAt(2)
	w.down(w.nodes[w.shards[1].leader-1])
	for i, session := range []string{s, unused} {
		a = w.call(t, CallID(2+i), &lockv1.KeepAliveRequest{SessionId: session, Holds: holds})
		if r := a.Response.(*lockv1.KeepAliveResponse); (r.LeaseForMs > 0) != (session == s) {
			t.Errorf("KeepAlive %d: %v", i, r)
		}
	}
	if a = w.call(t, 4, &lockv1.CloseSessionRequest{SessionId: s}); reason.Of(a.Failure) != reason.NoLeader {
		t.Errorf("close: %v", a)
	}
	if sortedRegs(w.shards[0])[0].live {
		t.Error("the reachable registration was not closed")
	}
}

func TestWaitersDoNotStarveKeepAlive(t *testing.T) {
	w := newSim(30, 1, 3)
	w.core.pools = newPools(Limits{Calls: 10}.WithDefaults())
	w.boot()
	holder, wait := w.openAt(1), uint64(20_000)
	w.call(t, 1, &lockv1.AcquireRequest{SessionId: holder, Name: "x", RequestId: hexID(1)})
	for id := range CallID(10) {
		q := &lockv1.AcquireRequest{SessionId: w.openAt(1), Name: "x", RequestId: hexID(1), WaitMs: &wait}
		w.step(Input{Kind: CallStarted, Call: 10 + id, Request: q})
	}
	if a := w.call(t, 2, &lockv1.KeepAliveRequest{SessionId: holder}); a.Failure != nil {
		t.Error(a.Failure)
	}
}
