package planner

import (
	"github.com/mortise-lock/mortise/placement"
)

// drain transfers leadership away from draining and decommissioning nodes.
func (ps *planState) drain() {
	from, _ := ps.transfersInFlight()
	for i := range ps.nodes {
		n := &ps.nodes[i]
		if placement.Active(n.Node) || len(n.led) == 0 {
			continue
		}
		stuck, budget := 0, max(minTransferBudget, 10*len(n.led)/leadersPerTransfer)-from[n.Id]
		for _, j := range n.led {
			s := &ps.shards[j]
			if s.busy || s.leader != i {
				continue
			}
			to := ps.transferee(s)
			if to < 0 {
				stuck++
				continue
			}
			if budget <= 0 {
				continue
			}
			budget--
			ps.transfer(s, to, Explanation{Reason: n.Name + " is " + placement.StateName(n.Node)})
		}
		if stuck > 0 {
			ps.note("%s still leads %d shards with no eligible new leader: their other replicas are down, lagging "+
				"or also being drained", n.Name, stuck)
		}
	}
}
