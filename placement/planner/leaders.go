package planner

import (
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

// Balancing may have max(minTransferBudget, leaders/leadersPerTransfer) transfers in flight from a node, and
// as many to it. Transfers move no data, so they do not count against the operator limit.
const (
	leadersPerTransfer = 100
	minTransferBudget  = 4
)

// transferee returns the node index of the best next leader, or -1. It prefers eligible voters in the shard's
// region, then the lowest leader load.
func (ps *planState) transferee(s *shard) int {
	best, away := -1, false
	for _, r := range s.Replicas {
		i := ps.nodeIndex[r.Node]
		n := &ps.nodes[i]
		if i == s.leader || !ps.mayLead(s, r, n) {
			continue
		}
		far := n.Region != s.Region
		if best < 0 || (away && !far) || (away == far && n.leaderLoad.slow < ps.nodes[best].leaderLoad.slow) {
			best, away = i, far
		}
	}
	return best
}

// mayLead reports whether replica r on node n is an eligible transferee (B5).
func (ps *planState) mayLead(s *shard, r *placementv1.Replica, n *node) bool {
	return !r.Learner && n.ready && s.load.Eligible(n.Id) && !ps.recentlyFailed(s.Id, n.Id)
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
