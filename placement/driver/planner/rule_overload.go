package planner

import (
	"slices"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

// noteOverload adds a note for each overloaded node, to explain why later rules skip its shards.
func (ps *planState) noteOverload() {
	for i := range ps.nodes {
		if n := &ps.nodes[i]; n.overloaded {
			ps.note("%s is overloaded: optional migrations of its shards are paused", n.Name)
		}
	}
}

// overloaded reports whether any replica of s is on an overloaded node. A migration adds work on every replica.
func (ps *planState) overloaded(s *shard) bool {
	return slices.ContainsFunc(s.Replicas, func(r *placementv1.Replica) bool {
		return ps.nodes[ps.nodeIndex[r.Node]].overloaded
	})
}
