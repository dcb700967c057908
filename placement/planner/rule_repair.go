package planner

import (
	"fmt"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

// repair replaces the replicas of dead nodes. The shard's leader must also report the replica as ineligible,
// because the node may only be partitioned from the driver.
func (b *board) repair() {
	b.replace(b.gone, func(s *shard, n *node) bool { return !s.load.Fit(n.Id) },
		func(n *node) string { return fmt.Sprintf("%s has been down for %s", n.Name, words(n.silent)) })
}

// gone reports whether n has been down long enough for its replicas to be replaced.
func (b *board) gone(n *node) bool {
	after := b.settings.ReplaceAfter
	if n.State == placementv1.NodeState_NODE_STATE_DRAINING {
		after *= AwayFactor
	}
	return n.silent >= after
}
