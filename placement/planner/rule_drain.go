package planner

import (
	"github.com/mortise-lock/mortise/placement"
)

// drain transfers leadership away from draining and decommissioning nodes.
func (b *board) drain() {
	from, _ := b.underWay()
	for i := range b.nodes {
		n := &b.nodes[i]
		if placement.Active(n.Node) || len(n.led) == 0 {
			continue
		}
		stuck, budget := 0, max(transferLeast, 10*len(n.led)/transferShare)-from[n.Id]
		for _, j := range n.led {
			s := &b.shards[j]
			if s.busy || s.leader != i {
				continue
			}
			to := b.heir(s)
			if to < 0 {
				stuck++
				continue
			}
			if budget <= 0 {
				continue
			}
			budget--
			b.transfer(s, to, Why{Reason: n.Name + " is " + placement.StateName(n.Node)})
		}
		if stuck > 0 {
			b.note("%s still leads %d shards with no eligible new leader: their other replicas are down, lagging or also being drained", n.Name, stuck)
		}
	}
}
