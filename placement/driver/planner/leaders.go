package planner

import (
	"slices"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

// Balancing may have max(minTransferBudget, leaders/leadersPerTransfer) transfers in flight from a node, and
// as many to it. Transfers move no data, so they do not count against the operator limit.
const (
	leadersPerTransfer = 100
	minTransferBudget  = 4
)

// transferee returns the node index of the best next leader, or -1. Among the eligible voters it prefers the least
// impaired, then those in the shard's region, then the lowest leader load.
func (ps *planState) transferee(s *shard) int {
	best, bestRank := -1, [3]float64{}
	for _, r := range s.Replicas {
		i := ps.nodeIndex[r.Node]
		n := &ps.nodes[i]
		rank := [...]float64{float64(n.impairment), indicator(n.Region != s.Region), n.leaderLoad.slow}
		if i != s.leader && ps.mayLead(s, r, n) && (best < 0 || slices.Compare(rank[:], bestRank[:]) < 0) {
			best, bestRank = i, rank
		}
	}
	return best
}

// mayLead reports whether replica r on node n is an eligible transferee (B5).
func (ps *planState) mayLead(s *shard, r *placementv1.Replica, n *node) bool {
	failed := ps.recentlyFailed(s.Id, n.Id) && ps.LastFailed[Target{s.Id, n.Id}] >= ps.Loads.Node(n.Id).RestartedAt
	return !r.Learner && n.ready && s.load.Eligible(n.Id) && !failed
}

// transfer plans a leadership transfer to the node with the given index and updates the node loads.
func (ps *planState) transfer(s *shard, to int, why Explanation) {
	why.Rule = ps.rule
	from := &ps.nodes[s.leader]
	ps.plan.Transfers = append(ps.plan.Transfers, Transfer{
		Shard: s.Id, From: from.Id, To: ps.nodes[to].Id, Explanation: why,
	})
	from.leaderLoad = from.leaderLoad.minus(s.leaderLoad)
	ps.nodes[to].leaderLoad = ps.nodes[to].leaderLoad.plus(s.leaderLoad)
	s.leader, s.busy = to, true
}

// transfersInFlight counts the transfers in progress from and to each node.
func (ps *planState) transfersInFlight() (from, to map[uint64]int) {
	from, to = make(map[uint64]int), make(map[uint64]int)
	for _, t := range ps.Transfers {
		from[t.From]++
		to[t.To]++
	}
	return from, to
}
