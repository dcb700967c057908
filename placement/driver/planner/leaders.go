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

// The thresholds of utilization, as fractions of a node's CPUs or of a worker's time. The gap between them prevents
// oscillation.
const (
	// A node is busy from busyUtilization on.
	busyUtilization = 0.85
	// A busy node gives up leaders until it is below roomUtilization, and gathering keeps a node below it.
	roomUtilization = 0.7
)

// countLeader adds a shard to those that the node leads if delta is 1, and removes it if delta is -1.
func (n *node) countLeader(s *shard, delta int) {
	if s.Id == 0 {
		return
	}
	n.lockLeaders += delta
	n.leaderCost = n.leaderCost.plus(s.leaderCost.times(float64(delta)))
	n.leaderLoad = n.leaderLoad.plus(s.leaderLoad.times(float64(delta)))
}

// utilization includes the leaders that the node has only just received.
func (n *node) utilization() scores { return n.measured.orHigher(n.leaderLoad) }

// leaderRank orders the nodes that could take a shard, best first. Of those that the shard would not make busy, the
// node with most leaders is best. Otherwise the least utilized node is.
func (n *node) leaderRank(s *shard) float64 {
	if !n.overloaded && n.utilization().plus(s.leaderLoad).peak() < busyUtilization {
		return -float64(n.lockLeaders)
	}
	return 1 + n.utilization().peak()
}

// transferee returns the node index of the best next leader, or -1. Among the eligible voters it prefers the least
// impaired, then those in the shard's region, and then follows leaderRank.
func (ps *planState) transferee(s *shard) int {
	return ps.transfereeAmong(s, func(*node) bool { return true })
}

// transfereeAmong is like transferee, but considers only the nodes that the filter accepts.
func (ps *planState) transfereeAmong(s *shard, filter func(*node) bool) int {
	best, bestRank := -1, [4]float64{}
	for _, r := range s.Replicas {
		i := ps.nodeIndex[r.Node]
		n := &ps.nodes[i]
		if i == s.leader || !filter(n) || !ps.mayLead(s, r, n) {
			continue
		}
		rank := [...]float64{float64(n.impairment), indicator(n.Region != s.Region), n.leaderRank(s), float64(n.Id)}
		if best < 0 || slices.Compare(rank[:], bestRank[:]) < 0 {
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
	from.countLeader(s, -1)
	ps.nodes[to].countLeader(s, 1)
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
