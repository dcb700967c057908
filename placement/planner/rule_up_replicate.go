package planner

import (
	"fmt"

	"github.com/mortise-lock/mortise/placement"
)

// upReplicate adds replicas to migration destinations before they receive names. The operator inherits the
// migration's actor, so a paused balancer does not block an admin's migration.
func (ps *planState) upReplicate() {
	for _, h := range ps.Map.Migrations {
		s := &ps.shards[ps.index(h.ToShard)]
		if h.CancelReason != "" || s.busy || s.leader < 0 ||
			(h.Actor == "" && (ps.settings.PausedBy != "" || !ps.canStartOperator(true))) {
			continue
		}
		has, wants := placement.DestinationVoters(ps.Map, h)
		if has >= wants {
			continue
		}
		if !ps.grow(s, wants, Explanation{
			Reason: fmt.Sprintf("the shard needs %d replicas to receive locks from shard %d", wants, h.FromShard),
		}) {
			ps.note("shard %d needs %d replicas to receive locks but has %d, and no suitable node is available",
				s.Id, wants, has)
			continue
		}
		ps.plan.Moves[len(ps.plan.Moves)-1].Actor = h.Actor
	}
}
