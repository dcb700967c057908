package planner

import (
	"fmt"

	"github.com/mortise-lock/mortise/placement"
)

// Influence is the predicted load of the two nodes of a balancing change.
type Influence struct {
	// Leaders is true if the prediction is of leader load, and false if it is of replica load.
	Leaders  bool
	From, To uint64
	// FromShare and ToShare are the loads of the source and the target node once all planned changes are
	// complete, as percentages of the region's mean.
	FromShare, ToShare int
}

func (f *Influence) metric() string {
	if f.Leaders {
		return "leader load"
	}
	return "replica load"
}

// loadOf returns the node's leader load or replica load, whichever f predicts.
func (f *Influence) loadOf(n *node) scores {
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
	levels := ps.regionLoads(f.loadOf)
	share := func(id uint64) int {
		i, ok := ps.nodeIndex[id]
		if !ok || levels[ps.nodes[i].Region].mean.slow == 0 {
			return 0
		}
		return percent(f.loadOf(&ps.nodes[i]), levels[ps.nodes[i].Region].mean)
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
