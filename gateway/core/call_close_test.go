package core

import (
	"fmt"
	"testing"
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"
)

// A client that misses the notification of its revocation must not be granted a lock in a shard that it had not used.
func TestRevokeFencesUnusedShards(t *testing.T) {
	w := newSim(29, 2, 3)
	w.boot()
	c := w.open(1)
	c.hold(t, nameIn(w, 1))
	id := c.session()
	a := w.call(t, 10, &lockv1.RevokeSessionRequest{Id: fmt.Sprintf("%x", id[:]), Reason: "test"})
	if r, _ := a.Response.(*lockv1.RevokeSessionResponse); r.GetHoldsReleased() != 1 || r.GetShards() != 1 {
		t.Fatalf("revoke: %v, want one hold in one shard", a)
	}
	if r := c.do(t, c.nextAcquire(nameIn(w, 2), 0)); reason.Of(r.GetFailure()) != reason.SessionEnded {
		t.Errorf("acquire after the revocation: got %v, want SESSION_ENDED", r)
	}
	if r := c.do(t, c.closeByTag()); r.GetClose() == nil {
		t.Errorf("close after the revocation: got %v", r)
	}
}

func TestRevokeFencesEveryShardThatItReaches(t *testing.T) {
	w := newSim(29, 4, 3)
	w.boot()
	c := w.open(1)
	c.hold(t, nameIn(w, 1))
	c.hold(t, nameIn(w, 2))
	id := c.session()
	expired, down := w.shards[1], w.shards[3]
	for _, r := range expired.regs {
		expired.end(r, lockv1.LostReason_LOST_REASON_EXPIRED)
	}
	checkFenced := func(shards ...*modelShard) {
		t.Helper()
		for _, s := range shards {
			if e := s.lastEnd(id); e == nil || e.endReason != lockv1.LostReason_LOST_REASON_REVOKED {
				t.Errorf("shard %d has no record of the revocation", s.id)
			}
		}
	}
	revoke := &lockv1.RevokeSessionRequest{Id: fmt.Sprintf("%x", id[:]), Reason: "test"}

	w.elect(down, 0)
	w.begin(10, Call{Request: revoke})
	for len(w.results[10]) == 0 {
		w.run(time.Second)
	}
	if r, _ := w.results[10][0].Response.(*lockv1.RevokeSessionResponse); len(r.GetUnreachableShards()) != 1 {
		t.Fatalf("revoke: %v, want one unreachable shard", w.results[10])
	}
	checkFenced(w.shards[:3]...)

	w.run(time.Minute)
	w.elect(down, 1)
	w.run(10 * time.Second)
	checkFenced(down)
	if a := w.call(t, 11, revoke); codes.Code(a.Failure.GetCode()) != codes.NotFound {
		t.Errorf("repeated revoke: %v, want NOT_FOUND", a)
	}
}

// The destination of a split owns no names while it has one replica. If that replica is lost during a revocation, the
// revocation is complete without it, as it would be if the replica had been lost before.
func TestRevokeSkipsLostNewShard(t *testing.T) {
	w := newSim(1, 3, 3)
	s := w.m.Shards[3]
	s.Replicas, s.BootstrapReplica = s.Replicas[2:], 3
	w.boot()
	c := w.open(1)
	c.hold(t, nameIn(w, 1))
	id := c.session()
	w.reject = func(req *nodev1.Request) *nodev1.Response {
		if req.GetClose() != nil && req.Shard == s.Id {
			return reject(codes.Unavailable, reason.NotLeader)
		}
		return nil
	}
	revoke := &lockv1.RevokeSessionRequest{Id: fmt.Sprintf("%x", id[:]), Reason: "test"}
	w.begin(10, Call{Request: revoke})
	w.run(time.Second)
	if len(w.results[10]) > 0 {
		t.Fatalf("revoke: got %v, want it to wait for the new shard while its node is connected", w.results[10])
	}

	w.down(w.nodes[2])
	w.run(callTimeout)
	r := success[lockv1.RevokeSessionResponse](t, w.results[10][0])
	if r.HoldsReleased != 1 || len(r.UnreachableShards) > 0 {
		t.Errorf("revoke: got %v, want one hold and no unreachable shard", r)
	}
	if n := w.core.Stats().Outstanding; n > 0 {
		t.Errorf("%d requests are outstanding, want none", n)
	}
}

// A revocation outlasts the rejections of a shard, but not Retention.Tombstones. Repeating it adds no work.
func TestRevokeRetriesRejectedSteps(t *testing.T) {
	for outage, want := range map[time.Duration]bool{time.Minute: true, 16 * time.Minute: false} {
		w := newSim(29, 2, 3)
		w.boot()
		c := w.open(1)
		c.hold(t, nameIn(w, 1))
		id := c.session()
		w.reject = func(req *nodev1.Request) *nodev1.Response {
			if req.GetClose() != nil {
				return reject(codes.Internal, "INTERNAL")
			}
			return nil
		}
		for call := range unaryID(3) {
			a := w.call(t, 10+call, &lockv1.RevokeSessionRequest{Id: fmt.Sprintf("%x", id[:]), Reason: "test"})
			w.run(callTimeout)
			if n := w.core.pools.upkeepCalls.Used(); codes.Code(a.Failure.GetCode()) != codes.Unavailable ||
				n != CostlyCallUnits {
				t.Fatalf("revoke: %v with %d units charged, want UNAVAILABLE and one closer", a, n)
			}
		}
		w.run(outage)
		w.reject = nil
		w.run(5 * time.Second)
		e := w.shards[0].lastEnd(id)
		revoked := e != nil && e.endReason == lockv1.LostReason_LOST_REASON_REVOKED
		if revoked != want || w.core.pools.upkeepCalls.Used() != 0 {
			t.Errorf("after an outage of %v: revoked %v, %d closers", outage, revoked, w.core.pools.upkeepCalls.Used())
		}
	}
}

// A revocation's registrations have a placeholder TTL, so none may remain if the revocation is interrupted,
// whichever of its requests is the last to succeed.
func TestInterruptedRevokeLeavesNoRegistration(t *testing.T) {
	for succeed := range 8 {
		w := newSim(29, 3, 3)
		w.boot()
		c := w.open(1)
		c.hold(t, nameIn(w, 1))
		id := c.session()
		sent := 0
		w.reject = func(req *nodev1.Request) *nodev1.Response {
			if req.GetClose() != nil {
				sent++
				if sent > succeed {
					return reject(codes.Internal, "INTERNAL")
				}
			}
			return nil
		}
		w.call(t, 10, &lockv1.RevokeSessionRequest{Id: fmt.Sprintf("%x", id[:]), Reason: "test"})
		for _, s := range w.shards[1:] {
			for _, r := range s.regs {
				if r.live {
					t.Errorf("after %d requests: shard %d has a live registration", succeed, s.id)
				}
			}
		}
	}
}

// A close by tag or name visits no other shards than those and the destinations of migrations (T10).
func TestCloseFollowsMigrations(t *testing.T) {
	for _, by := range []string{"tag", "name", "search"} {
		for _, frozen := range []bool{false, true} {
			t.Run(fmt.Sprint(by, ",frozen=", frozen), func(t *testing.T) {
				w, mv := newCluster(4)
				c := w.openUnary(t)
				h := c.acquireIn(1)[0]
				mv.move(h.name, 2)
				mv.freeze([]string{h.name}, w.shards[2])
				if !frozen {
					mv.finish()
				}
				request := map[string]*lockv1.CloseSessionRequest{
					"tag": c.closeByTag(), "name": c.closeByName(h.name), "search": {SessionId: c.token},
				}[by]
				if by != "search" {
					w.down(w.nodes[3])
				}
				for range 2 { // a close is idempotent
					success[lockv1.CloseSessionResponse](t, w.do(t, request))
				}
				mv.finish()
				w.checkEmpty(t)
				for i, s := range w.shards {
					if closed := s.lastEnd(c.id) != nil; closed != (i < 3) || s.lookup(c.id) != nil {
						t.Errorf("shard %d: closed %v, with the registration %v", s.id, closed, s.lookup(c.id))
					}
				}
				w.checkNoLeaks(t)
			})
		}
	}
}

// The former owner of a lock has no registration if the session acquired the lock after its migration. A gateway with
// an old map must follow the name instead.
func TestCloseFollowsNameWithoutRegistration(t *testing.T) {
	w, mv := newCluster(3)
	name := nameIn(w, 1)
	mv.move(name, 2)
	mv.move(name, 3)
	c := w.openUnary(t)
	c.acquire(name)
	success[lockv1.CloseSessionResponse](t, w.do(t, c.closeByName(name)))
	w.checkEmpty(t)
}

// A name must be followed even if another name has led the close along the same migration before.
func TestCloseFollowsEachName(t *testing.T) {
	w, mv := newCluster(4)
	far, near := nameIn(w, 1), nameIn(w, 2)
	mv.move(near, 3)
	for _, to := range []uint32{2, 3, 4} {
		mv.move(far, to)
	}
	c := w.openUnary(t)
	c.acquire(near)
	c.acquire(far)
	success[lockv1.CloseSessionResponse](t, w.do(t, c.closeByName(far, near)))
	w.checkEmpty(t)
}

// A client lists the name of its latest acquire even if that was rejected as invalid.
func TestCloseIgnoresInvalidNames(t *testing.T) {
	for _, names := range [][]string{{"", "a\nb", "x"}, {""}} {
		w, _ := newCluster(2)
		c := w.openUnary(t)
		c.acquire("x")
		success[lockv1.CloseSessionResponse](t, w.do(t, c.closeByName(names...)))
		w.checkEmpty(t)
	}
}

// An acquire that is still in flight must not be granted after a close with its name.
func TestCloseRejectsDelayedAcquire(t *testing.T) {
	w, _ := newCluster(2)
	c := w.openUnary(t)
	success[lockv1.CloseSessionResponse](t, w.do(t, c.closeByName("x")))
	if a := w.do(t, c.nextAcquire("x")); reason.Of(a.Failure) != reason.SessionEnded {
		t.Errorf("got %v, want SESSION_ENDED", a)
	}
}

// A revoked session can acquire in no shard, whichever gateway it uses (T10).
func TestRevokedSessionStaysEnded(t *testing.T) {
	w, _ := newCluster(4)
	c := w.openUnary(t)
	holds := c.acquireIn(1, 2)
	r := success[lockv1.RevokeSessionResponse](t, w.do(t, c.revocation()))
	if r.HoldsReleased != 2 || len(r.Released) != 2 || r.Shards != 2 || r.Client == "" {
		t.Errorf("revoke: got %v, want two holds in two shards", r)
	}
	w.checkNoLeaks(t)

	c.w = w.newGateway()
	c.w.boot()
	for _, s := range w.shards {
		name := nameIn(w, s.id)
		for _, request := range []proto.Message{
			c.nextAcquire(name), &lockv1.AcquireRequest{SessionId: c.token, Name: name, RequestId: hexID(1)},
			&lockv1.ReleaseRequest{SessionId: c.token, Name: name, Token: 1},
		} {
			if a := c.w.do(t, request); reason.Of(a.Failure) != reason.SessionEnded {
				t.Errorf("%T in shard %d: got %v, want SESSION_ENDED", request, s.id, a)
			}
		}
		success[lockv1.CancelResponse](t, c.w.do(t, &lockv1.CancelRequest{SessionId: c.token, Name: name, Seq: 1}))
	}
	success[lockv1.CloseSessionResponse](t, c.w.do(t, c.closeByTag()))
	if renewed, lost := c.renew(); len(renewed) != 0 || len(lost) != len(holds) {
		t.Errorf("%d holds were renewed and %d lost, want all lost", len(renewed), len(lost))
	}
	if a := c.w.do(t, c.revocation()); codes.Code(a.Failure.GetCode()) != codes.NotFound {
		t.Errorf("repeated revoke: got %v, want NOT_FOUND", a)
	}
	w.checkEmpty(t)
	c.w.checkNoLeaks(t)
}

// TestCloseWithStaleMap closes a session through a gateway whose map still lists replicas on nodes that no
// longer host them. An empty Locate response from such a node must not count as "not registered".
func TestCloseWithStaleMap(t *testing.T) {
	for seed := range uint64(30) {
		w := newSim(seed, 4, 3)
		w.boot()
		c := w.open(1)
		c.hold(t, "held")
		s := w.shards[hashShard(w, "held")]
		s.term, s.leader = s.term+1, s.leader%3+1 // no node announces it
		w.nextMap().Shards[s.id].Replicas = []*placementv1.Replica{{Id: s.leader, Node: s.leader}}
		call := c.start(&lockv1.CloseSessionRequest{})
		w.settle()
		w.step(Input{Kind: MapUpdate, Map: w.m, Router: hashRouter(len(w.shards))})
		if r := c.await(t, call); r.GetClose() == nil {
			t.Errorf("seed %d: got %v", seed, r)
		}
		w.checkEmpty(t)
	}
}
