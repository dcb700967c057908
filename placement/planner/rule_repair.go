package planner

import (
	"fmt"
	"time"

	"github.com/mortise-lock/mortise/placement"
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
func (ps *planState) dead(n *node) bool { return n.heartbeatAge >= replaceAfter(ps.settings, n.Node) }

// replaceAfter returns the downtime after which n counts as dead.
func replaceAfter(settings placement.Balance, n *placementv1.Node) time.Duration {
	if n.State == placementv1.NodeState_NODE_STATE_DRAINING {
		return settings.ReplaceAfter * drainingGraceFactor
	}
	return settings.ReplaceAfter
}
