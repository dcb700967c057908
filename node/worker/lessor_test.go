package worker

import (
	"testing"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
)

// During a stuck transfer, the leader acks no renewal that a successor using the lease checkpoint would not
// honour (W6).
func TestAckAfterLeaseCheckpoint(t *testing.T) {
	s := newSim(t, 21, 3, 1)
	n := s.waitLeader(1)
	acks := s.watch()
	c := s.client(1, 5_000)
	c.mustAcquire(s.nameIn(1, 1))
	c.renew()
	s.run(4 * second)
	to := s.nodes[int(n.id)%3]
	n.in.Calls = append(n.in.Calls, Call{ID: 1, Shard: 1, TransferTo: to.id})
	// The checkpoint is replicated, but MsgTimeoutNow is lost.
	s.until(second, "the lease checkpoint", func() bool { return n.w.byShard[1].transfer.phase == transferStarted })
	s.net = nil
	var sent Time
	num := c.renew(n)
	sent = s.now
	s.run(300 * milli)
	acked := acks.covered[c.stream] == num
	n.crash()
	s.until(5*second, "a new leader", func() bool { return s.leader(1) != nil })
	if c.checkpoint() == 0 {
		t.Fatal("the new leader has no checkpoint")
	}
	for c.live() && s.now-sent < 5*second {
		s.run(10 * milli)
	}
	if lived := s.now - sent; acked && lived < 5*second {
		t.Fatalf("a renewal was acknowledged, and the session expired %d ms after it was sent, TTL 5000", lived/milli)
	}
	if c.live() {
		t.Fatal("the new leader ignored the lease checkpoint")
	}
}

func (r *replica) left(c *client) Time {
	left, _ := r.leader.leases.table.Remaining(shard.Registration(c.reg), int64(r.w.now))
	return Time(left)
}

// A renewal clears the checkpoint of an earlier leader (W6).
func TestOldLeaseCheckpoint(t *testing.T) {
	s := newSim(t, 22, 3, 1)
	n := s.waitLeader(1)
	acks := s.watch()
	c := s.client(1, 5_000)
	c.mustAcquire(s.nameIn(1, 1))
	s.run(4 * second)
	to := s.nodes[int(n.id)%3]
	n.in.Calls = append(n.in.Calls, Call{ID: 1, Shard: 1, TransferTo: to.id})
	s.until(second, "the transfer", func() bool { return s.results[1].Leader == to.id })
	s.run(100 * milli)
	num := c.renew()
	sent := s.now
	s.until(second, "the acknowledgement", func() bool { return acks.covered[c.stream] == num })
	to.crash()
	s.waitLeader(1)
	s.run(sent + 4900*milli - s.now)
	if !c.live() {
		t.Fatal("a stale lease checkpoint expired the session")
	}
}

// Clients apply a tag's earlier renewals to holds that get the tag later, so a new leader must honour them even if
// the registration is empty.
func TestNewLeaderHonoursEmptyLease(t *testing.T) {
	s := newSim(t, 29, 3, 1)
	n := s.waitLeader(1)
	c := s.client(1, 20_000)
	c.renew()
	sent := s.now
	s.run(100 * milli)
	n.crash()
	if left := s.waitLeader(1).w.byShard[1].left(c); s.now+left < sent+20*second {
		t.Errorf("the lease ends %d ms after the renewal was sent, TTL 20000", (s.now+left-sent)/milli)
	}
}

// A process pause extends lease deadlines by its length.
func TestPauseExtendsDeadlines(t *testing.T) {
	s := newSim(t, 23, 1, 1) // a single replica stays leader during the pause
	n := s.waitLeader(1)
	c := s.client(1, 1_000)
	c.mustAcquire(s.nameIn(1, 2)) // an empty registration does not expire
	c.renew()
	s.run(300 * milli)
	n.pause()
	s.run(900 * milli)
	n.resume()
	s.run(500 * milli)
	if !c.live() {
		t.Fatal("session expired immediately after the pause")
	}
	s.run(800 * milli)
	if c.live() {
		t.Fatal("session is still live long after the pause")
	}
}

// runUntilNearExpiry renews once and runs until 20 ms of the lease remain. It slows the disks, so that the
// next proposal applies after the deadline.
func (s *sim) runUntilNearExpiry(c *client) {
	c.renew()
	sent := s.now
	s.run(100 * milli)
	for _, n := range s.nodes {
		n.syncTime = 50 * milli
	}
	s.run(sent + Time(c.ttl)*milli - 20*milli - s.now)
}

// A grant that applies while an expiry is in flight carries no lease, even if a later renewal moved the
// deadline.
func TestGrantDuringExpiry(t *testing.T) {
	s := newSim(t, 27, 3, 1)
	n := s.waitLeader(1)
	c := s.client(1, 2_000)
	name := s.nameIn(1, 1)
	c.mustAcquire(s.nameIn(1, 2)) // an empty registration does not expire
	s.runUntilNearExpiry(c)
	sentAt := s.now
	id := s.send(n, c.stream, 1, c.acquireReq(2, name, 0))
	s.run(40 * milli) // the expiry is proposed after the acquire
	c.renew(n)
	s.until(500*milli, "the grant", func() bool { return len(s.responses[id]) > 0 })
	g := s.responses[id][0].GetAcquire().GetGranted()
	if g == nil {
		t.Fatalf("acquire got %v, want a grant", s.responses[id][0])
	}
	s.until(500*milli, "the expiry", func() bool { return !c.live() })
	if lived := uint64((s.now - sentAt) / milli); g.LeaseMs > lived {
		t.Errorf("a lease of %d ms was promised, and the session expired %d ms after the request was sent",
			g.LeaseMs, lived)
	}
}

// An expiry that had no effect because the epoch changed is proposed again.
func TestExpireAgain(t *testing.T) {
	s := newSim(t, 24, 3, 1)
	n := s.waitLeader(1)
	acks := s.watch()
	c := s.client(1, 2_000)
	name := s.nameIn(1, 1)
	c.mustAcquire(name)
	c.mustAcquire(s.nameIn(1, 2)) // an empty registration does not expire
	s.runUntilNearExpiry(c)
	s.send(n, 99, 1, &nodev1.Request{
		Op: &nodev1.Request_ForceRelease{ForceRelease: &nodev1.ForceRelease{Name: name, Actor: "op", Reason: "test"}},
	})
	s.run(50 * milli)
	if !c.live() {
		t.Fatal("expired too early for this test")
	}
	s.until(500*milli, "the expiry", func() bool { return !c.live() })
	if got := acks.hints[c.stream]; got != 2 {
		t.Errorf("got %d loss hints, want one for the forced release and one for the expiry", got)
	}
}

// A leader that was deposed during a process pause serves no stale read.
func TestStaleReadAfterPause(t *testing.T) {
	for seed := range uint64(8) {
		s := newSim(t, seed, 3, 1)
		n := s.waitLeader(1)
		c := s.client(1, 60_000)
		name := s.nameIn(1, 1)
		token := c.mustAcquire(name)
		read := func() uint64 {
			return s.send(n, 9, 1, &nodev1.Request{
				Op: &nodev1.Request_CheckToken{CheckToken: &nodev1.CheckToken{Name: name, Token: token}},
			})
		}
		before := read()
		n.pause()
		s.until(10*second, "another leader", func() bool { return s.leader(1) != nil })
		if r := c.release(1, name, token); r.GetDone() == nil {
			t.Fatalf("release: %v", r)
		}
		n.resume()
		after := read()
		s.run(3 * second)
		for _, id := range []uint64{before, after} {
			for _, r := range s.responses[id] {
				if r.GetCheckToken().GetCurrent() {
					t.Fatalf("seed %d: a read said that a released token is current", seed)
				}
			}
			if len(s.responses[id]) != 1 {
				t.Fatalf("seed %d: read %d has %d responses", seed, id, len(s.responses[id]))
			}
		}
	}
}

// TestDeposedBeforeReady checks a leader that learns in one step of its successor and of
// the commit of its own proposals.
func TestDeposedBeforeReady(t *testing.T) {
	s := newSim(t, 28, 3, 1)
	n := s.waitLeader(1)
	c := s.client(1, 60_000)
	for _, node := range s.nodes {
		node.syncTime = 50 * milli
	}
	id := s.send(n, c.stream, 1, c.acquireReq(1, "x", 0))
	s.run(10 * milli)
	r := n.w.byShard[1]
	r.leader.ready, r.leader.leases.table = false, nil // as if the first entry of its term had not applied
	s.run(200 * milli)
	n.pause()
	s.run(5 * second)
	n.resume()
	s.run(second)
	if rs := s.responses[id]; len(rs) != 1 || rs[0].GetFailure().GetDetail().GetReason() != reason.OutcomeUnknown {
		t.Fatalf("responses: %v", rs)
	}
}
