package worker

import (
	"bytes"
	"maps"
	"testing"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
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
	token := a.mustAcquire("x")
	n := s.leader(1)
	old, fresh := StreamID(900), StreamID(901)
	s.send(n, old, 1, b.acquireReq(1, "x", 60_000))
	s.run(100 * milli)
	if closedBefore {
		n.in.StreamsClosed = append(n.in.StreamsClosed, old)
	}
	s.run(100 * milli)
	resend := s.send(n, fresh, 1, b.acquireReq(1, "x", 60_000))
	s.run(100 * milli)
	late := s.send(n, old, 1, b.acquireReq(1, "x", 60_000)) // delayed by a full inbox or a slow link
	s.run(100 * milli)
	if !closedBefore {
		n.in.StreamsClosed = append(n.in.StreamsClosed, old)
	}
	s.run(100 * milli)
	a.release(1, "x", token)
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

func TestLossHints(t *testing.T) {
	closeAs := func(why lockv1.LostReason) func(*client, uint64) {
		return func(c *client, _ uint64) { c.s.do(1, 9999, c.closeReq(why, "op", "test")) }
	}
	for name, tc := range map[string]struct {
		end   func(c *client, token uint64)
		hints int
	}{
		"release": {func(c *client, token uint64) { c.release(1, "x", token) }, 0},
		"cancel":  {func(c *client, _ uint64) { c.do(c.cancel(1, "x")) }, 0},
		"close":   {closeAs(lockv1.LostReason_LOST_REASON_CLOSED), 0},
		"release by token": {func(c *client, token uint64) {
			q := &nodev1.Release{Name: "x", Token: token}
			c.s.do(1, 9999, &nodev1.Request{Op: &nodev1.Request_Release{Release: q}})
		}, 1},
		"forced release": {func(c *client, _ uint64) { c.s.forceRelease("x") }, 1},
		"revocation":     {closeAs(lockv1.LostReason_LOST_REASON_REVOKED), 1},
		"expiry":         {func(c *client, _ uint64) { c.s.run(3 * second) }, 1},
	} {
		t.Run(name, func(t *testing.T) {
			s := newSim(t, 25, 3, 1)
			c, hints := s.session("c", 2_000), 0
			s.onReply = func(_ *simNode, r Reply) {
				if r.Hint == nil {
					return
				}
				hints++
				if r.Stream != c.stream || !bytes.Equal(r.Hint.SessionId, c.session[:]) {
					t.Errorf("got %v on stream %d, want the session %x on %d", r.Hint, r.Stream, c.session, c.stream)
				}
			}
			tc.end(c, c.mustAcquire("x"))
			w := s.leader(1).w
			if stats := w.Machine(1).Stats(); hints != tc.hints || stats.Holds != 0 {
				t.Errorf("got %d hints and %+v, want %d and no hold", hints, stats, tc.hints)
			}
			if bound := w.byShard[1].leader.responder.streams; len(bound) != int(w.Machine(1).Stats().Registrations) {
				t.Errorf("the streams %v are recorded, want one for each live registration", bound)
			}
		})
	}
}

// A hint goes to the stream of the session's latest call (W21).
func TestLossHintFollowsSession(t *testing.T) {
	for name, call := range map[string]func(c *client, poll *nodev1.Request){
		"acquire":       func(c *client, _ *nodev1.Request) { c.mustAcquire("y") },
		"repeated poll": func(c *client, poll *nodev1.Request) { c.mustWait(poll) },
		"cancel":        func(c *client, _ *nodev1.Request) { c.do(c.cancel(9, "y")) },
		"tag":           func(c *client, _ *nodev1.Request) { c.renew() },
		"hold check":    func(c *client, _ *nodev1.Request) { c.holdCheck(c.s.leader(1), "") },
	} {
		t.Run(name, func(t *testing.T) {
			s := newSim(t, 25, 3, 1)
			c, acks := s.client(1, 60_000), s.watch()
			c.mustAcquire("x")
			poll := c.nextPoll("x")
			c.mustWait(poll)
			c.stream += 1000
			call(c, poll)
			s.run(second)

			thief := s.session("thief", 60_000) // a tag is not signed
			thief.renewTag(tagOf(&nodev1.Granted{Registration: c.reg, Epoch: c.epoch}))
			s.forceRelease("x")
			if want := map[StreamID]int{c.stream: 1}; !maps.Equal(acks.hints, want) {
				t.Errorf("got the hints %v by stream, want %v", acks.hints, want)
			}
		})
	}
}
