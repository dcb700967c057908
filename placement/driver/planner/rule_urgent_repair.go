package planner

import (
	"fmt"
	"math"
	"slices"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
)

// repairUrgently replaces a replica without waiting until its node is dead, if the next failure would stop the shard
// or the node has a successor (B15). The meta shard comes first, because all further repairs depend on it.
func (ps *planState) repairUrgently() {
	for i := range ps.shards {
		s := &ps.shards[i]
		for _, r := range s.Replicas {
			if s.busy || s.leader < 0 || !ps.canStartOperator(true) {
				break
			}
			switch n := &ps.nodes[ps.nodeIndex[r.Node]]; {
			case n.downtime < placement.UrgentRepairAfter || !ps.misses(s.Shard, n.Node):
			case ps.atRisk(s.Shard):
				ps.replaceInRegion(s, r.Id, n, "another failure would stop the shard")
			case ps.hasSuccessor(s, r.Id, n):
				ps.replaceInRegion(s, r.Id, n, "a new node can take its place")
			}
		}
	}
}

// misses reports whether s has a voter on n that has been down for longer than a restart. A drain announces a longer
// restart.
func (p *ClusterState) misses(s *placementv1.Shard, n *placementv1.Node) bool {
	l := p.Loads.Shard(s.Id)
	return !l.Eligible(n.Id) && n.State != placementv1.NodeState_NODE_STATE_DRAINING &&
		p.Loads.Downtime(n.Id, p.Now) >= placement.UrgentRepairAfter
}

// atRisk reports whether s needs all its healthy voters for a quorum.
func (p *ClusterState) atRisk(s *placementv1.Shard) bool {
	return len(s.Replicas)-len(p.Loads.Shard(s.Id).Report.GetIneligibleNodes()) == len(s.Replicas)/2+1
}

// hasSuccessor reports whether the region of the given node has recently grown, and a spare there can take over a
// replica of s with the same spread. That suggests a replaced host, and not a reboot. The evidence comes from the map,
// because the node that is down may have been the driver that saw the join.
func (ps *planState) hasSuccessor(s *shard, replica uint64, from *node) bool {
	spread := ps.spreadOf(s)
	return ps.Map.Surplus[from.Region] > 0 && slices.ContainsFunc(ps.nodes, func(n node) bool {
		return n.Region == from.Region && ps.canHost(&n, s) &&
			spread.Excess(append(ps.members(s, replica), n.Node)) <= spread.Excess(ps.members(s))
	})
}

// replaceInRegion moves a replica of s from a node that is down to a spare in the same region, so that a brief
// partition between regions does not concentrate a shard in one of them.
func (ps *planState) replaceInRegion(s *shard, replica uint64, from *node, cause string) {
	why := Explanation{Reason: fmt.Sprintf("%s has been down for %s, and %s",
		from.Name, formatDuration(from.downtime), cause)}
	if s.evenReplicas() {
		if ps.keepsGoal(s, []uint64{replica}) {
			ps.move(s, []uint64{replica}, nil, why)
		}
		return
	}
	// A spare in the best zone is awaited while it receives other replicas, which takes less time than a second move.
	spread, members, least := ps.spreadOf(s), ps.members(s, replica), math.MaxInt
	inRegion := func(n *node) bool { return n.Region == from.Region }
	for i := range ps.nodes {
		if n := &ps.nodes[i]; inRegion(n) && ps.canHost(n, s) {
			least = min(least, spread.Excess(append(members, n.Node)))
		}
	}
	if to := ps.pickTarget(s, members, least, math.MaxFloat64, inRegion); to >= 0 {
		ps.move(s, []uint64{replica}, []int{to}, why)
		ps.plan.Moves[len(ps.plan.Moves)-1].Degraded = true // the map must accept a worse spread over zones
	}
}
