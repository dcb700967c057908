package planner

import (
	"math"
)

// spread moves replicas out of any zone or region whose failure would cost a shard its quorum.
func (ps *planState) spread() {
	for i := range ps.shards {
		s := &ps.shards[i]
		if s.busy || s.migrating || s.leader < 0 || s.evenReplicas() {
			continue
		}
		spread := ps.spreadOf(s)
		excess := spread.Excess(ps.members(s))
		if excess == 0 {
			continue
		}
		if !ps.canStartOperator(true) {
			return
		}
		for _, r := range s.Replicas {
			if to := ps.pickTarget(s, ps.members(s, r.Id), excess-1, math.MaxFloat64, nil); to >= 0 {
				ps.move(s, []uint64{r.Id}, []int{to}, Explanation{
					Reason: "the shard would lose quorum if one zone or region failed",
				})
				break
			}
		}
	}
}
