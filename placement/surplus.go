package placement

import (
	"maps"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"google.golang.org/protobuf/proto"
)

// SuccessorAge is how long a new node counts as the successor of any node of its region that goes down. After that
// time, the node is capacity that the cluster must not lose unnoticed.
const SuccessorAge = 10 * time.Minute

// regionSize is the number of a region's nodes that are not decommissioning, and the number of their zones.
func regionSize(nodes []*placementv1.Node, region string) (hosts, zones int32) {
	in := hostsOf(&placementv1.Map{Nodes: nodes}, region)
	named, _ := countZones(in)
	return int32(len(in)), int32(len(named))
}

// updateSurplus records the change from the given nodes to those of m in Map.Surplus (M24). A gain adds to the surplus.
// A loss uses it up, whatever its cause, so that a successor cannot stand in for two nodes.
func (m *mutableMap) updateSurplus(before []*placementv1.Node) {
	old, seen := m.Surplus, make(map[string]bool)
	m.Surplus = make(map[string]*placementv1.Surplus)
	for _, n := range m.Nodes {
		if seen[n.Region] {
			continue
		}
		seen[n.Region] = true
		hadNodes, hadZones := regionSize(before, n.Region)
		nodes, zones := regionSize(m.Nodes, n.Region)
		s := &placementv1.Surplus{
			Nodes: max(old[n.Region].GetNodes()+nodes-hadNodes, 0),
			Zones: max(old[n.Region].GetZones()+zones-hadZones, 0),
		}
		if s.Nodes > 0 || s.Zones > 0 {
			m.Surplus[n.Region] = s
		}
	}
}

// checkSuccessor returns a *RuleError unless the surplus of n's region makes up for the loss of n.
func checkSuccessor(m *placementv1.Map, n *placementv1.Node, rest []*placementv1.Node) error {
	_, hadZones := regionSize(m.Nodes, n.Region)
	nodes, zones := regionSize(rest, n.Region)
	switch surplus := m.Surplus[n.Region]; {
	case nodes == 0 || surplus.GetNodes() == 0:
		return ruleErrorf("node", "must stay until a successor has joined region %s", n.Region)
	case hadZones-zones > surplus.GetZones():
		return ruleErrorf("node", "must stay until a successor has joined zone %s", n.Zone)
	}
	return nil
}

func (m *mutableMap) clearSurplus(c *placementv1.ClearSurplusCommand) (bool, error) {
	if s := m.Surplus[c.Region]; s == nil || !proto.Equal(s, c.Surplus) {
		return false, nil
	}
	m.Surplus = maps.Clone(m.Surplus)
	delete(m.Surplus, c.Region)
	return true, nil
}
