package planner

import (
	"github.com/mortise-lock/mortise/placement"
)

// balanceReplicas moves replicas from nodes with high replica load to nodes with low replica load, without
// making zone spread worse.
func (ps *planState) balanceReplicas() {
	levels := ps.regionLoads(func(n *node) scores { return n.replicaLoad })
	for _, i := range ps.mostLoaded(levels) {
		n := &ps.nodes[i]
		l := levels[n.Region]
		if !imbalanced(n.replicaLoad, l.lowest, l.mean, replicaTolerance, false) {
			continue
		}
		started := false
		for _, j := range ps.movable(n.hosted, n.replicaLoad.peak()-l.lowest.slow, func(s *shard) bool {
			return s.leader >= 0 && s.Id != 0 && !s.evenReplicas() && !ps.inBalanceCooldown(s)
		}) {
			if !ps.canStartOperator(false) {
				return
			}
			s := &ps.shards[j]
			replica := placement.ReplicaOn(s.Shard, n.Id).Id
			if len(s.load.Report.GetIneligibleNodes()) > 0 || ps.overloaded(s) {
				continue
			}
			excess := ps.spreadOf(s).Excess(ps.members(s))
			k := ps.pickTarget(s, ps.members(s, replica), excess, n.replicaLoad.slow-s.replicaLoad.slow,
				func(o *node) bool {
					return o.steady && o.Region == n.Region && !o.overloaded &&
						improvesBalance(n.replicaLoad, o.replicaLoad, s.replicaLoad, l.mean, replicaTolerance) &&
						imbalanced(n.replicaLoad, o.replicaLoad, l.mean, replicaTolerance, started)
				})
			if k < 0 {
				continue
			}
			o := &ps.nodes[k]
			ps.move(s, []uint64{replica}, []int{k}, explainBalance(n, o, l.mean, s.replicaLoad))
			started = true
		}
	}
}
