package planner

import (
	"slices"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

// noteOverload adds a note for each overloaded node, to explain why later rules skip its shards.
func (b *board) noteOverload() {
	for i := range b.nodes {
		if n := &b.nodes[i]; n.overloaded {
			b.note("%s is overloaded: optional migrations of its shards are paused", n.Name)
		}
	}
}

// overloaded reports whether any replica of s is on an overloaded node. A migration adds work on every replica.
func (b *board) overloaded(s *shard) bool {
	return slices.ContainsFunc(s.Replicas, func(r *placementv1.Replica) bool {
		return b.nodes[b.at[r.Node]].overloaded
	})
}
