package planner

import (
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

// decommission moves all replicas off decommissioning nodes.
func (ps *planState) decommission() {
	ps.replace(func(n *node) bool { return n.State == placementv1.NodeState_NODE_STATE_DECOMMISSIONING }, nil,
		func(n *node) string { return n.Name + " is being decommissioned" })
}
