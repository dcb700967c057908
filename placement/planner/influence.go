package planner

import (
	"fmt"

	"github.com/mortise-lock/mortise/placement"
)

// Forecast is the predicted load of the two nodes of a balancing change.
type Forecast struct {
	// Leaders selects leader load rather than replica load.
	Leaders  bool
	From, To uint64
	// FromShare and ToShare are percentages of the region's mean after all changes in the plan.
	FromShare, ToShare int
}

func (f *Forecast) metric() string {
	if f.Leaders {
		return "leader load"
	}
	return "replica load"
}

// of returns the leader or replica load of n, whichever f predicts.
func (f *Forecast) of(n *node) scores {
	if f.Leaders {
		return n.leading
	}
	return n.stored
}

// forecast fills in each balancing change's Influence once the plan is complete.
func (b *board) forecast() {
	var fs []*Forecast
	for _, t := range b.plan.Transfers {
		fs = append(fs, t.Forecast)
	}
	for _, m := range b.plan.Moves {
		fs = append(fs, m.Forecast)
	}
	for _, f := range fs {
		if f != nil {
			f.FromShare, f.ToShare = b.shares(f)
		}
	}
}

// shares returns both nodes' load as percentages of the region's mean, or 0 for a removed node.
func (b *board) shares(f *Forecast) (from, to int) {
	levels := b.levels(f.of)
	share := func(id uint64) int {
		i, ok := b.at[id]
		if !ok || levels[b.nodes[i].Region].mean.slow == 0 {
			return 0
		}
		return percent(f.of(&b.nodes[i]), levels[b.nodes[i].Region].mean)
	}
	return share(f.From), share(f.To)
}

// Review returns one message per influence that compares the measured load with the prediction.
func Review(p Picture, fs []*Forecast) []string {
	b := newBoard(p)
	out := make([]string, len(fs))
	for i, f := range fs {
		from, to := b.shares(f)
		out[i] = fmt.Sprintf("%s is %d%% of the region average on %s (predicted %d%%) and %d%% on %s (predicted %d%%)",
			f.metric(), from, placement.NodeName(p.Map, f.From), f.FromShare, to, placement.NodeName(p.Map, f.To), f.ToShare)
	}
	return out
}
