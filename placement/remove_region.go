package placement

import (
	"slices"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

// PinsIn returns the prefixes of the pins that are homed in the region, or have names that its shards own or migrate.
func PinsIn(m *placementv1.Map, region string) (prefixes []string) {
	for _, p := range m.Pins {
		names, _ := PinnedNames(m, p.Prefix)
		if p.Region == region || slices.ContainsFunc(m.Shards[1:], func(s *placementv1.Shard) bool {
			return Scope(s) == region && OwnsOrMigrates(m, s, names)
		}) {
			prefixes = append(prefixes, p.Prefix)
		}
	}
	return prefixes
}

// removeRegion deletes the shards that are confined to a permanently lost region, and decommissions its nodes. Those
// shards must own no names, so no lock is affected. The planner then moves the replicas of other shards out of the
// region, after which its nodes leave the map. The proposer must verify that the region is lost; the state machine
// cannot.
func (m *mutableMap) removeRegion(c *placementv1.RemoveRegionRequest) (bool, error) {
	if !hasNodes(m.Map, c.Region) {
		return false, ruleErrorf("region", "must have nodes; %.64q has none", c.Region)
	}
	if left := PinsIn(m.Map, c.Region); len(left) > 0 {
		return false, ruleErrorf("region", "must have no lock names, but %s has those of %d of the pins, such as "+
			"%.64q: promote them first", c.Region, len(left), left[0])
	}
	before := edit(m.Map)
	m.Shards = slices.DeleteFunc(m.Shards, func(s *placementv1.Shard) bool { return Scope(s) == c.Region })
	m.Operators = slices.DeleteFunc(m.Operators, func(o *placementv1.Operator) bool {
		return ShardByID(m.Map, o.Shard) == nil
	})
	for _, s := range m.Shards {
		if s.Region == c.Region {
			m.shard(s.Id).Region = m.Pins[0].Region
		}
	}
	for _, p := range m.Pins {
		if i := slices.Index(p.Fallbacks, c.Region); i >= 0 {
			p = m.pin(p.Prefix)
			p.Fallbacks = slices.Delete(p.Fallbacks, i, i+1)
		}
	}
	forgot := m.forgetAbsent(func(n *placementv1.Node) bool { return n.Region == c.Region })
	const decommissioning = placementv1.NodeState_NODE_STATE_DECOMMISSIONING
	for _, n := range m.Nodes {
		if n.Region == c.Region && n.State != decommissioning {
			m.node(n.Id).State = decommissioning
		}
	}
	for _, n := range m.Nodes {
		if n.Region == c.Region && checkCapacityWithout(m.Map, n) != nil {
			return false, ruleErrorf("region", "cannot be removed: the other regions have too few nodes or zones "+
				"for three replicas of the meta shard; add nodes first")
		}
	}
	return forgot || !slices.Equal(before.Shards, m.Shards) || !slices.Equal(before.Nodes, m.Nodes) ||
		!slices.Equal(before.Pins, m.Pins), nil
}
