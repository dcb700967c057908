package planner

import (
	"fmt"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/load"
)

// splitLargeShard splits one shard that exceeds maxShardHolds. Hashing fills all shards at the same rate, so they reach
// the limit together; splitting one at a time bounds the extra load.
func (ps *planState) splitLargeShard() {
	for i := 1; i < len(ps.shards) && ps.migrations == 0; i++ {
		s := &ps.shards[i]
		if s.load.Report.GetHolds() <= maxShardHolds || s.leader < 0 || s.busy || ps.inMigrationCooldown(s) ||
			ps.overloaded(s) {
			continue
		}
		// Holds are uniform over the hash range even when acquires are not, so the histogram is ignored.
		upper, _ := halve(placement.Selectors(s.Shard), [load.Buckets]float64{})
		if upper == nil {
			continue
		}
		if to, ok := ps.splitDestination(s); ok {
			h := &placementv1.BeginMigrationCommand{
				Kind: placementv1.MigrationKind_MIGRATION_KIND_SPLIT, FromShard: s.Id, ToShard: to,
				Names:         placement.EncodeSelectors(upper),
				BootstrapNode: ps.bootstrapNode(s),
			}
			reason := fmt.Sprintf("%d holds are too many to snapshot and move quickly", s.load.Report.GetHolds())
			ps.migrate(s, h, Explanation{Reason: reason})
		}
	}
}
