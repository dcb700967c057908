package planner

import (
	"github.com/mortise-lock/mortise/placement"
)

// balanceReplicas moves replicas from nodes with high replica load to nodes with low replica load, without
// making zone spread worse.
func (b *board) balanceReplicas() {
	stored := func(n *node) scores { return n.stored }
	size := func(s *shard) float64 { return s.size.most() }
	levels := b.levels(stored)
	for _, i := range b.fullest(levels, stored) {
		n := &b.nodes[i]
		l := levels[n.Region]
		if !due(n.stored, l.lowest, l.mean, replicaTolerance, false) {
			continue
		}
		far := false
		for _, j := range b.movable(n.hosted, n.stored.most()-l.lowest.slow, size, func(s *shard) bool { return s.leader >= 0 && s.Id != 0 && !s.even() && !b.rests(s, b.Balanced) }) {
			if !b.room(false) {
				return
			}
			s := &b.shards[j]
			var replica uint64
			for _, r := range s.Replicas {
				if r.Node == n.Id {
					replica = r.Id
				}
			}
			if placement.ReplicaByID(s.Shard, replica) == nil || len(s.load.Unfit) > 0 || b.overloaded(s) {
				continue
			}
			excess := b.spreadOf(s).Excess(b.members(s))
			k := b.target(s, b.members(s, replica), excess, n.stored.slow-s.size.slow, func(o *node) bool {
				return o.steady && !o.overloaded && helps(n.stored, o.stored, s.size, l.mean, replicaTolerance) &&
					due(n.stored, o.stored, l.mean, replicaTolerance, far)
			})
			if k < 0 {
				continue
			}
			o := &b.nodes[k]
			b.move(s, []uint64{replica}, []int{k}, why(false, n, o, l.mean, s.size))
			far = true
		}
	}
}
