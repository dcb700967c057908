package worker

import (
	"testing"

	"github.com/mortise-lock/mortise/internal/network/peertable"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/placement/load"
)

// view returns the states of all running nodes, as if probes took no time.
func (s *sim) view() peertable.View {
	var states []*nodev1.PeerState
	for _, n := range s.nodes {
		if !n.up {
			continue
		}
		state := &nodev1.PeerState{
			Node: uint64(n.id), Missed: n.late, Late: n.late, Impairment: uint32(n.out.Impairment),
			DiskStalled: n.diskStalled, Memory: s.lowOnMemory[n.id],
		}
		if n.strained {
			state.DelayUs = uint64(second.Microseconds())
		}
		states = append(states, state)
	}
	for id, shortage := range s.lowOnMemory {
		if int(id) > len(s.nodes) {
			states = append(states, &nodev1.PeerState{Node: uint64(id), Memory: shortage})
		}
	}
	return peertable.NewView(states)
}

// The leader's heartbeats arrive throughout, so Raft alone would never replace it.
func TestLateLeader(t *testing.T) {
	for name, held := range map[string]bool{"with a hold": true, "idle": false} {
		t.Run(name, func(t *testing.T) {
			s := newSim(t, 12, 3, 1)
			n := s.waitLeader(1)
			first, other := s.nodes[n.id%3], s.nodes[(n.id+1)%3]
			limit := 3 * second
			if held {
				s.client(1, 600_000).mustAcquire(s.nameIn(1, 1))
				limit = 700 * milli
			}
			first.late = []uint64{uint64(n.id)}
			s.run(5 * second)
			if st, _ := first.w.Status(1); st.Leader != n.id {
				t.Fatal("one voter of three has left its leader")
			}
			other.late = first.late
			s.until(limit, "another leader", func() bool { return s.leader(1) != nil && s.leader(1) != n })
			s.client(1, 600_000).mustAcquire(s.nameIn(1, 2))
			s.run(second)
			s.checkReplicas() // the late node still follows

			var report nodev1.LoadResponse
			n.w.AddLoad(&report, 0)
			if report.UnfitTicks == 0 || report.Impairment != uint32(load.Slowed) {
				t.Errorf("the placement driver would return the leaders: %v", &report)
			}
		})
	}
}

// One follower answers probes, but its worker does not run. Only the late node has the whole log.
func TestLateLeaderIsToleratedIfNoneElseWins(t *testing.T) {
	s := newSim(t, 12, 3, 1)
	n := s.waitLeader(1)
	first, other := s.nodes[n.id%3], s.nodes[(n.id+1)%3]
	c := s.client(1, 600_000)
	c.mustAcquire(s.nameIn(1, 1))
	first.late, other.late, other.paused = []uint64{uint64(n.id)}, []uint64{uint64(n.id)}, true
	s.send(n, c.stream, 1, c.next(s.nameIn(1, 2)))
	s.run(4 * second)
	if s.leader(1) != nil {
		t.Fatal("the shard has a leader")
	}
	s.until(4*second, "the late leader", func() bool { return s.leader(1) == n })
	c.mustAcquire(s.nameIn(1, 3))
	for range 100 {
		s.run(second)
		if s.leader(1) != n {
			t.Fatal("the shard has lost its leader again")
		}
	}
}

// The Raft streams stall while the probes pass. The old leader has the longest log, so Raft alone would often elect it.
func TestFailedLeaderIsNotReelected(t *testing.T) {
	for seed := range uint64(20) {
		s := newSim(t, seed, 3, 1)
		n := s.waitLeader(1)
		c := s.client(1, 600_000)
		c.mustAcquire(s.nameIn(1, 1))
		s.drop = 1
		s.send(n, c.stream, 1, c.next(s.nameIn(1, 2)))
		s.until(3*second, "the leader to step down", func() bool { return s.leader(1) == nil })
		s.drop = 0
		if s.waitLeader(1) == n {
			t.Errorf("seed %d: the leader that lost its quorum was elected again", seed)
		}
	}
}

func TestFailoversAreCounted(t *testing.T) {
	s := newSim(t, 12, 3, 1)
	replaceLeader := func(fault func(n *simNode, active bool)) {
		n := s.waitLeader(1)
		s.run(second)
		fault(n, true)
		s.run(5 * second)
		fault(n, false)
		s.run(second)
	}
	expect := func(when string, want int) {
		t.Helper()
		got := 0
		for _, n := range s.nodes {
			st, _ := n.w.Status(1)
			got = max(got, st.Failovers)
		}
		if got != want {
			t.Errorf("%s: got %d failovers, want %d", when, got, want)
		}
	}
	replaceLeader(func(n *simNode, active bool) { n.draining = active })
	expect("after a transfer", 0)
	for range 3 {
		replaceLeader(func(n *simNode, active bool) { n.paused = active })
	}
	expect("after three pauses", 3)
	s.run(failoverWindow)
	expect("later", 0)
}
