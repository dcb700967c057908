package placement

import (
	"cmp"
	"fmt"
	"slices"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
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

// NodeByNonce returns the node that joined under the nonce, or nil.
func NodeByNonce(m *placementv1.Map, nonce uint64) *placementv1.Node {
	i := slices.IndexFunc(m.GetNodes(), func(n *placementv1.Node) bool { return n.JoinNonce == nonce })
	if nonce == 0 || i < 0 {
		return nil
	}
	return m.Nodes[i]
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
	for _, s := range m.GetShards() {
		if s.Id == id {
			return s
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

// OperatorOf returns the operator in progress on the shard, or nil.
func OperatorOf(m *placementv1.Map, shard uint32) *placementv1.Operator {
	for _, o := range m.GetOperators() {
		if o.Shard == shard {
			return o
		}
	}
	return nil
}

// MigrationOf returns the migration in which the shard takes part, or nil.
func MigrationOf(m *placementv1.Map, id uint32) *placementv1.Migration {
	for _, h := range m.GetMigrations() {
		if h.FromShard == id || h.ToShard == id {
			return h
		}
	}
	return nil
}
