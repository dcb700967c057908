package planner

import (
	"fmt"

	"github.com/mortise-lock/mortise/placement"
)

// found adds replicas to migration destinations before they receive names. The operator inherits the
// migration's actor, so a paused balancer does not block an admin's migration.
func (b *board) found() {
	for _, h := range b.Map.Migrations {
		s := &b.shards[b.index(h.ToShard)]
		if h.CancelReason != "" || s.busy || s.leader < 0 || (h.Actor == "" && (b.settings.PausedBy != "" || !b.room(true))) {
			continue
		}
		has, wants := placement.DestinationVoters(b.Map, h)
		if has >= wants {
			continue
		}
		if !b.grow(s, wants, Why{Reason: fmt.Sprintf("the shard needs %d replicas to receive locks from shard %d", wants, h.FromShard)}) {
			b.note("shard %d needs %d replicas to receive locks but has %d, and no suitable node is available", s.Id, wants, has)
			continue
		}
		b.plan.Moves[len(b.plan.Moves)-1].By = h.Actor
	}
}
