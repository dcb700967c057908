package planner

import (
	"fmt"

	"github.com/mortise-lock/mortise/placement"
)

// Influence is the predicted replica load of the two nodes of a balancing move.
type Influence struct {
	From, To uint64
	// FromShare and ToShare are the loads of the source and the target node once all planned changes are
	// complete, as percentages of the region's mean.
	FromShare, ToShare int
}

// predictInfluence fills in each balancing move's Influence once the plan is complete.
func (ps *planState) predictInfluence() {
	for _, m := range ps.plan.Moves {
		if f := m.Influence; f != nil {
			f.FromShare, f.ToShare = ps.shares(f)
		}
	}
}

// shares returns both nodes' load as percentages of the region's mean, or 0 for a removed node.
func (ps *planState) shares(f *Influence) (from, to int) {
	levels := ps.regionLoads(func(n *node) scores { return n.replicaLoad })
	share := func(id uint64) int {
		i, ok := ps.nodeIndex[id]
		if !ok || levels[ps.nodes[i].Region].mean.slow == 0 {
			return 0
		}
		return percent(ps.nodes[i].replicaLoad, levels[ps.nodes[i].Region].mean)
	}
	return share(f.From), share(f.To)
}

// Review returns one message per influence that compares the measured load with the prediction.
func Review(p ClusterState, fs []*Influence) []string {
	ps := newPlanState(p)
	out := make([]string, len(fs))
	for i, f := range fs {
		from, to := ps.shares(f)
		out[i] = fmt.Sprintf(
			"replica load is %d%% of the region average on %s (predicted %d%%) and %d%% on %s (predicted %d%%)",
			from, placement.NodeName(p.Map, f.From), f.FromShare, to, placement.NodeName(p.Map, f.To), f.ToShare)
	}
	return out
}
