package worker

import (
	"testing"

	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
)

// TestAckAfterLeaseCheckpoint (W6): a leader whose transfer gets stuck acknowledges no
// renewal that a successor, which takes the handover for the last word, would
// not honour.
func TestAckAfterLeaseCheckpoint(t *testing.T) {
	s := newSim(t, 21, 3, 1)
	n := s.waitLeader(1)
	acks := s.watch()
	c := s.client(1, 5_000)
	c.mustAcquire(s.nameIn(1, 1))
	c.renew()
	s.run(4 * second)
	to := s.nodes[int(n.id)%3]
	n.in.Transfers = append(n.in.Transfers, Transfer{ID: 1, Shard: 1, To: to.id})
	// The handover gets to everybody, raft's own transfer to nobody.
	s.until(second, "the handover", func() bool { return n.w.byShard[1].move.phase == moveSent })
	s.net = nil
	var sent Time
	num := c.renew(n)
	sent = s.now
	s.run(300 * milli)
	acked := acks.covered[c.stream] == num
	n.crash()
	s.until(5*second, "a new leader", func() bool { return s.leader(1) != nil })
	if l := s.leader(1).w.byShard[1]; l.lastLeaseCheckpoint.index != l.firstOwn-1 {
		t.Fatalf("the handover at %d does not directly precede the new leader's first entry %d", l.lastLeaseCheckpoint.index, l.firstOwn)
	}
	for c.live() && s.now-sent < 5*second {
		s.run(10 * milli)
	}
	if lived := s.now - sent; acked && lived < 5*second {
		t.Fatalf("a renewal was acknowledged, and the session expired %d ms after it was sent, TTL 5000", lived/milli)
	}
	if c.live() {
		t.Fatal("the handed-over time was not used")
	}
}

// TestStallAfterLeaseCheckpoint (W6): a leader that stood still after it had handed its
// deadlines over moves none of them, nor may a grant that applies then promise
// more: the successor may have what was handed over.
func TestStallAfterLeaseCheckpoint(t *testing.T) {
	s := newSim(t, 28, 3, 1)
	n := s.waitLeader(1)
	c := s.client(1, 5_000)
	c.mustAcquire(s.nameIn(1, 1))
	c.renew()
	s.run(4 * second)
	r := n.w.byShard[1]
	n.in.Transfers = append(n.in.Transfers, Transfer{ID: 1, Shard: 1, To: s.nodes[int(n.id)%3].id})
	s.until(second, "the handover", func() bool { return r.move.phase == moveSent })
	s.net = nil
	before, at := r.left(c), s.now // node time runs in steps of a millisecond or two
	n.pause()
	s.run(600 * milli)
	n.resume()
	s.run(2 * milli)
	if r.leases == nil || r.blockAcks == 0 {
		t.Fatal("the leader did not come back to its handover")
	}
	if left := r.left(c); left > before-(s.now-at)+5*milli {
		t.Errorf("%d ms were left at the handover, and %d ms later %d", before/milli, (s.now-at)/milli, left/milli)
	}
}

func (r *replica) left(c *client) Time {
	left, _ := r.leases.Remaining(shard.Registration(c.reg), int64(r.w.now))
	return Time(left)
}

// TestOldLeaseCheckpoint (W7): a handover that was followed by other entries says
// nothing to later leaders.
func TestOldLeaseCheckpoint(t *testing.T) {
	s := newSim(t, 22, 3, 1)
	n := s.waitLeader(1)
	acks := s.watch()
	c := s.client(1, 5_000)
	c.mustAcquire(s.nameIn(1, 1))
	s.run(4 * second)
	to := s.nodes[int(n.id)%3]
	n.in.Transfers = append(n.in.Transfers, Transfer{ID: 1, Shard: 1, To: to.id})
	s.until(second, "the transfer", func() bool { return s.transfers[1].Leader == to.id })
	s.run(100 * milli)
	num := c.renew()
	sent := s.now
	s.until(second, "the acknowledgement", func() bool { return acks.covered[c.stream] == num })
	to.crash()
	s.waitLeader(1)
	s.run(sent + 4900*milli - s.now)
	if !c.live() {
		t.Fatal("the session was expired by a handover that was out of date")
	}
}

// TestStallMovesDeadlines: what could not be heard while the node stood still
// does not count as silence.
func TestStallMovesDeadlines(t *testing.T) {
	s := newSim(t, 23, 1, 1) // one replica: nobody takes its office meanwhile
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
		t.Fatal("expired at once after a stall of the node")
	}
	s.run(800 * milli)
	if c.live() {
		t.Fatal("not expired, long after the stall")
	}
}

// runOut runs until a client whose last renewal is past has 20 ms left of its
// TTL, with disks so slow that what is proposed now applies after its deadline.
func (s *sim) runOut(c *client) {
	c.renew()
	sent := s.now
	s.run(100 * milli)
	for _, n := range s.nodes {
		n.syncTime = 50 * milli
	}
	s.run(sent + Time(c.ttl)*milli - 20*milli - s.now)
}

// TestGrantBesideExpiry: a grant that applies while an expiry of its registration
// is on the way promises nothing, although a renewal came after the expiry was
// proposed and moved the deadline.
func TestGrantBesideExpiry(t *testing.T) {
	s := newSim(t, 27, 3, 1)
	n := s.waitLeader(1)
	c := s.client(1, 2_000)
	name := s.nameIn(1, 1)
	c.mustAcquire(s.nameIn(1, 2)) // an empty registration does not expire
	s.runOut(c)
	asked := s.now
	id := s.send(n, c.stream, 1, c.acquireReq(2, name, 0))
	s.run(40 * milli) // the expiry is proposed behind it
	c.renew(n)
	s.until(500*milli, "the grant", func() bool { return len(s.responses[id]) > 0 })
	g := s.responses[id][0].GetAcquire().GetGranted()
	if g == nil {
		t.Fatalf("the acquire was answered with %v", s.responses[id][0])
	}
	s.until(500*milli, "the expiry", func() bool { return !c.live() })
	if lived := uint64((s.now - asked) / milli); g.LeaseMs > lived {
		t.Errorf("a lease of %d ms was promised, and the session expired %d ms after the request was sent", g.LeaseMs, lived)
	}
}

// TestExpireAgain: an expiry that had no effect, because the registration's
// epoch moved while it was on its way, is decided anew.
func TestExpireAgain(t *testing.T) {
	s := newSim(t, 24, 3, 1)
	n := s.waitLeader(1)
	acks := s.watch()
	c := s.client(1, 2_000)
	name := s.nameIn(1, 1)
	c.mustAcquire(name)
	c.mustAcquire(s.nameIn(1, 2)) // an empty registration does not expire
	s.runOut(c)
	s.send(n, 99, 1, &nodev1.Request{Op: &nodev1.Request_ForceRelease{ForceRelease: &nodev1.ForceRelease{Name: name, Actor: "op", Reason: "test"}}})
	s.run(50 * milli)
	if !c.live() {
		t.Fatal("expired too early for this test")
	}
	s.until(500*milli, "the expiry", func() bool { return !c.live() })
	if acks.lost[c.stream] != 1 {
		t.Errorf("the session heard of %d losses, want 1", acks.lost[c.stream])
	}
}

// TestWaitersTold: waiters of a leader that ends its office are told to ask
// again, also when the same node leads again later.
func TestWaitersTold(t *testing.T) {
	s := newSim(t, 25, 3, 1)
	n := s.waitLeader(1)
	a, b := s.client(1, 60_000), s.client(1, 60_000)
	name := s.nameIn(1, 1)
	a.mustAcquire(name)
	id := s.send(n, b.stream, 1, b.acquireReq(1, name, 60_000))
	s.run(50 * milli)
	n.in.Transfers = append(n.in.Transfers, Transfer{ID: 1, Shard: 1, To: s.nodes[int(n.id)%3].id})
	s.run(second)
	rs := s.responses[id]
	if len(rs) != 2 || rs[1].GetFailure().GetDetail().GetReason() != reason.OutcomeUnknown {
		t.Fatalf("the waiter was told %v", rs)
	}
}

// TestNewStreamGen: once a newer stream of the session is in force, renewals
// of the older one do nothing.
func TestNewStreamGen(t *testing.T) {
	s := newSim(t, 26, 3, 1)
	s.waitLeader(1)
	acks := s.watch()
	c := s.client(1, 2_000)
	c.mustAcquire(s.nameIn(1, 2)) // an empty registration does not expire
	resumed := *c
	resumed.stream, resumed.attach = c.stream+1000, 2
	resumed.register()
	for range 30 {
		c.renew()
		s.run(100 * milli)
	}
	if acks.covered[c.stream] != 0 || c.live() {
		t.Fatal("an older stream kept the session alive")
	}
}

// TestStaleReadAfterPause (T11): a leader that stood still while another one
// was elected answers no read from its old state.
func TestStaleReadAfterPause(t *testing.T) {
	for seed := range uint64(8) {
		s := newSim(t, seed, 3, 1)
		n := s.waitLeader(1)
		c := s.client(1, 60_000)
		name := s.nameIn(1, 1)
		token := c.mustAcquire(name)
		read := func() uint64 {
			return s.send(n, 9, 1, &nodev1.Request{Op: &nodev1.Request_CheckToken{CheckToken: &nodev1.CheckToken{Name: name, Token: token}}})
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
				t.Fatalf("seed %d: read %d has %d answers", seed, id, len(s.responses[id]))
			}
		}
	}
}

// TestRestoredFileSurvivesCrash (W10): a crash right after a snapshot was
// written, before its base is durable, finds the former file.
func TestRestoredFileSurvivesCrash(t *testing.T) {
	s := newSim(t, 27, 3, 1, func(s *sim) { s.policy = SnapshotPolicy{Entries: 20, KeepEntries: 4} })
	n := s.waitLeader(1)
	c := s.client(1, 600_000)
	for i := range 6 {
		base := n.w.byShard[1].log.base.Index
		n.syncTime = milli
		for k := 0; n.w.byShard[1].log.base.Index == base; k++ {
			c.mustAcquire(s.nameIn(1, 100*i+k))
			if k > 10 {
				n.syncTime = 30 * milli
			}
		}
		n.crash()
		n.start() // fails the test if the file is gone
		n = s.waitLeader(1)
	}
	s.checkReplicas()
}

// TestDeposedBeforeReady checks a leader that learns in one step of its successor and of
// the commit of its own proposals.
func TestDeposedBeforeReady(t *testing.T) {
	s := newSim(t, 28, 3, 1)
	n := s.waitLeader(1)
	c := s.client(1, 60_000)
	n.syncTime = 50 * milli
	id := s.send(n, c.stream, 1, c.acquireReq(1, "x", 0))
	s.run(10 * milli)
	r := n.w.byShard[1]
	r.ready, r.leases = false, nil // as if the first entry of its term had not applied
	s.run(200 * milli)
	n.pause()
	s.run(5 * second)
	n.resume()
	s.run(second)
	if rs := s.responses[id]; len(rs) != 1 || rs[0].GetFailure().GetDetail().GetReason() != reason.OutcomeUnknown {
		t.Fatalf("responses: %v", rs)
	}
}
