package planner

import (
	"cmp"
	"fmt"
	"math"
	"slices"

	"github.com/mortise-lock/mortise/placement/load"
)

// balanceLeaders keeps the leaders of lock shards on as few nodes of their region as their load allows (B16). Each node
// that leads runs its own rounds of Raft, so more such nodes mean more messages, more syncs and smaller batches. The
// meta shard stays where it is, because its transfer would restart the placement driver.
func (ps *planState) balanceLeaders() {
	from, to := ps.transfersInFlight()
	budget := max(minTransferBudget, len(ps.shards)/leadersPerTransfer)
	for _, i := range ps.leadingNodes() {
		n := &ps.nodes[i]
		busy := n.busy()
		for _, s := range ps.transferable(i, busy) {
			if from[n.Id] >= budget || busy && n.leaderLoad.fast < roomUtilization {
				break
			}
			k := ps.transfereeAmong(s, func(o *node) bool {
				return o.steady && o.Region == n.Region && (busy && acceptsSpread(s, n, o) || acceptsGathered(n, o))
			})
			// The shard waits for the budget of the best node, because it would have to leave another node again.
			if k >= 0 && to[ps.nodes[k].Id] < budget {
				from[n.Id]++
				to[ps.nodes[k].Id]++
				ps.transfer(s, k, explainTransfer(n, &ps.nodes[k], busy))
			}
		}
	}
}

// busy reports whether the node should give up some of its leaders.
func (n *node) busy() bool { return n.leaderLoad.fast >= busyUtilization }

func (n *node) canLeadMore() bool { return !n.overloaded && n.utilization().peak() < busyUtilization }

// leadingNodes returns the indexes of the nodes that lead lock shards, those with the fewest first.
func (ps *planState) leadingNodes() (leading []int) {
	for i := range ps.nodes {
		if ps.nodes[i].lockLeaders > 0 {
			leading = append(leading, i)
		}
	}
	slices.SortStableFunc(leading, func(i, j int) int {
		return cmp.Compare(ps.nodes[i].lockLeaders, ps.nodes[j].lockLeaders)
	})
	return leading
}

// transferable returns the lock shards that the node with the given index could give up now. For a busy node, those
// that come closest to halving its load are first, and idle shards are omitted.
func (ps *planState) transferable(i int, busy bool) (shards []*shard) {
	n := &ps.nodes[i]
	for _, j := range n.led {
		s := &ps.shards[j]
		idle := s.leaderCost.fast < 2*load.IdleCost
		if s.leader == i && s.Id != 0 && !s.busy && !s.migrating && !(busy && idle) {
			shards = append(shards, s)
		}
	}
	if busy {
		distance := func(s *shard) float64 { return math.Abs(s.leaderLoad.fast - n.leaderLoad.fast/2) }
		slices.SortStableFunc(shards, func(a, b *shard) int { return cmp.Compare(distance(a), distance(b)) })
	}
	return shards
}

// acceptsSpread reports whether a shard should move from a busy node to another node. The target must not be busy, and
// must afterwards lead clearly less than the source did before. The reverse transfer then never qualifies, and neither
// does that of a shard that would make any node busy by itself. This compares costs, because the utilization of a
// saturated node no longer grows with its load.
func acceptsSpread(s *shard, from, to *node) bool {
	after, allowed := to.leaderCost.plus(s.leaderCost), from.leaderCost.times(1-minRelief)
	return to.canLeadMore() && after.fast < allowed.fast && after.slow < allowed.slow
}

// minRelief is the fraction of a busy node's cost by which a target must stay below that cost.
const minRelief = 0.2

// acceptsGathered reports whether the leaders of one node should join those of another. The target must have at least
// as many leaders, so that gathering ends. It must also have room for the peak loads of both nodes, because a load that
// comes and goes would otherwise be gathered during each of its pauses.
func acceptsGathered(from, to *node) bool {
	return to.lockLeaders >= from.lockLeaders && !from.overloaded && !to.overloaded &&
		to.recentPeak()+from.recentPeak() < roomUtilization
}

func (n *node) recentPeak() float64 { return max(n.utilization().peak(), n.peakUtilization) }

func explainTransfer(from, to *node, busy bool) Explanation {
	if busy {
		return Explanation{
			Reason: fmt.Sprintf("%s is %s utilized", from.Name, formatUtilization(from.utilization().fast)),
			Effect: fmt.Sprintf("%s, at %s, shares the load", to.Name, formatUtilization(to.utilization().fast)),
		}
	}
	return Explanation{
		Reason: fmt.Sprintf("%s has room for the leaders of %s", to.Name, from.Name),
		Effect: "fewer leading nodes need fewer messages and syncs",
	}
}

func formatUtilization(fraction float64) string { return fmt.Sprintf("%.0f%%", 100*max(fraction, 0)) }
