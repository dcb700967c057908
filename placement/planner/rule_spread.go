package planner

import (
	"math"
)

// spread moves replicas out of any zone or region whose failure would cost a shard its quorum.
func (b *board) spread() {
	for i := range b.shards {
		s := &b.shards[i]
		if s.busy || s.handed || s.leader < 0 || s.even() {
			continue
		}
		spread := b.spreadOf(s)
		excess := spread.Excess(b.members(s))
		if excess == 0 {
			continue
		}
		if !b.room(true) {
			return
		}
		for _, r := range s.Replicas {
			if to := b.target(s, b.members(s, r.Id), excess-1, math.MaxFloat64, nil); to >= 0 {
				b.move(s, []uint64{r.Id}, []int{to}, Why{Reason: "the shard would lose quorum if one zone or region failed"})
				break
			}
		}
	}
}
