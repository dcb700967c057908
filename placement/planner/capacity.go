package planner

import (
	"fmt"
	"slices"

	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/load"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

const (
	// minSplitHeat is the lowest heat at which a shard is split. One shard sustains about six times as much on two
	// cores, and each half of a split shard batches less efficiently.
	minSplitHeat = 2000
	// maxShardHolds is the size above which a shard is split regardless of load. It is about 160 MB of state with
	// 60-byte names, so a snapshot is written or sent within seconds.
	maxShardHolds = 1_000_000
)

// overloaded reports whether any replica of s is on an overloaded node. A migration adds work on every replica.
func (b *board) overloaded(s *shard) bool {
	return slices.ContainsFunc(s.Replicas, func(r *placementv1.Replica) bool {
		return b.nodes[b.at[r.Node]].overloaded
	})
}

func (b *board) noteOverload() {
	for i := range b.nodes {
		if n := &b.nodes[i]; n.overloaded {
			b.note("%s is overloaded: optional migrations of its shards are paused", n.Name)
		}
	}
}

// splitHelps reports whether the given fraction of the load of s could move to a node with spare capacity, while
// a transfer of its leadership would not even out the load. led is the heat that each node leads, by index.
func (b *board) splitHelps(s *shard, fraction float64, led []scores) bool {
	heat, from := s.heat(), led[s.leader]
	if min(heat.fast, heat.slow) < minSplitHeat {
		return false
	}
	fits := func(i int, work scores) bool { return helps(from, led[i], work, from, leaderTolerance) }
	for _, r := range s.Replicas {
		// Nodes that are down or draining count until they are replaced, so a restart does not cause a split.
		if i := b.at[r.Node]; !b.gone(&b.nodes[i]) && fits(i, heat) {
			return false
		}
	}
	for i := range b.nodes {
		if n := &b.nodes[i]; n.Region == s.Region && n.ready && !n.overloaded && fits(i, heat.times(fraction)) {
			return true
		}
	}
	return false
}

// splitLarge splits one shard that exceeds maxShardHolds. Hashing fills all shards at the same rate, so they reach
// the limit together; splitting one at a time bounds the extra load.
func (b *board) splitLarge() {
	for i := 1; i < len(b.shards) && b.migrations == 0; i++ {
		s := &b.shards[i]
		if s.load.Holds <= maxShardHolds || s.leader < 0 || s.busy || b.settles(s) || b.overloaded(s) {
			continue
		}
		// Holds are uniform over the hash range even when acquires are not, so the histogram is ignored.
		upper, _ := halve(placement.Selectors(s.Shard), [load.Buckets]float64{})
		if upper == nil {
			continue
		}
		if to, ok := b.vacant(s, "size"); ok {
			h := placement.BeginMigration{Kind: placementv1.MigrationKind_MIGRATION_KIND_SPLIT, From: s.Id, To: to,
				Names: upper, Founder: b.founder(s)}
			reason := fmt.Sprintf("%d holds are too many to snapshot and move quickly", s.load.Holds)
			b.handOff(s, h, Why{Rule: "size", Reason: reason})
		}
	}
}
