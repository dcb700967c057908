package placement

import (
	"cmp"
	"math"
	"math/bits"
	"slices"
	"strings"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"google.golang.org/protobuf/proto"
)

// DefaultShards returns the default number of lock shards per region: one for every three nodes of the largest region,
// and at least three.
//
// The count is low because every additional shard makes Raft batches smaller. Three shards let leadership transfers,
// which take milliseconds, spread a sudden load over three nodes. They also hold two million locks without a split.
func DefaultShards(nodes []*placementv1.Node) int {
	sizes, largest := make(map[string]int), 0
	for _, n := range nodes {
		sizes[n.GetRegion()]++
		largest = max(largest, sizes[n.GetRegion()])
	}
	return max(3, (largest+2)/3)
}

// InitialMap lays out a new cluster: the meta shard and the given number of lock shards per region. The
// result is deterministic and independent of the order of nodes.
//
// A shard gets five replicas if they fit with at most two per zone, otherwise three with one per zone, or one
// in a single-node region. A region with two nodes or two zones is rejected, because no layout keeps a quorum
// after losing either one. If all nodes of a region have the same zone or none, replicas are spread over
// nodes only. The replicas argument (see CheckReplicas) caps the count for lock shards.
//
// Each shard's first replica is its PreferredLeader. The preferred leaders of a region's lock shards are on
// as few nodes as the replica layout allows.
//
// The empty prefix is pinned to the region of the first node by name, whose shards own equal hash ranges. A single-node
// region has no redundancy, so it is chosen only if there is no other kind.
// Shards in other regions own nothing until a pin moves names there.
func InitialMap(clusterID string, nodes []*placementv1.Node, shards, replicas int) (*placementv1.Map, error) {
	if err := CheckReplicas(uint64(replicas)); err != nil {
		return nil, err
	}
	if shards < 1 || shards > MaxShardsPerRegion {
		return nil, ruleErrorf("shards", "must be 1 to %d per region, not %d", MaxShardsPerRegion, shards)
	}
	sorted, err := orderNodes(nodes)
	if err != nil {
		return nil, err
	}
	m := &placementv1.Map{ClusterId: clusterID, Generation: 1, ClusterVersion: MaxClusterVersion}
	if replicas != 0 {
		m.Settings = &placementv1.Settings{Balance: &placementv1.Balance{Replicas: uint32(replicas)}}
	}
	p := layoutBuilder{m: m, replicas: map[uint64]int{}, zoneReplicas: map[string]int{}}
	var regions []string
	byRegion := make(map[string][]*placementv1.Node)
	for _, n := range sorted {
		m.Nodes = append(m.Nodes, n)
		m.NextNodeId = max(m.NextNodeId, n.Id+1)
		if byRegion[n.Region] == nil {
			regions = append(regions, n.Region)
		}
		byRegion[n.Region] = append(byRegion[n.Region], n)
	}
	slices.SortFunc(m.Nodes, func(a, b *placementv1.Node) int { return cmp.Compare(a.Id, b.Id) })
	firstRedundant := slices.IndexFunc(sorted, func(n *placementv1.Node) bool { return len(byRegion[n.Region]) > 1 })
	home := sorted[max(firstRedundant, 0)].Region
	slices.Sort(regions)
	for _, region := range regions {
		if err := CheckZones(m, region); err != nil {
			return nil, err
		}
	}

	// The meta shard spans regions, so its replication factor depends on all nodes.
	factor, capacity, err := spanningFactor(sorted, DefaultReplicas)
	if err != nil {
		return nil, err
	}
	p.addShard(home, nil, p.choose(sorted, factor, capacity))
	for _, region := range regions {
		members := byRegion[region]
		factor, capacity, err := replicationFactor(region, members, int(BalanceOf(m).Replicas))
		if err != nil {
			return nil, err
		}
		for i := range shards {
			var owns []*placementv1.Selector
			if region == home {
				first, last := hashRange(i, shards)
				owns = []*placementv1.Selector{{HashFirst: first, HashLast: last}}
			}
			p.addShard(region, owns, p.choose(members, factor, capacity))
		}
	}
	m.Pins = []*placementv1.Pin{{Region: home}}
	m.NextShardId = uint32(len(m.Shards))
	m.NextReplicaId = p.lastReplica + 1
	packLeaders(m.Shards[1:])
	if err := Validate(m); err != nil {
		return nil, err
	}
	return m, nil
}

// PreferredLeader returns the node of the shard's first voter, which should be its initial leader, or 0 if it
// has no voter.
func PreferredLeader(s *placementv1.Shard) uint64 {
	for _, r := range s.GetReplicas() {
		if !r.Learner {
			return r.Node
		}
	}
	return 0
}

// orderNodes validates the nodes and returns copies of them, sorted by name. If no node has an ID, they are numbered
// from 1 in that order.
func orderNodes(nodes []*placementv1.Node) ([]*placementv1.Node, error) {
	if len(nodes) == 0 {
		return nil, &RuleError{"nodes", "must be at least one"}
	}
	if len(nodes) > MaxNodes {
		return nil, ruleErrorf("nodes", "must be at most %d, not %d", MaxNodes, len(nodes))
	}
	var sorted []*placementv1.Node
	for _, n := range nodes {
		sorted = append(sorted, proto.CloneOf(n))
	}
	slices.SortFunc(sorted, func(a, b *placementv1.Node) int { return strings.Compare(a.Name, b.Name) })
	named, ids := 0, make(map[uint64]string)
	for i, n := range sorted {
		if err := checkNode(n); err != nil {
			return nil, err
		}
		if i > 0 && n.Name == sorted[i-1].Name {
			return nil, ruleErrorf("nodes", "must have unique names; two are called %q", n.Name)
		}
		if n.Id != 0 {
			named++
			if n.Id == math.MaxUint64 || ids[n.Id] != "" {
				return nil, ruleErrorf("nodes", "must have unique ids; %s and %s both have %d", ids[n.Id], n.Name, n.Id)
			}
			ids[n.Id] = n.Name
		}
	}
	if named != 0 && named != len(sorted) {
		return nil, &RuleError{"nodes", "must have an id each or no ids at all"}
	}
	if named == 0 {
		for i := range sorted {
			sorted[i].Id = uint64(i + 1)
		}
	}
	return sorted, nil
}

// hashRange returns the inclusive bounds of the i-th of n equal parts of the hash space.
func hashRange(i, n int) (first, last uint64) {
	bound := func(i int) uint64 {
		q, _ := bits.Div64(uint64(i), 0, uint64(n))
		return q
	}
	if i == n-1 {
		return bound(i), math.MaxUint64
	}
	return bound(i), bound(i+1) - 1
}
