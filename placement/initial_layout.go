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

// balanceLeaders reorders each shard's replicas to spread the preferred leaders evenly. After a greedy
// assignment, it repeatedly shifts leaders along a shortest augmenting path to a node with at least two
// fewer. When no such path remains, the result is optimal for the replica layout.
func balanceLeaders(m *placementv1.Map) {
	leads := make(map[uint64]int)
	for _, s := range m.Shards {
		best := 0
		for i, r := range s.Replicas {
			if leads[r.Node] < leads[s.Replicas[best].Node] {
				best = i
			}
		}
		setPreferredLeader(s, best, leads)
	}
	for shiftLeader(m.Nodes, m.Shards, leads) {
	}
	// The meta shard carries no lock traffic, so balance again, counting only the leaders of lock shards.
	leads[PreferredLeader(m.Shards[0])]--
	for shiftLeader(m.Nodes, m.Shards[1:], leads) {
	}
	for _, s := range m.Shards {
		slices.SortFunc(s.Replicas[1:], func(a, b *placementv1.Replica) int { return cmp.Compare(a.Id, b.Id) })
	}
}

// setPreferredLeader makes replica i the preferred leader and counts it in leads.
func setPreferredLeader(s *placementv1.Shard, i int, leads map[uint64]int) {
	s.Replicas[0], s.Replicas[i] = s.Replicas[i], s.Replicas[0]
	leads[s.Replicas[0].Node]++
}

// shiftLeader finds a chain of leader moves (an augmenting path) that takes one leader from a node and adds
// one to a node with at least two fewer, and applies it. It returns false if there is no such chain.
func shiftLeader(nodes []*placementv1.Node, shards []*placementv1.Shard, leads map[uint64]int) bool {
	led := make(map[uint64][]*placementv1.Shard)
	for _, s := range shards {
		led[s.Replicas[0].Node] = append(led[s.Replicas[0].Node], s)
	}
	from := slices.Clone(nodes)
	slices.SortStableFunc(from, func(a, b *placementv1.Node) int { return cmp.Compare(leads[b.Id], leads[a.Id]) })
	for _, start := range from {
		// via[n] records how the breadth-first search reached node n: the shard whose leader would move to n,
		// and the node that leads it now.
		type step struct {
			shard *placementv1.Shard
			from  uint64
		}
		via := map[uint64]step{start.Id: {}}
		queue := []uint64{start.Id}
		for len(queue) > 0 {
			n := queue[0]
			queue = queue[1:]
			if leads[n]+2 <= leads[start.Id] {
				leads[n]++
				leads[start.Id]--
				for n != start.Id {
					st := via[n]
					i := slices.IndexFunc(st.shard.Replicas, func(r *placementv1.Replica) bool { return r.Node == n })
					st.shard.Replicas[0], st.shard.Replicas[i] = st.shard.Replicas[i], st.shard.Replicas[0]
					n = st.from
				}
				return true
			}
			for _, s := range led[n] {
				for _, r := range s.Replicas[1:] {
					if _, seen := via[r.Node]; !seen {
						via[r.Node] = step{s, n}
						queue = append(queue, r.Node)
					}
				}
			}
		}
	}
	return false
}
