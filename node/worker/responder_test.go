package worker

import (
	"testing"

	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/proto/reason"
)

// A request may arrive after its retry on a new stream, and before or after the node learns that its own stream is
// closed. The grant must still go to the new stream.
func TestLateRequestDoesNotDivertGrant(t *testing.T) {
	t.Run("closed before", func(t *testing.T) { testLateRequest(t, true) })
	t.Run("closed after", func(t *testing.T) { testLateRequest(t, false) })
}

func testLateRequest(t *testing.T, closedBefore bool) {
	s := newSim(t, 1, 3, 1)
	a, b := s.client(1, 60_000), s.client(1, 60_000)
	s.run(100 * milli)
	request := func(c *client, stream StreamID) *nodev1.Request {
		return &nodev1.Request{Op: &nodev1.Request_Acquire{Acquire: &nodev1.Acquire{
			Header: &nodev1.SessionHeader{Registration: c.reg, StreamGen: c.streamGen}, Id: &nodev1.AcquireId{Seq: 1},
			Name: "x", Mode: 1, WaitMs: 60_000}}}
	}
	granted := s.do(1, a.stream, request(a, a.stream)).GetAcquire().GetGranted()
	if granted == nil {
		t.Fatal("a free lock was not granted")
	}
	n := s.leader(1)
	old, fresh := StreamID(900), StreamID(901)
	s.send(n, old, 1, request(b, old))
	s.run(100 * milli)
	if closedBefore {
		n.in.StreamsClosed = append(n.in.StreamsClosed, old)
	}
	s.run(100 * milli)
	resend := s.send(n, fresh, 1, request(b, fresh))
	s.run(100 * milli)
	late := s.send(n, old, 1, request(b, old)) // delayed by a full inbox or a slow link
	s.run(100 * milli)
	if !closedBefore {
		n.in.StreamsClosed = append(n.in.StreamsClosed, old)
	}
	s.run(100 * milli)
	s.do(1, a.stream, &nodev1.Request{Op: &nodev1.Request_Release{Release: &nodev1.Release{
		Header: &nodev1.SessionHeader{Registration: a.reg, StreamGen: a.streamGen}, Id: &nodev1.AcquireId{Seq: 1},
		Name: "x", Token: granted.Token}}})
	s.run(500 * milli)
	gotGrant := func(id uint64) bool {
		for _, r := range s.responses[id] {
			if r.GetAcquire().GetGranted() != nil {
				return true
			}
		}
		return false
	}
	if !gotGrant(resend) || gotGrant(late) {
		t.Errorf("grant sent to the new stream: %v, to the closed stream: %v; want true, false",
			gotGrant(resend), gotGrant(late))
	}
}

// Waiters get OUTCOME_UNKNOWN when their leader steps down.
func TestStepDownFailsWaiters(t *testing.T) {
	s := newSim(t, 25, 3, 1)
	n := s.waitLeader(1)
	a, b := s.client(1, 60_000), s.client(1, 60_000)
	name := s.nameIn(1, 1)
	a.mustAcquire(name)
	id := s.send(n, b.stream, 1, b.acquireReq(1, name, 60_000))
	s.run(50 * milli)
	n.in.Calls = append(n.in.Calls, Call{ID: 1, Shard: 1, TransferTo: s.nodes[int(n.id)%3].id})
	s.run(second)
	rs := s.responses[id]
	if len(rs) != 2 || rs[1].GetFailure().GetDetail().GetReason() != reason.OutcomeUnknown {
		t.Fatalf("waiter got %v, want WAITING and OUTCOME_UNKNOWN", rs)
	}
}
