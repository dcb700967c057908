package planner

import (
	"fmt"

	"github.com/mortise-lock/mortise/placement"
)

// Influence is the predicted load of the two nodes of a balancing change.
type Influence struct {
	// Leaders selects leader load rather than replica load.
	Leaders  bool
	From, To uint64
	// FromShare and ToShare are percentages of the region's mean after all changes in the plan.
	FromShare, ToShare int
}

func (f *Influence) metric() string {
	if f.Leaders {
		return "leader load"
	}
	return "replica load"
}

// of returns the leader or replica load of n, whichever f predicts.
func (f *Influence) of(n *node) scores {
	if f.Leaders {
		return n.leaderLoad
	}
	return n.replicaLoad
}

// predictInfluence fills in each balancing change's Influence once the plan is complete.
func (ps *planState) predictInfluence() {
	var fs []*Influence
	for _, t := range ps.plan.Transfers {
		fs = append(fs, t.Influence)
	}
	for _, m := range ps.plan.Moves {
		fs = append(fs, m.Influence)
	}
	for _, f := range fs {
		if f != nil {
			f.FromShare, f.ToShare = ps.shares(f)
		}
	}
}

// shares returns both nodes' load as percentages of the region's mean, or 0 for a removed node.
func (ps *planState) shares(f *Influence) (from, to int) {
	levels := ps.regionLoads(f.of)
	share := func(id uint64) int {
		i, ok := ps.nodeIndex[id]
		if !ok || levels[ps.nodes[i].Region].mean.slow == 0 {
			return 0
		}
		return percent(f.of(&ps.nodes[i]), levels[ps.nodes[i].Region].mean)
	}
	return share(f.From), share(f.To)
}

// Review returns one message per influence that compares the measured load with the prediction.
func Review(p ClusterState, fs []*Influence) []string {
	ps := newPlanState(p)
	out := make([]string, len(fs))
	for i, f := range fs {
		from, to := ps.shares(f)
		out[i] = fmt.Sprintf("%s is %d%% of the region average on %s (predicted %d%%) and %d%% on %s (predicted %d%%)",
			f.metric(), from, placement.NodeName(p.Map, f.From), f.FromShare, to, placement.NodeName(p.Map, f.To),
			f.ToShare)
	}
	return out
}
