package worker

import (
	"testing"

	"github.com/mortise-lock/mortise/placement/load"
)

// A leader whose heartbeats arrive, but not its appends, resigns only if the other voters can replace it.
func TestLeaderThatCannotCommit(t *testing.T) {
	for name, tc := range map[string]struct {
		fault    func(follower *simNode)
		replaced bool
	}{
		"both followers work":     {func(*simNode) {}, true},
		"one follower is slow":    {func(n *simNode) { n.impairment = load.Slowed }, true},
		"one follower is down":    {(*simNode).crash, false},
		"one follower is stalled": {func(n *simNode) { n.stuckDisk, n.diskStalled = true, true }, false},
	} {
		t.Run(name, func(t *testing.T) {
			s := newSim(t, 12, 3, 1)
			n := s.waitLeader(1)
			c := s.client(1, 60_000)
			c.mustAcquire(s.nameIn(1, 1))
			s.dropAppends = n.id
			tc.fault(s.nodes[int(n.id)%len(s.nodes)])
			s.send(n, c.stream, 1, c.acquireReq(100, s.nameIn(1, 2), 0))
			s.run(10 * second)
			if l := s.leader(1); l == nil || (l != n) != tc.replaced {
				t.Fatalf("the shard has a leader: %v; it is the same one: %v", l != nil, l == n)
			}
			if tc.replaced {
				c.mustAcquire(s.nameIn(1, 3))
			}
		})
	}
}

// If the appends of every leader hang, one resignation shows that elections do not help.
func TestSuccessorOfStuckLeaderStays(t *testing.T) {
	s := newSim(t, 12, 3, 1)
	stick := func(n *simNode, id int) {
		c := s.client(1, 60_000)
		c.mustAcquire(s.nameIn(1, id))
		s.dropAppends = n.id
		s.send(n, c.stream, 1, c.next(s.nameIn(1, id+1)))
		s.run(12 * second)
	}
	first := s.waitLeader(1)
	stick(first, 10)
	next := s.waitLeader(1)
	stick(next, 20)
	if next == first || s.leader(1) != next {
		t.Error("the leader has not changed exactly once")
	}
}

// A leader does not resign while its quorum waits for snapshots, which every successor would have to send again.
func TestLeaderAwaitsSnapshotsOfItsQuorum(t *testing.T) {
	s := newSim(t, 11, 5, 1, func(s *sim) { s.policy = SnapshotPolicy{Entries: 30, KeepEntries: 5} })
	n := s.waitLeader(1)
	follower := func(i int) *simNode { return s.nodes[(int(n.id)-1+i)%len(s.nodes)] }
	follower(1).crash()
	follower(2).crash()
	c := s.client(1, 600_000)
	for i := range 200 {
		c.mustAcquire(s.nameIn(1, i))
	}
	s.snapshotTravel = 12 * second
	follower(1).start()
	follower(2).start()
	follower(3).crash()
	s.send(n, c.stream, 1, c.acquireReq(1000, s.nameIn(1, 999), 0))
	group := n.w.byShard[1].group
	commit, term := group.Log.Hard.Commit, group.Term
	s.run(s.snapshotTravel + 3*second)
	if group.Log.Hard.Commit == commit || group.Term != term {
		t.Errorf("got commit index %d in term %d, want more than %d in term %d",
			group.Log.Hard.Commit, group.Term, commit, term)
	}
}

// Followers whose writes are late could not store a vote either, even if no single operation of their disks is slow.
func TestLeaderStaysWhileFollowersCannotWrite(t *testing.T) {
	s := newSim(t, 12, 3, 1)
	n := s.waitLeader(1)
	c := s.client(1, 60_000)
	grant := c.mustGrant(s.nameIn(1, 1))
	for _, other := range s.nodes {
		other.stuckDisk, other.strained = other != n, other != n
	}
	s.send(n, c.stream, 1, c.acquireReq(100, s.nameIn(1, 2), 0))
	s.run(20 * second)
	if s.leader(1) != n || !c.renewTag(tagOf(grant)).renewed {
		t.Error("the leader no longer renews")
	}
}
