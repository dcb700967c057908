package placement

import (
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

// Spread says how the replicas of a shard should lie. It follows from the map
// alone, so that planners and the rules of commands agree on it.
type Spread struct {
	// Replicas a shard should have; 0: the nodes allow no good number, so that it
	// keeps those that it has.
	Replicas int
	// Zones and Regions: no zone, or no region, may hold more replicas than a
	// majority can do without. Not set where there is no such choice.
	Zones, Regions bool
}

// SpreadOf returns the spread of the lock shards of a region, or that of the meta
// shard. Nodes that are being decommissioned don't count; dead ones do, because
// they may come back, and their replicas can be replaced without a change of
// the number.
func SpreadOf(m *placementv1.Map, region string, meta bool) Spread {
	var nodes []NodeInfo
	zones := make(map[string]bool)
	for _, n := range m.GetNodes() {
		if n.State != placementv1.NodeState_NODE_STATE_DECOMMISSIONING && (meta || n.Region == region) {
			nodes = append(nodes, NodeInfo{ID: n.Id, Name: n.Name, Region: n.Region, Zone: n.Zone})
			zones[n.Region+"/"+n.Zone] = true
		}
	}
	if len(nodes) == 0 {
		return Spread{}
	}
	factor, rule := 0, spreadRule{}
	var err error
	if meta {
		factor, rule, err = metaFactor(nodes)
	} else {
		factor, rule, err = replicationFactor(region, nodes, BalanceOf(m).Replicas)
	}
	if err != nil {
		return Spread{Zones: len(zones) > 1}
	}
	return Spread{Replicas: factor, Zones: rule.perZone < factor, Regions: rule.perRegion < factor}
}

// Bound is how many of a shard's replicas one zone or region may hold: what a
// majority can do without.
func Bound(replicas int) int { return max(1, (replicas-1)/2) }

// Excess counts the replicas on the nodes that lie beyond the bounds; 0 is a good
// spread. Two spreads of as many replicas compare by it.
func (s Spread) Excess(nodes []*placementv1.Node) int {
	bound, excess := Bound(len(nodes)), 0
	// Shards have few replicas: comparing each with those before it is faster
	// than counting in maps.
	for i, n := range nodes {
		zone, region := 1, 1
		for _, o := range nodes[:i] {
			if o.Region == n.Region {
				region++
				if o.Zone == n.Zone {
					zone++
				}
			}
		}
		if s.Zones && zone > bound {
			excess++
		}
		if s.Regions && region > bound {
			excess++
		}
	}
	return excess
}

// ShardByID returns the shard, or nil.
func ShardByID(m *placementv1.Map, id uint32) *placementv1.Shard {
	// Ids have no gaps until shards merge, so the first guess is mostly right.
	if int(id) < len(m.GetShards()) && m.Shards[id].Id == id {
		return m.Shards[id]
	}
	for _, s := range m.GetShards() {
		if s.Id == id {
			return s
		}
	}
	return nil
}

// OperatorOf returns the operator in progress on the shard, or nil.
func OperatorOf(m *placementv1.Map, shard uint32) *placementv1.Operator {
	for _, o := range m.GetOperators() {
		if o.Shard == shard {
			return o
		}
	}
	return nil
}

// ReplicaByID returns the shard's replica, or nil.
func ReplicaByID(s *placementv1.Shard, id uint64) *placementv1.Replica {
	for _, r := range s.GetReplicas() {
		if r.Id == id {
			return r
		}
	}
	return nil
}
