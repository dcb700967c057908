package placement

import (
	"maps"
	"slices"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

// SuccessorAge is how long a new node counts as the successor of any node of its region that goes down. After that
// time, the node is capacity that the cluster must not lose unnoticed.
const SuccessorAge = 10 * time.Minute

// updateSurplus records the change from the given members to those of m in Map.Surplus (M24). Only a node that joins or
// returns adds to the surplus; the cancellation of a decommission does not. A node that leaves or begins its
// decommission uses up the surplus, so that a successor cannot stand in for two nodes.
func (m *mutableMap) updateSurplus(members []*placementv1.Node) {
	before, surplus := &placementv1.Map{Nodes: members}, make(map[string]uint32)
	maps.Copy(surplus, m.Surplus)
	for _, n := range m.Nodes {
		if NodeByID(before, n.Id) == nil {
			surplus[n.Region]++
		}
	}
	for _, n := range hostsOf(before, AllRegions) {
		now := NodeByID(m.Map, n.Id)
		if (now == nil || now.State == placementv1.NodeState_NODE_STATE_DECOMMISSIONING) && surplus[n.Region] > 0 {
			surplus[n.Region]--
		}
	}
	maps.DeleteFunc(surplus, func(_ string, nodes uint32) bool { return nodes == 0 })
	m.Surplus = surplus
}

// checkSuccessor returns a *RuleError unless n's region has a surplus, and its zone has another node.
func checkSuccessor(m *placementv1.Map, n *placementv1.Node) error {
	sharesZone := func(o *placementv1.Node) bool { return o.Id != n.Id && o.Zone == n.Zone }
	switch {
	case m.Surplus[n.Region] == 0:
		return ruleErrorf("node", "must stay until a successor has joined region %s", n.Region)
	case !slices.ContainsFunc(hostsOf(m, n.Region), sharesZone):
		return ruleErrorf("node", "must stay until another node has joined its zone")
	}
	return nil
}

func (m *mutableMap) clearSurplus(c *placementv1.ClearSurplusCommand) (bool, error) {
	if c.Surplus == 0 || m.Surplus[c.Region] != c.Surplus {
		return false, nil
	}
	m.Surplus = maps.Clone(m.Surplus)
	delete(m.Surplus, c.Region)
	return true, nil
}
