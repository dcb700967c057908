package worker

import (
	"testing"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
)

// probe sends a renewing probe and returns its request ID.
func (c *client) probe(n *simNode, name string) uint64 {
	q := &nodev1.Probe{SessionId: c.session[:], Renew: true, LossesAfter: &lockv1.KnownEpoch{}}
	if name != "" {
		q.Holds = []*lockv1.HoldRef{{Name: name, Token: 1}}
	}
	return c.s.send(n, c.stream, c.shard, &nodev1.Request{Op: &nodev1.Request_Probe{Probe: q}})
}

func TestProbeReportsEvictedLoss(t *testing.T) {
	s := newSim(t, 31, 3, 1)
	n, c := s.waitLeader(1), s.client(1, 60_000)
	for range 129 {
		q := &nodev1.ForceRelease{Name: "x", Token: c.mustAcquire("x"), Actor: "op", Reason: "test"}
		s.do(1, 9, &nodev1.Request{Op: &nodev1.Request_ForceRelease{ForceRelease: q}})
	}
	id := c.probe(n, "")
	s.run(second)
	if p := s.responses[id][0].GetProbe(); p.UnnamedLossEpoch != p.Losses[0].Epoch-1 {
		t.Errorf("unnamed loss at epoch %d, first named loss at %d", p.UnnamedLossEpoch, p.Losses[0].Epoch)
	}
}

func TestReadsDoNotStarveRenewals(t *testing.T) {
	s := newSim(t, 31, 3, 1)
	n, c := s.waitLeader(1), s.client(1, 10_000)
	n.w.byShard[1].leader.reads.budget = newQueueBudget(4 * requestOverhead)
	for range 20 {
		s.send(n, c.stream, 1, describeReq("x"))
	}
	id := c.probe(n, "x")
	if s.run(second); s.responses[id][0].Failure != nil {
		t.Error(s.responses[id][0])
	}
}

func TestRenewingProbesAreNotQueued(t *testing.T) {
	s := newSim(t, 31, 3, 1)
	n, c := s.waitLeader(1), s.client(1, 10_000)
	n.w.cfg.Limits.StepRequests = 1
	for range 20 {
		c.probe(n, "")
	}
	s.trace = func(*simNode, *Input, *Output) {
		if queued := n.w.Backlog(); queued > 0 {
			t.Fatalf("%d probes are queued", queued)
		}
	}
	s.run(second)
}
