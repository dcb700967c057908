package planner

import (
	"slices"

	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/load"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

// merge merges a cold shard back into the shard it was split from, one merge at a time.
func (b *board) merge() {
	if len(b.Cold) == 0 || b.migrations >= placement.MaxOwnMigrations || slices.ContainsFunc(b.Map.Migrations, func(h *placementv1.Migration) bool {
		return h.Actor == "" && h.CancelReason == "" && h.Kind == placementv1.MigrationKind_MIGRATION_KIND_MERGE
	}) {
		return
	}
	limits := b.limits(b.heatByLeader())
	for i := range b.shards {
		s := &b.shards[i]
		since, ok := b.Cold[s.Id]
		if !ok || b.Now-since < ColdFor || !Cold(s.Shard, s.load) || s.leader < 0 || s.busy || b.settles(s) {
			continue
		}
		if to := b.origin(s, limits[s.Region]); to != nil && !b.overloaded(s) && !b.overloaded(to) {
			b.handOff(s, placement.BeginMigration{Kind: placementv1.MigrationKind_MIGRATION_KIND_MERGE, From: s.Id, To: to.Id, Names: placement.Selectors(s.Shard)},
				Why{Reason: "the shard has been nearly idle for " + words(b.Now-since), Effect: "merging frees it for reuse"})
			return
		}
	}
}

// Cold reports whether s was created for a migration and its names are now nearly idle.
func Cold(s *placementv1.Shard, l load.Shard) bool {
	return s.BootstrapReplica != 0 && len(s.Owns) > 0 && heatOf(l.Fast) < cold && heatOf(l.Slow) < cold
}

// origin returns the shard whose hash range directly precedes that of s. It returns nil if that shard is
// missing or unavailable, or if the merged shard would be close to a split threshold.
func (b *board) origin(s *shard, limit scores) *shard {
	first := s.Owns[0]
	for i := range b.shards {
		o := &b.shards[i]
		if o == s || o.Region != s.Region || !slices.ContainsFunc(o.Owns, func(x *placementv1.Selector) bool {
			return x.HashLast+1 == first.HashFirst && first.HashFirst > 0 && x.Prefix == first.Prefix && slices.Equal(x.Excluded, first.Excluded)
		}) {
			continue
		}
		if o.load.Holds+s.load.Holds > maxShardHolds/2 {
			continue
		}
		if h := o.heat().plus(s.heat()); o.leader >= 0 && !o.busy && !b.settles(o) && h.fast < limit.fast/2 && h.slow < limit.slow/2 {
			return o
		}
	}
	return nil
}
