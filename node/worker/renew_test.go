package worker

import (
	"slices"
	"testing"
)

func TestOneAccountCannotCrowdOutRenewals(t *testing.T) {
	for _, perTick := range []int64{100, 4 * pendingRenewals * 2} { // the second leaves the bound to the shard
		s := newSim(t, 75, 3, 1)
		n := s.waitLeader(1)
		n.w.renewals.work.Capacity = perTick
		hostile, victim, acks := s.client(1, 600_000), s.client(1, 600_000), map[StreamID]int64{}
		s.onReply = func(_ *simNode, r Reply) { acks[r.Stream] += int64(len(r.Renewed.GetUnchanged())) }
		hostile.renew(n)
		flood := n.in.Renewals[0].Batch
		flood.Renewals = slices.Repeat(flood.Renewals, int(min(perTick, 2*pendingRenewals)))
		victim.renew(n)
		s.run(second)
		if got := acks[hostile.stream]; got >= int64(len(flood.Renewals)) || acks[victim.stream] != 1 {
			t.Errorf("%d of %d renewals got an ack, and %d of the other account", got, len(flood.Renewals),
				acks[victim.stream])
		}
		if used := n.w.byShard[1].leader.reads.renewals.Used(); used != 0 {
			t.Errorf("%d renewals remain charged", used)
		}
	}
}
