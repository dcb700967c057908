package planner

import (
	"fmt"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

// repair replaces the replicas of dead nodes. The shard's leader must also report the replica as inactive or
// lagging, because the node may only be partitioned from the placement driver.
func (ps *planState) repair() {
	ps.replace(ps.dead, func(s *shard, n *node) bool { return !s.load.Eligible(n.Id) },
		func(n *node) string {
			return fmt.Sprintf("%s has been down for %s", n.Name, formatDuration(n.heartbeatAge))
		})
}

// dead reports whether n has been down long enough for its replicas to be replaced.
func (ps *planState) dead(n *node) bool {
	after := ps.settings.ReplaceAfter
	if n.State == placementv1.NodeState_NODE_STATE_DRAINING {
		after *= drainingGraceFactor
	}
	return n.heartbeatAge >= after
}
