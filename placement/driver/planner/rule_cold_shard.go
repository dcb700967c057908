package planner

import (
	"slices"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/load"
)

// mergeColdShard merges a cold shard back into the shard it was split from, one merge at a time.
func (ps *planState) mergeColdShard() {
	if len(ps.ColdSince) == 0 || ps.migrations >= placement.MaxAutoMigrations ||
		slices.ContainsFunc(ps.Map.Migrations, func(h *placementv1.Migration) bool {
			return h.Actor == "" && h.CancelReason == "" && h.Kind == placementv1.MigrationKind_MIGRATION_KIND_MERGE
		}) {
		return
	}
	limits := ps.heatLimits()
	for i := range ps.shards {
		s := &ps.shards[i]
		since, ok := ps.ColdSince[s.Id]
		if !ok || ps.Now-since < MergeDelay || !IsCold(s.Shard, s.load) || s.leader < 0 || s.busy ||
			ps.inMigrationCooldown(s) {
			continue
		}
		if to := ps.mergeDestination(s, limits[s.Region]); to != nil && !ps.overloaded(s) && !ps.overloaded(to) {
			ps.migrate(s, &placementv1.BeginMigrationCommand{
				Kind: placementv1.MigrationKind_MIGRATION_KIND_MERGE, FromShard: s.Id, ToShard: to.Id,
				Names: s.Owns,
			}, Explanation{
				Reason: "the shard has been nearly idle for " + formatDuration(ps.Now-since),
				Effect: "merging frees it for reuse",
			})
			return
		}
	}
}

// IsCold reports whether s was created for a migration and its names are now nearly idle.
func IsCold(s *placementv1.Shard, l load.Shard) bool {
	return s.BootstrapReplica != 0 && len(s.Owns) > 0 && heatOf(l.Fast) < coldThreshold &&
		heatOf(l.Slow) < coldThreshold
}

// mergeDestination returns the shard whose hash range directly precedes that of s. It returns nil if that shard is
// missing or unavailable, or if the merged shard would be nearly hot, or too large.
func (ps *planState) mergeDestination(s *shard, limit scores) *shard {
	first := s.Owns[0]
	for i := range ps.shards {
		o := &ps.shards[i]
		if o == s || !placement.SameHome(o, s) || !placement.MayReceive(ps.Map, o.Shard) {
			continue
		}
		if !slices.ContainsFunc(o.Owns, func(x *placementv1.Selector) bool {
			return x.HashLast+1 == first.HashFirst && first.HashFirst > 0 && x.Prefix == first.Prefix &&
				slices.Equal(x.Excluded, first.Excluded)
		}) {
			continue
		}
		if o.load.Report.GetHolds()+s.load.Report.GetHolds() > maxShardHolds/2 {
			continue
		}
		if h := o.heat().plus(s.heat()); o.leader >= 0 && !o.busy && !ps.inMigrationCooldown(o) &&
			h.fast < limit.fast/2 && h.slow < limit.slow/2 {
			return o
		}
	}
	return nil
}
