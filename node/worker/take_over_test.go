package worker

import (
	"fmt"
	"strings"
	"testing"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
)

func atClusterVersion(version uint32) func(*sim) {
	return func(s *sim) { s.placed.ClusterVersion = version }
}

// reserve acquires a lock with a reservation of ten minutes, and releases the grant, if any.
func (c *client) reserve(name, value string) *nodev1.Response {
	r := c.do(c.nextAcquire(name, func(q *nodev1.Acquire) {
		q.Options = encodeOptions(&lockv1.HoldOptions{ReservationKey: 7, MinHoldMs: 600_000, Value: value})
	}))
	if g := r.GetAcquire().GetGranted(); g != nil {
		c.release(c.seq, name, g.Token)
	}
	return r
}

func takeOverReq(name string, token, durationMS uint64) *nodev1.Request {
	return &nodev1.Request{Op: &nodev1.Request_TakeOver{TakeOver: &nodev1.TakeOver{
		Name: name, Token: token, Client: "alice", Actor: "op", Reason: "incident",
		Options: encodeOptions(&lockv1.HoldOptions{ReservationKey: 8, MinHoldMs: durationMS, Value: "frozen"}),
	}}}
}

func (s *sim) describeNow(name string) *lockv1.DescribeResponse {
	q := &nodev1.Request{Op: &nodev1.Request_Describe{Describe: &nodev1.Describe{Name: name}}}
	return s.do(1, 9, q).GetDescribe()
}

func TestTakeOverNeedsClusterVersion2(t *testing.T) {
	s := newSim(t, 4, 3, 1, atClusterVersion(1))
	s.waitLeader(1)
	token := s.client(1, 600_000).reserve("x", "release 4.2").GetAcquire().GetGranted().GetToken()
	if r := s.do(1, 9, takeOverReq("x", token, 60_000)); reason.Of(r.Failure) != reason.Unimplemented {
		t.Errorf("got %v, want UNIMPLEMENTED", r)
	}
	if r := s.describeNow("x").Reservation; r == nil || r.Token != token || r.Value != "" {
		t.Errorf("got %v, want the reservation with token %d and no value", r, token)
	}
}

func TestTakeOver(t *testing.T) {
	s := newSim(t, 4, 3, 1, atClusterVersion(2))
	n := s.waitLeader(1)
	c := s.client(1, 600_000)
	token := c.reserve("x", "release 4.2").GetAcquire().GetGranted().GetToken()
	if r := c.acquire("x", 0); r.GetAcquire().GetEnded().GetReservation().GetValue() != "release 4.2" {
		t.Errorf("the busy result lacks the value: %v", r)
	}
	watch := &nodev1.Describe{Name: "x", Version: s.describeNow("x").Version, WaitMs: 30_000}
	watching := s.send(n, 9, 1, &nodev1.Request{Op: &nodev1.Request_Describe{Describe: watch}})
	s.run(50 * milli)

	n.w.setQuotas(nameQuota("x", &placementv1.Quota{MaxMinHoldMs: new(uint32(60_000)), Holds: new(uint32(1))}))
	if r := s.do(1, 9, takeOverReq("x", token, 60_001)); r.Failure.GetDetail().GetLimitName() != "name_max_min_hold" {
		t.Errorf("over the quota: %v", r)
	}
	r := s.do(1, 9, takeOverReq("x", token, 60_000)).GetTakeOver()
	handle := lockv1.FormatHandle("x", r.GetReservation().GetToken(), 8)
	if r.GetReservation().GetHandle() != handle || r.Replaced.GetToken() != token || r.Released != nil {
		t.Fatalf("got %v, want a replacement of token %d", r, token)
	}
	s.run(10 * milli)
	if rs := s.responses[watching]; len(rs) != 1 || rs[0].GetDescribe().GetReservation().GetValue() != "frozen" {
		t.Errorf("the watch got %v, want the new reservation", rs)
	}

	n.crash()
	s.run(10 * second)
	s.waitLeader(1)
	repeat := s.do(1, 9, takeOverReq("x", token, 60_000)).GetTakeOver()
	if repeat.GetReservation().GetHandle() != handle || repeat.Replaced != nil {
		t.Errorf("a repeat at the next leader got %v, want only %s", repeat, handle)
	}
	if f := s.do(1, 9, takeOverReq("free", token, 1)).Failure; reason.Of(f) != reason.ReservationEnded ||
		!strings.Contains(f.Message, "no running reservation with this token") {
		t.Errorf("a free lock: got %v", f)
	}
}

func TestTakeOverReturnsHandleOfExpiredReservation(t *testing.T) {
	s := newSim(t, 4, 3, 1, atClusterVersion(2))
	s.waitLeader(1)
	token := s.client(1, 600_000).reserve("x", "").GetAcquire().GetGranted().GetToken()
	r := s.do(1, 9, takeOverReq("x", token, 1)).GetTakeOver().GetReservation()
	if r.GetHandle() == "" || r.RemainingMs != 0 {
		t.Errorf("got %v, want a handle and no remaining time", r)
	}
}

func TestValuesReduceCapacityForReservations(t *testing.T) {
	capacity := func(value string) (count int) {
		s := newSim(t, 4, 3, 1, atClusterVersion(2))
		s.waitLeader(1).w.cfg.MemoryBytes = 1 // leaves minReplicaBytes
		c := s.client(1, 600_000)
		for ; ; count++ {
			if f := c.reserve(fmt.Sprint("x", count), value).Failure; f != nil {
				if f.Detail.LimitName != "share_min_holds" {
					t.Fatal(f)
				}
				return count
			}
		}
	}
	plain, valued := capacity(""), capacity(strings.Repeat("v", lockv1.MaxValueBytes))
	if valued == 0 || valued > plain*3/4 {
		t.Errorf("a shard admits %d reservations with values, and %d without", valued, plain)
	}
}

func TestReservationKeepsStart(t *testing.T) {
	for _, version := range []uint32{2, 3} {
		s := newSim(t, 4, 3, 1, atClusterVersion(version))
		s.waitLeader(1)
		granted := s.client(1, 600_000).reserve("x", "").GetAcquire().GetGranted()
		s.run(second)
		first := s.describeNow("x").Reservation.ReservedUnixMs
		next := s.do(1, 9, takeOverReq("x", granted.GetToken(), 60_000)).GetTakeOver().GetReservation().ReservedUnixMs
		if version == 2 && (first != 0 || next != 0) || version == 3 && (first == 0 || next < first+1000) {
			t.Errorf("cluster version %d: reserved at %d, and taken over at %d", version, first, next)
		}
	}
}
