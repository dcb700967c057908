package placement

import (
	"cmp"
	"slices"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

// layoutBuilder builds the initial map and counts the replicas placed per node and zone.
type layoutBuilder struct {
	m            *placementv1.Map
	lastReplica  uint64
	replicas     map[uint64]int
	zoneReplicas map[string]int
}

// choose greedily picks the nodes of one shard. It prefers the region and then the zone with the fewest
// replicas of this shard, then the node and the zone with the fewest replicas overall, then the lowest ID.
// Zones nest in regions, so the greedy choice finds a solution whenever one exists.
func (p *layoutBuilder) choose(nodes []*placementv1.Node, factor int, rule spreadRule) []*placementv1.Node {
	var chosen []*placementv1.Node
	zones, regions := make(map[string]int), make(map[string]int)
	left := slices.Clone(nodes)
	for len(chosen) < factor {
		best := -1
		for i, n := range left {
			if zones[zoneKey(n)] >= rule.perZone || regions[n.Region] >= rule.perRegion {
				continue
			}
			if best < 0 || p.better(n, left[best], zones, regions) {
				best = i
			}
		}
		n := left[best]
		left = slices.Delete(left, best, best+1)
		zones[zoneKey(n)]++
		regions[n.Region]++
		p.replicas[n.Id]++
		p.zoneReplicas[zoneKey(n)]++
		chosen = append(chosen, n)
	}
	return chosen
}

func (p *layoutBuilder) better(a, b *placementv1.Node, zones, regions map[string]int) bool {
	za, zb := zoneKey(a), zoneKey(b)
	return cmp.Or(
		cmp.Compare(regions[a.Region], regions[b.Region]),
		cmp.Compare(zones[za], zones[zb]),
		cmp.Compare(p.replicas[a.Id], p.replicas[b.Id]),
		cmp.Compare(p.zoneReplicas[za], p.zoneReplicas[zb]),
		cmp.Compare(a.Id, b.Id),
	) < 0
}

func (p *layoutBuilder) addShard(region string, owns []*placementv1.Selector, on []*placementv1.Node) {
	s := &placementv1.Shard{Id: uint32(len(p.m.Shards)), Region: region, Owns: owns, Generation: 1}
	for _, n := range on {
		p.lastReplica++
		s.Replicas = append(s.Replicas, &placementv1.Replica{Id: p.lastReplica, Node: n.Id})
	}
	p.m.Shards = append(p.m.Shards, s)
}

// packLeaders reorders each shard's replicas so that few nodes have all the preferred leaders. It repeatedly chooses
// the node that hosts most of the remaining shards.
func packLeaders(shards []*placementv1.Shard) {
	for remaining := slices.Clone(shards); len(remaining) > 0; {
		hosted, best := make(map[uint64]int), uint64(0)
		for _, s := range remaining {
			for _, r := range s.Replicas {
				hosted[r.Node]++
				if cmp.Or(cmp.Compare(hosted[r.Node], hosted[best]), cmp.Compare(best, r.Node)) > 0 {
					best = r.Node
				}
			}
		}
		remaining = slices.DeleteFunc(remaining, func(s *placementv1.Shard) bool {
			i := slices.IndexFunc(s.Replicas, func(r *placementv1.Replica) bool { return r.Node == best })
			if i > 0 {
				leader := s.Replicas[i]
				s.Replicas = slices.Insert(slices.Delete(s.Replicas, i, i+1), 0, leader)
			}
			return i >= 0
		})
	}
}
