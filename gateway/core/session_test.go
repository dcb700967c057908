package core

import (
	"fmt"
	"testing"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
)

// newGateway returns another gateway for the same cluster. Each gateway receives its messages only while the test
// drives it.
func (w *sim) newGateway() *sim {
	x := *w
	x.nodes = nil
	for _, n := range w.nodes {
		x.nodes = append(x.nodes, &modelNode{id: n.id, waits: n.waits})
	}
	x.out, x.incomplete, x.blocking = Output{}, map[*Call]bool{}, nil
	x.results, x.streams = map[unaryID][]Reply{}, map[StreamID]*streamClient{}
	x.core = x.newCore()
	return &x
}

// TestUnrelatedShardUnreachable checks that an unreachable shard does not block a session that does not use it.
func TestUnrelatedShardUnreachable(t *testing.T) {
	w := newSim(25, 4, 3)
	w.boot()
	s := w.openSession(t, 1)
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
	w.begin(4, Call{Request: first})
	w.settle()
	for i, r := range []*lockv1.AcquireRequest{
		{SessionId: s2, Name: "y", RequestId: hexID(4), WaitMs: &wait},
		{SessionId: s2, Name: "x", RequestId: hexID(4), WaitMs: &longer},
		{SessionId: s2, Name: "x", RequestId: hexID(4), WaitMs: &wait, Mode: lockv1.Mode_MODE_SHARED},
		{SessionId: s2, Name: "x", RequestId: hexID(4), WaitMs: &wait, Options: &lockv1.HoldOptions{LockDelayMs: 1}},
	} {
		if a := w.call(t, unaryID(10+i), r); reason.Of(a.Failure) != reason.RequestIDReused ||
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

// TestRevokeTimeout checks that RevokeSession and CloseSession name the shard on which they time out.
func TestRevokeTimeout(t *testing.T) {
	w := newSim(29, 2, 3)
	w.boot()
	s := w.openSession(t, 1)
	id, _ := plainSessions{}.Verify(s)
	for i := range 2 {
		if a := w.call(t, unaryID(2+i), &lockv1.AcquireRequest{SessionId: s, Name: nameIn(w, uint32(i+1)),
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

func TestWaitersDoNotStarveKeepAlive(t *testing.T) {
	w := newSim(30, 1, 3)
	w.core.pools = newPools(Limits{Calls: 10 * CostlyCallUnits}.WithDefaults())
	w.boot()
	holder, waiter, wait := w.openUnary(t).token, w.openUnary(t).token, uint64(20_000)
	w.call(t, 1, &lockv1.AcquireRequest{SessionId: holder, Name: "x", RequestId: hexID(1)})
	for id := range unaryID(10) {
		q := &lockv1.AcquireRequest{SessionId: waiter, Name: "x", RequestId: hexID(uint64(id)), WaitMs: &wait}
		w.begin(10+id, Call{Request: q})
	}
	if a := w.call(t, 2, &lockv1.KeepAliveRequest{SessionId: holder}); a.Failure != nil {
		t.Error(a.Failure)
	}
}
