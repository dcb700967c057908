package planner

import (
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

// Balancing may have max(minTransferBudget, leaders/leadersPerTransfer) transfers in flight from a node, and
// as many to it. Transfers move no data, so they do not count against the operator limit.
const (
	transferShare = 100
	transferLeast = 4
)

// heir returns the node index of the best next leader, or -1. It prefers eligible voters in the shard's
// region, then the lowest leader load.
func (b *board) heir(s *shard) int {
	best, away := -1, false
	for _, r := range s.Replicas {
		i := b.at[r.Node]
		n := &b.nodes[i]
		if i == s.leader || !b.mayLead(s, r, n) {
			continue
		}
		far := n.Region != s.Region
		if best < 0 || (away && !far) || (away == far && n.leading.slow < b.nodes[best].leading.slow) {
			best, away = i, far
		}
	}
	return best
}

// mayLead reports whether replica r on node n is an eligible transferee (B5).
func (b *board) mayLead(s *shard, r *placementv1.Replica, n *node) bool {
	return !r.Learner && n.ready && s.load.Fit(n.Id) && !b.avoids(s.Id, n.Id)
}

// transfer plans a leadership transfer to the node with index to and updates the node loads.
func (b *board) transfer(s *shard, to int, why Why) {
	why.Rule = b.rule
	from := &b.nodes[s.leader]
	b.plan.Transfers = append(b.plan.Transfers, Transfer{Shard: s.Id, From: from.Id, To: b.nodes[to].Id, Why: why})
	from.leading = from.leading.minus(s.work)
	b.nodes[to].leading = b.nodes[to].leading.plus(s.work)
	s.leader, s.busy = to, true
}

// underWay counts the transfers in progress from and to each node.
func (b *board) underWay() (from, to map[uint64]int) {
	from, to = make(map[uint64]int), make(map[uint64]int)
	for _, t := range b.Transfers {
		from[t.From]++
		to[t.To]++
	}
	return from, to
}
