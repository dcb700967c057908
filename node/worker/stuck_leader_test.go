package worker

import "testing"

// A leader whose heartbeats arrive, but not its appends, resigns only if the other voters can replace it.
func TestLeaderThatCannotCommit(t *testing.T) {
	for name, tc := range map[string]struct {
		fault    func(follower *simNode)
		replaced bool
	}{
		"both followers work":     {func(*simNode) {}, true},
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
