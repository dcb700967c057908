package core

import (
	"fmt"
	"testing"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"google.golang.org/grpc/codes"
)

// A client that misses the notification of its revocation must not be granted a lock in a shard that it had not used.
func TestRevokeFencesUnusedShards(t *testing.T) {
	w := newSim(29, 2, 3)
	w.boot()
	c := w.open(1)
	c.hold(t, nameIn(w, 1))
	id, _ := plainSessions{}.Verify(c.sessionToken)
	a := w.call(t, 10, &lockv1.RevokeSessionRequest{Id: fmt.Sprintf("%x", id.Session[:]), Reason: "test"})
	if r, _ := a.Response.(*lockv1.RevokeSessionResponse); r.GetHoldsReleased() != 1 || r.GetShards() != 1 {
		t.Fatalf("revoke: %v, want one hold in one shard", a)
	}
	c.poll()
	c.acquire(nameIn(w, 2), 0)
	w.settle()
	if events := c.poll(); len(events) != 1 || events[0].GetEnded().GetFailure() == nil {
		t.Errorf("acquire after the revocation: got %v, want a rejection", events)
	}
}

func TestRevokeFencesEveryShardThatItReaches(t *testing.T) {
	w := newSim(29, 4, 3)
	w.boot()
	c := w.open(1)
	c.hold(t, nameIn(w, 1))
	c.hold(t, nameIn(w, 2))
	id, _ := plainSessions{}.Verify(c.sessionToken)
	expired, down := w.shards[1], w.shards[3]
	for _, r := range expired.regs {
		expired.end(r, lockv1.LostReason_LOST_REASON_EXPIRED)
	}
	checkFenced := func(shards ...*modelShard) {
		t.Helper()
		for _, s := range shards {
			if e := s.lastEnd(id.Session); e == nil || e.endReason != lockv1.LostReason_LOST_REASON_REVOKED {
				t.Errorf("shard %d has no record of the revocation", s.id)
			}
		}
	}
	revoke := &lockv1.RevokeSessionRequest{Id: fmt.Sprintf("%x", id.Session[:]), Reason: "test"}

	w.elect(down, 0)
	w.step(Input{Kind: CallStarted, Call: 10, Request: revoke})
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

// A revocation outlasts the rejections of a shard, but not Retention.Tombstones. Repeating it adds no work.
func TestRevokeRetriesRejectedSteps(t *testing.T) {
	for outage, want := range map[time.Duration]bool{time.Minute: true, 16 * time.Minute: false} {
		w := newSim(29, 2, 3)
		w.boot()
		c := w.open(1)
		c.hold(t, nameIn(w, 1))
		id, _ := plainSessions{}.Verify(c.sessionToken)
		w.reject = func(req *nodev1.Request) *nodev1.Response {
			if req.GetClose() != nil {
				return reject(codes.Internal, "INTERNAL")
			}
			return nil
		}
		for call := range CallID(3) {
			a := w.call(t, 10+call, &lockv1.RevokeSessionRequest{Id: fmt.Sprintf("%x", id.Session[:]), Reason: "test"})
			w.run(callTimeout)
			if n := w.core.pools.upkeepCalls.Used(); codes.Code(a.Failure.GetCode()) != codes.Unavailable || n != 1 {
				t.Fatalf("revoke: %v with %d closers, want UNAVAILABLE and one", a, n)
			}
		}
		w.run(outage)
		w.reject = nil
		w.run(5 * time.Second)
		e := w.shards[0].lastEnd(id.Session)
		revoked := e != nil && e.endReason == lockv1.LostReason_LOST_REASON_REVOKED
		if revoked != want || w.core.pools.upkeepCalls.Used() != 0 {
			t.Errorf("after an outage of %v: revoked %v, %d closers", outage, revoked, w.core.pools.upkeepCalls.Used())
		}
	}
}

// A revocation's registrations have a placeholder TTL and stream generation, so none may remain if the revocation is
// interrupted, whichever of its requests is the last to succeed.
func TestInterruptedRevokeLeavesNoRegistration(t *testing.T) {
	for succeed := range 8 {
		w := newSim(29, 3, 3)
		w.boot()
		c := w.open(1)
		c.hold(t, nameIn(w, 1))
		id, _ := plainSessions{}.Verify(c.sessionToken)
		sent := 0
		w.reject = func(req *nodev1.Request) *nodev1.Response {
			if req.GetRegister() != nil || req.GetClose() != nil {
				if sent++; sent > succeed {
					return reject(codes.Internal, "INTERNAL")
				}
			}
			return nil
		}
		w.call(t, 10, &lockv1.RevokeSessionRequest{Id: fmt.Sprintf("%x", id.Session[:]), Reason: "test"})
		for _, s := range w.shards[1:] {
			for _, r := range s.regs {
				if r.live {
					t.Errorf("after %d requests: shard %d has a live registration", succeed, s.id)
				}
			}
		}
	}
}
