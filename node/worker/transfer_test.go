package worker

import "testing"

// Repeated leadership transfers neither keep a dead session alive nor expire a live one.
func TestTransfersDoNotExtendLeases(t *testing.T) {
	s := newSim(t, 7, 3, 1)
	s.waitLeader(1)
	dead, alive := s.client(1, 6_000), s.client(1, 6_000)
	name := s.nameIn(1, 1)
	dead.mustAcquire(name)
	dead.renew()
	last := s.now
	moves := 0
	var id uint64
	for dead.live() && s.now-last < 20*second {
		n := s.waitLeader(1)
		to := NodeID(uint64(n.id)%3 + 1)
		id++
		n.in.Calls = append(n.in.Calls, Call{ID: id, Shard: 1, TransferTo: to})
		s.until(5*second, "the end of the transfer", func() bool { _, ok := s.results[id]; return ok })
		if tr := s.results[id]; tr.Err != nil || tr.Leader != to {
			t.Fatalf("transfer to %d: %+v", to, tr)
		}
		moves++
		alive.renew()
		for range 14 {
			s.run(50 * milli)
			if !dead.live() {
				break
			}
		}
	}
	if took := s.now - last; took < 6*second || took > 9*second {
		t.Fatalf("with %d transfers a dead session lived for %d ms, TTL 6000", moves, took/milli)
	}
	if moves < 5 || !alive.live() {
		t.Fatalf("%d moves, alive %v", moves, alive.live())
	}
}

// Every request that arrives during a transfer gets exactly one response.
func TestTransferUnderLoad(t *testing.T) {
	s := newSim(t, 8, 3, 1)
	s.waitLeader(1)
	var cs []*client
	for range 8 {
		cs = append(cs, s.client(1, 30_000))
	}
	var ids []uint64
	for round := range 30 {
		n := s.waitLeader(1)
		id := uint64(round + 1)
		n.in.Calls = append(n.in.Calls, Call{ID: id, Shard: 1, TransferTo: NodeID(uint64(n.id)%3 + 1)})
		for k := range 20 {
			for _, c := range cs {
				c.seq++
				ids = append(ids, s.send(n, c.stream, 1, c.acquireReq(c.seq, s.nameIn(1, k%5), 0)))
			}
			s.run(3 * milli)
		}
		s.until(5*second, "the end of the transfer", func() bool { _, ok := s.results[id]; return ok })
		if err := s.results[id].Err; err != nil {
			t.Fatalf("transfer: %v", err)
		}
	}
	s.run(3 * second)
	for _, id := range ids {
		if len(s.responses[id]) != 1 {
			t.Fatalf("request %d has %d responses", id, len(s.responses[id]))
		}
	}
	for _, n := range s.nodes {
		st, _ := n.w.Status(1)
		if st.Pending+st.Queued != 0 {
			t.Fatalf("node %d: %d pending, %d queued at the end", n.id, st.Pending, st.Queued)
		}
	}
	s.checkReplicas()
}

// A healthy follower is always an eligible target, including just after CheckQuorum has cleared RecentActive.
func TestTransferAtAnyMoment(t *testing.T) {
	s := newSim(t, 17, 3, 1)
	s.waitLeader(1)
	for round := range 250 {
		s.run(850*milli + Time(round)*milli)
		n, id := s.waitLeader(1), uint64(round+1)
		to := NodeID(uint64(n.id)%3 + 1)
		n.in.Calls = append(n.in.Calls, Call{ID: id, Shard: 1, TransferTo: to})
		s.until(5*second, "the end of the transfer", func() bool { _, ok := s.results[id]; return ok })
		if tr := s.results[id]; tr.Err != nil || tr.Leader != to {
			t.Fatalf("transfer %d to %d: %+v", id, to, tr)
		}
	}
}

// If the target crashes during a transfer, the leader stays leader and resumes acking renewals.
func TestTransferFails(t *testing.T) {
	s := newSim(t, 9, 3, 1)
	n := s.waitLeader(1)
	acks := s.watch()
	c := s.client(1, 10_000)
	name := s.nameIn(1, 1)
	s.run(4 * second) // no renewal for more than a third of the TTL
	to := s.nodes[int(n.id)%3]
	n.in.Calls = append(n.in.Calls, Call{ID: 1, Shard: 1, TransferTo: to.id})
	s.run(milli)
	to.crash()
	num := c.renew()
	s.until(5*second, "the end of the transfer", func() bool { _, ok := s.results[1]; return ok })
	if s.results[1].Err == nil {
		t.Fatal("a transfer to a dead node succeeded")
	}
	s.until(2*second, "the acknowledgement", func() bool { return acks.covered[c.stream] == num })
	c.mustAcquire(name)
	if l := s.leader(1); l != n {
		t.Fatal("the leader changed")
	}
}

// A draining node transfers all leaderships and reports Drained.
func TestDrain(t *testing.T) {
	s := newSim(t, 13, 3, 6)
	for _, id := range s.shards {
		s.waitLeader(id)
	}
	n := s.waitLeader(s.shards[0])
	n.draining = true
	s.until(10*second, "the drain", func() bool { return n.drained })
	for _, id := range append(s.shards, 0) {
		if st, _ := n.w.Status(id); st.Role == "LEADER" {
			t.Errorf("shard %d is still led by the drained node", id)
		}
	}
}

// A drain completes immediately if no other voter is reachable.
func TestDrainAlone(t *testing.T) {
	for _, c := range []struct {
		name  string
		nodes int
	}{{"the only replica", 1}, {"the others are down", 3}} {
		t.Run(c.name, func(t *testing.T) {
			s := newSim(t, 15, c.nodes, 2)
			n := s.waitLeader(1)
			for _, o := range s.nodes {
				if o != n {
					o.crash()
					n.in.PeersDown = append(n.in.PeersDown, o.id)
				}
			}
			n.draining = true
			s.until(200*milli, "the drain", func() bool { return n.drained })
		})
	}
}

// A successor continues from the time in the latest entry, which in an idle shard can be seconds old.
func TestTransferDoesNotDelayTimeouts(t *testing.T) {
	s := newSim(t, 9, 3, 1)
	n := s.waitLeader(1)
	holder, waiter, name := s.client(1, 60_000), s.client(1, 60_000), s.nameIn(1, 1)
	holder.mustAcquire(name)
	s.run(2 * timeEntryInterval) // past the checkpoints of the term's start
	holder.renew()
	waiter.renew()
	s.send(n, waiter.stream, 1, waiter.acquireReq(1, name, 3000))
	s.run(2 * second)
	if n.w.Machine(1).Describe(name).Waiters != 1 {
		t.Fatal("the acquire does not wait")
	}
	n.in.Calls = append(n.in.Calls, Call{ID: 1, Shard: 1, TransferTo: NodeID(uint64(n.id)%3 + 1)})
	s.run(1300 * milli)
	if successor := s.waitLeader(1); successor == n || successor.w.Machine(1).Describe(name).Waiters > 0 {
		t.Errorf("the wait has not timed out at node %d, after a transfer from node %d", successor.id, n.id)
	}
}
