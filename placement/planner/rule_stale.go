package planner

import (
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/load"
)

// staleTimeout is how long an operator's shard may be leaderless, or its target node down, before it is canceled.
const staleTimeout = 6 * load.Absence

// overtaken cancels automatic operators whose shard has no leader or whose target node is down or no longer
// active. An admin's operators are left to the admin and the executor's timeouts.
func (b *board) overtaken() {
	for _, o := range b.Map.Operators {
		if o.Actor != "" || o.CancelReason != "" {
			continue
		}
		if age := b.Now - max(b.Loads.Shard(o.Shard).Heard, b.Loads.Since()); age >= staleTimeout {
			b.cancel(o.Id, placement.CancelNoLeader.With("no leader has reported for %s", words(age)))
			continue
		}
		s := placement.ShardByID(b.Map, o.Shard)
		for _, id := range o.NewReplicas {
			n := &b.nodes[b.at[placement.ReplicaByID(s, id).GetNode()]]
			switch {
			case !placement.Active(n.Node):
				b.cancel(o.Id, placement.CancelTargetInactive.With("%s is %s", n.Name, placement.StateName(n.Node)))
			case n.silent >= staleTimeout:
				b.cancel(o.Id, placement.CancelTargetDown.With("no heartbeat from %s for %s", n.Name, words(n.silent)))
			default:
				continue
			}
			break
		}
	}
}
