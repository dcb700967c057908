package worker

import "testing"

// A candidate that crashes before its term is durable can win that term again, with the same votes. It must not have
// appended anything the first time, or two entries would have the same index and term.
func TestTermIsLedOnce(t *testing.T) {
	s := newSim(t, 1, 3, 1)
	c := s.client(1, 60_000)
	informed := s.waitLeader(1)
	candidate, uninformed := s.nodes[informed.id%3], s.nodes[(informed.id+1)%3]
	term := func(n *simNode) uint64 {
		st, _ := n.w.Status(1)
		return st.Term
	}
	s.run(second)

	candidate.stuckDisk = true
	informed.in.Calls = append(informed.in.Calls, Call{ID: 1, Shard: 1, TransferTo: candidate.id})
	s.until(second, "a campaign", func() bool { return term(candidate) > term(uninformed) })
	contested := term(candidate)
	s.cut[[2]NodeID{candidate.id, uninformed.id}] = true
	s.run(20 * milli)
	s.send(candidate, c.stream, 1, c.next(s.nameIn(1, 1)))
	s.run(20 * milli)

	s.partition(informed.id)
	s.run(10 * milli) // its last messages arrive
	candidate.crash()
	candidate.stuckDisk = false
	candidate.restart()
	delete(s.cut, [2]NodeID{candidate.id, uninformed.id})
	// The other voter would vote for a new leader, but does not campaign.
	uninformed.tickAt, uninformed.w.downUntil[informed.id] = s.now+3*second, uninformed.w.ticks+1
	s.until(3*second, "the candidate's election", func() bool { return s.leader(1) == candidate })
	if term(candidate) != contested {
		t.Fatalf("the candidate won term %d, want %d", term(candidate), contested)
	}
	c.mustAcquire(s.nameIn(1, 2))
	s.heal()
	s.checkReplicas()
}
