package planner

import (
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/load"
)

// staleTimeout is how long an operator's shard may be leaderless, or its target node down, before it is canceled.
const staleTimeout = 6 * load.ReportTimeout

// cancelStale cancels automatic operators whose shard has no leader or whose target node is down or no longer
// active. An admin's operators are left to the admin and the executor's timeouts.
func (ps *planState) cancelStale() {
	for _, o := range ps.Map.Operators {
		if o.Actor != "" || o.CancelReason != "" {
			continue
		}
		if age := ps.Now - max(ps.Loads.Shard(o.Shard).LastReport, ps.Loads.Since()); age >= staleTimeout {
			ps.cancel(o.Id, placement.CancelNoLeader.With("no leader has reported for %s", formatDuration(age)))
			continue
		}
		s := placement.ShardByID(ps.Map, o.Shard)
		for _, id := range o.NewReplicas {
			n := &ps.nodes[ps.nodeIndex[placement.ReplicaByID(s, id).GetNode()]]
			switch {
			case !placement.Active(n.Node):
				ps.cancel(o.Id, placement.CancelTargetInactive.With("%s is %s", n.Name, placement.StateName(n.Node)))
			case n.reportAge >= staleTimeout:
				ps.cancel(o.Id, placement.CancelTargetDown.With("no report from %s for %s",
					n.Name, formatDuration(n.reportAge)))
			default:
				continue
			}
			break
		}
	}
}
