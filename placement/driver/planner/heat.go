package planner

import (
	"time"

	"github.com/mortise-lock/mortise/placement/load"
)

// Thresholds for load-based migrations. A shard's heat is its acquires/s plus waitWeight times the rate of
// acquires that queue. Those weigh more because each costs a log entry, a queue slot and a notification, and
// because a contended lock is granted only tens of times a second however many clients wait.
const (
	// MigrationCooldown is how long a shard is not split or merged after a migration, so that its averages can adapt.
	MigrationCooldown = 2 * time.Minute
	// MergeDelay is how long a shard created for a migration must be cold before it is merged back.
	MergeDelay = 10 * time.Minute

	waitWeight = 20
	// hotThreshold is the lowest heat at which a name is isolated: 500 acquires/s, or 24 that queue. Below that,
	// another Raft group costs more than it saves.
	hotThreshold = 500
	// hotShare is a second threshold: a hot shard must also have this fraction of the heat that an average
	// node of its region leads. Smaller shards hardly affect their nodes.
	hotShare = 0.5
	// coldThreshold is the heat below which a shard may be merged. The wide gap to hotThreshold prevents oscillation.
	coldThreshold = hotThreshold / 10
	// Short bursts do not justify a migration. The slow moving average must have reached minSustainedRatio of
	// the fast one, which takes 17 s of constant load, and the shard must have been observed for
	// minObservation.
	minSustainedRatio = 0.3
	minObservation    = 15 * time.Second
	// minMigratedShare is the smallest fraction of a shard's load that justifies a migration.
	minMigratedShare = 0.1
	// maxAddedShardsPerNode bounds the shards created for migrations, per node in the region.
	maxAddedShardsPerNode = 16
	// maxShardHolds is the size above which a shard is split regardless of load. It is about 160 MB of state with
	// 60-byte names, so a snapshot is written or sent within seconds.
	maxShardHolds = 1_000_000
)

func heatOf(r load.Rates) float64 { return r.Acquires + waitWeight*r.Waits }

func (s *shard) heat() scores {
	return scores{heatOf(s.load.Fast), heatOf(s.load.Slow), heatOf(s.load.Long)}
}

// heatByLeader returns, by node index, the total heat (weighted acquire rate) of the shards that the node
// leads.
func (ps *planState) heatByLeader() []scores {
	shares := make([]scores, len(ps.nodes))
	for i := range ps.shards {
		if s := &ps.shards[i]; s.leader >= 0 {
			shares[s.leader] = shares[s.leader].plus(s.heat())
		}
	}
	return shares
}

// heatLimits returns, by region, the heat above which a shard counts as hot.
func (ps *planState) heatLimits() map[string]scores {
	shares := ps.heatByLeader()
	limits := make(map[string]scores)
	for _, n := range ps.nodes {
		limits[n.Region] = scores{}.atLeast(hotThreshold)
	}
	for region, l := range ps.regionLoads(func(n *node) scores { return shares[ps.nodeIndex[n.Id]] }) {
		limits[region] = l.mean.times(hotShare).atLeast(hotThreshold)
	}
	return limits
}
