package placement

import placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"

// sameZone reports whether two nodes of a region are known to share a zone. A node without a zone counts as a zone of
// its own. While a rolling restart adds or removes zones, the constraints are therefore never stricter than they are
// with all zones, and no shard loses replicas that it would have to get back.
func sameZone(a, b *placementv1.Node) bool { return a.Zone != "" && a.Zone == b.Zone }

// countZones returns the number of nodes in each zone of a region, and the number without a zone.
func countZones(nodes []*placementv1.Node) (zones map[string]int, unzoned int) {
	zones = make(map[string]int)
	for _, n := range nodes {
		if n.Zone == "" {
			unzoned++
		} else {
			zones[n.Zone]++
		}
	}
	return zones, unzoned
}

// CheckZones returns a *RuleError if the nodes of a region have zones, but no layout is sure to survive the loss of
// one. A new cluster must pass this check. A running one need not, because its zones change one node at a time.
func CheckZones(m *placementv1.Map, region string) error {
	nodes := hostsOf(m, region)
	switch zones, unzoned := countZones(nodes); {
	case len(zones) > 0 && unzoned > 0:
		return ruleErrorf("zone", "must be set on every node of region %q or on none", region)
	case len(zones) == 2 && len(nodes) > 2:
		return ruleErrorf("zone", "must name at least three zones in region %q, or the same one on all nodes: with 2 "+
			"zones, losing one of them can stop every lock", region)
	}
	return nil
}

// ZoneBoundShards returns the shards of a region that would lose their quorum with one zone, although its zones pass
// CheckZones. A repair during the outage of a zone leaves such shards until the balancer spreads them again. Lock
// shards count if they own names, and the meta shard if there is no other region.
func ZoneBoundShards(m *placementv1.Map, region string) (ids []uint32) {
	spread := RegionSpread(m, region)
	if !spread.Zones || CheckZones(m, region) != nil {
		return nil
	}
	for _, s := range m.Shards {
		counts := Scope(s) == region && len(s.Owns) > 0 || s.Id == 0 && CountRegions(m.Nodes) == 1
		if !counts {
			continue
		}
		var voters []*placementv1.Node
		for _, r := range s.Replicas {
			if !r.Learner {
				voters = append(voters, NodeByID(m, r.Node))
			}
		}
		if spread.Excess(voters) > 0 {
			ids = append(ids, s.Id)
		}
	}
	return ids
}
