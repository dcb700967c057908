package planner

import (
	"fmt"
	"slices"

	"github.com/mortise-lock/mortise/placement/load"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

// resize adds or removes replicas until each shard has its target count.
func (b *board) resize() {
	for i := range b.shards {
		s := &b.shards[i]
		want := b.spreadOf(s).Replicas
		if want == 0 || want == len(s.Replicas) || s.busy || s.handed || s.leader < 0 {
			continue
		}
		if !b.room(false) {
			return
		}
		if want < len(s.Replicas) {
			b.shrink(s, want)
		} else if !b.grow(s, want, explainResize(s, want)) && s.even() {
			// A canceled operator left an even count, which enlarges the quorum without tolerating more
			// failures.
			b.shrink(s, len(s.Replicas)-1)
		}
	}
}

func explainResize(s *shard, want int) Why {
	return Why{Reason: fmt.Sprintf("the shard has %d replicas and the target is %d", len(s.Replicas), want)}
}

// shrink plans the removal of up to two replicas towards want.
func (b *board) shrink(s *shard, want int) {
	members := b.members(s)
	var leave []uint64
	for len(leave) < min(2, len(s.Replicas)-want) {
		best, rank := uint64(0), [6]float64{}
		for _, r := range s.Replicas {
			if slices.Contains(leave, r.Id) {
				continue
			}
			i := b.at[r.Node]
			n := &b.nodes[i]
			// Prefer to remove, in this order: a replica on a decommissioning node, on a dead node, in an
			// overfull zone, an unhealthy one, a follower, and the one on the most loaded node.
			now := [...]float64{
				-truth(n.State == placementv1.NodeState_NODE_STATE_DECOMMISSIONING), -truth(b.gone(n)),
				float64(b.spreadOf(s).Excess(b.members(s, append(leave, r.Id)...))), -truth(!s.load.Fit(n.Id)), truth(i == s.leader), -n.stored.slow,
			}
			if best == 0 || slices.Compare(now[:], rank[:]) < 0 {
				best, rank = r.Id, now
			}
		}
		leave = append(leave, best)
	}
	spread, after := b.spreadOf(s), b.members(s, leave...)
	if e := spread.Excess(after); e > 0 && e > spread.Excess(members) {
		return
	}
	for _, n := range after {
		if !s.load.Fit(n.Id) || b.nodes[b.at[n.Id]].silent >= load.Absence {
			return // all remaining replicas must be healthy
		}
	}
	b.move(s, leave, nil, explainResize(s, want))
}

func truth(is bool) float64 {
	if is {
		return 1
	}
	return 0
}
