package worker

import (
	"fmt"
	"strings"
	"testing"
)

// A leader whose writes hang serves with the disks of its followers. Once its backlog has reached the limit, it resigns
// even if its host reports no stall.
func TestDiskStall(t *testing.T) {
	s := newSim(t, 12, 3, 1)
	n := s.waitLeader(1)
	c := s.client(1, 600_000)
	n.stuckDisk = true
	backlog := func() (bytes int) {
		for _, batch := range n.unsynced {
			for _, a := range batch.steps {
				for _, e := range a.Entries {
					bytes += len(e.GetData())
				}
			}
		}
		return bytes
	}
	for round := 0; s.leader(1) == n; round++ {
		if backlog() > 5<<20 {
			t.Fatalf("the leader has %d bytes of unsynced entries, and still serves", backlog())
		}
		var last uint64
		for i := range 100 {
			last = s.send(n, c.stream, 1, c.next(fmt.Sprint(strings.Repeat("x", 400), round, "/", i)))
		}
		s.until(10*second, "a response", func() bool { return len(s.responses[last]) > 0 })
	}
	if backlog() < 3<<20 {
		t.Errorf("the leader resigned with only %d bytes of unsynced entries", backlog())
	}
	c.mustAcquire("y")
	n.stuckDisk = false
	s.run(second)
	s.checkReplicas()
}

// A node with a stalled disk also hands over idle shards, and wins no election until the disk recovers.
func TestDiskStallMovesIdleShards(t *testing.T) {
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

// The handover is fast at any phase of the election timer, including just after CheckQuorum has cleared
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
