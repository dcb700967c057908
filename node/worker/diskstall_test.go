package worker

import "testing"

// A leader whose writes hang resigns even if its host reports no stall, and the shard becomes available again.
func TestDiskStall(t *testing.T) {
	s := newSim(t, 12, 3, 1)
	n := s.waitLeader(1)
	c := s.client(1, 60_000)
	c.mustAcquire(s.nameIn(1, 1))
	n.stuckDisk = true
	at := s.now
	id := s.send(n, c.stream, 1, c.acquireReq(100, s.nameIn(1, 2), 0))
	s.until(10*second, "another leader", func() bool {
		l := s.leader(1)
		return l != nil && l != n
	})
	t.Logf("another leader after %d ms", (s.now-at)/milli)
	s.run(200 * milli)
	if rs := s.responses[id]; len(rs) != 1 {
		t.Fatalf("the request at the stalled leader got %v", rs)
	}
	c.mustAcquire(s.nameIn(1, 3))
	n.stuckDisk = false
	s.checkReplicas()
}

// A node with a stalled disk also resigns from idle shards, and wins no election until the disk recovers.
func TestDiskStallResignsIdleShards(t *testing.T) {
	s := newSim(t, 14, 3, 6)
	var n *simNode
	for _, id := range s.shards {
		n = s.waitLeader(id)
	}
	s.run(second)
	n.stuckDisk, n.diskStalled = true, true
	led := func() (led int) {
		for _, id := range s.shards {
			if st, _ := n.w.Status(id); st.Role == "LEADER" {
				led++
			}
		}
		return led
	}
	s.until(5*second, "no leader on the stalled disk", func() bool { return led() == 0 })
	for range 100 {
		s.run(100 * milli)
		if led() != 0 {
			t.Fatal("a node with a stalled disk leads again")
		}
	}
	for _, id := range s.shards {
		if s.waitLeader(id) == n {
			t.Fatalf("shard %d is led by the stalled node", id)
		}
	}
	n.stuckDisk, n.diskStalled = false, false
	s.run(2 * second)
	s.checkReplicas()
}

// Resigning is fast at any phase of the election timer, including just after CheckQuorum has cleared
// RecentActive.
func TestDiskStallAtAnyMoment(t *testing.T) {
	s := newSim(t, 16, 3, 3)
	for round := range 25 {
		for _, id := range s.shards {
			s.waitLeader(id)
		}
		s.run(2*second + Time(round)*43*milli)
		n := s.waitLeader(s.shards[0])
		n.diskStalled = true
		s.until(400*milli, "no leader on the stalled disk", func() bool {
			for _, id := range s.shards {
				if st, _ := n.w.Status(id); st.Role == "LEADER" {
					return false
				}
			}
			return true
		})
		n.diskStalled = false
	}
}
