package placement

import (
	"cmp"
	"fmt"
	"slices"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

// NodeByID returns the node, or nil.
func NodeByID(m *placementv1.Map, id uint64) *placementv1.Node {
	i, ok := slices.BinarySearchFunc(m.GetNodes(), id, func(n *placementv1.Node, id uint64) int {
		return cmp.Compare(n.Id, id)
	})
	if !ok {
		return nil
	}
	return m.Nodes[i]
}

// find returns the first element of list that matches, or nil.
func find[T any](list []*T, matches func(*T) bool) *T {
	if i := slices.IndexFunc(list, matches); i >= 0 {
		return list[i]
	}
	return nil
}

// NodeByNonce returns the node that joined under the nonce, or nil.
func NodeByNonce(m *placementv1.Map, nonce uint64) *placementv1.Node {
	return find(m.GetNodes(), func(n *placementv1.Node) bool { return nonce != 0 && n.JoinNonce == nonce })
}

// NodeName returns the node's name for use in messages, or "node ID" if it is not in the map.
func NodeName(m *placementv1.Map, id uint64) string {
	return cmp.Or(NodeByID(m, id).GetName(), fmt.Sprintf("node %d", id))
}

// ShardByID returns the shard, or nil.
func ShardByID(m *placementv1.Map, id uint32) *placementv1.Shard {
	// Shard IDs rarely have gaps, so the ID is usually the index.
	if int(id) < len(m.GetShards()) && m.Shards[id].Id == id {
		return m.Shards[id]
	}
	return find(m.GetShards(), func(s *placementv1.Shard) bool { return s.Id == id })
}

// ReplicaByID returns the shard's replica, or nil.
func ReplicaByID(s *placementv1.Shard, id uint64) *placementv1.Replica {
	return find(s.GetReplicas(), func(r *placementv1.Replica) bool { return r.Id == id })
}

// ReplicaOn returns the shard's replica on a node, or nil.
func ReplicaOn(s *placementv1.Shard, node uint64) *placementv1.Replica {
	return find(s.GetReplicas(), func(r *placementv1.Replica) bool { return r.Node == node })
}

// PinByPrefix returns the pin of exactly this prefix, or nil.
func PinByPrefix(m *placementv1.Map, prefix string) *placementv1.Pin {
	return find(m.GetPins(), func(p *placementv1.Pin) bool { return p.Prefix == prefix })
}

// OperatorByID returns the operator, or nil if it is not in progress.
func OperatorByID(m *placementv1.Map, id uint64) *placementv1.Operator {
	return find(m.GetOperators(), func(o *placementv1.Operator) bool { return o.Id == id })
}

// OperatorOf returns the operator in progress on the shard, or nil.
func OperatorOf(m *placementv1.Map, shard uint32) *placementv1.Operator {
	return find(m.GetOperators(), func(o *placementv1.Operator) bool { return o.Shard == shard })
}

// MigrationByID returns the migration, or nil if it is not in progress.
func MigrationByID(m *placementv1.Map, id uint64) *placementv1.Migration {
	return find(m.GetMigrations(), func(mig *placementv1.Migration) bool { return mig.Id == id })
}

// MigrationOf returns the migration in which the shard takes part, or nil.
func MigrationOf(m *placementv1.Map, id uint32) *placementv1.Migration {
	return find(m.GetMigrations(), func(mig *placementv1.Migration) bool {
		return mig.FromShard == id || mig.ToShard == id
	})
}

// NodesOf returns the nodes of the given replicas of a shard.
func NodesOf(s *placementv1.Shard, replicas []uint64) (nodes []uint64) {
	for _, id := range replicas {
		nodes = append(nodes, ReplicaByID(s, id).GetNode())
	}
	return nodes
}

// ReplicaCounts returns the number of replicas that m lists on each node.
func ReplicaCounts(m *placementv1.Map) map[uint64]uint32 {
	counts := make(map[uint64]uint32, len(m.Nodes))
	for _, s := range m.Shards {
		for _, r := range s.Replicas {
			counts[r.Node]++
		}
	}
	return counts
}
