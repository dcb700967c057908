package planner

import (
	"time"

	"github.com/mortise-lock/mortise/placement/load"
)

// Thresholds for load-based migrations. A shard's heat is its acquires/s plus waitWeight times the rate of
// acquires that queue. Those weigh more because each costs a log entry, a queue slot and a notification, and
// because a contended lock is granted only tens of times a second however many clients wait.
const (
	// Settle is how long a shard is not split or merged after a migration, so that its averages can adapt.
	Settle = 2 * time.Minute
	// ColdFor is how long a shard created for a migration must be cold before it is merged back.
	ColdFor = 10 * time.Minute

	waitWeight = 20
	// hot is the lowest heat at which a name is isolated: 500 acquires/s, or 24 that queue. Below that,
	// another Raft group costs more than it saves.
	hot = 500
	// hotShare is the fraction of the region's mean heat per node that a hot shard must also reach.
	// Leadership transfers can balance smaller shards.
	hotShare = 0.5
	// cold is the heat below which a shard may be merged. The wide gap to hotThreshold prevents oscillation.
	cold = hot / 10
	// lasting is the ratio of the slow to the fast average 17 s after load appears, and minObservation the
	// time that both must cover. Shorter bursts do not justify a migration.
	lasting = 0.3
	heard   = 15 * time.Second
	// worth is the smallest fraction of a shard's load that justifies a migration.
	worth = 0.1
	// madePerNode bounds the shards created for migrations, per node in the region.
	madePerNode = 16
	// minSplitHeat is the lowest heat at which a shard is split. One shard sustains about six times as much on two
	// cores, and each half of a split shard batches less efficiently.
	minSplitHeat = 2000
	// maxShardHolds is the size above which a shard is split regardless of load. It is about 160 MB of state with
	// 60-byte names, so a snapshot is written or sent within seconds.
	maxShardHolds = 1_000_000
)

func heatOf(r load.Rates) float64 { return r.Acquires + waitWeight*r.Waits }

func (s *shard) heat() scores {
	return scores{heatOf(s.load.Fast), heatOf(s.load.Slow), heatOf(s.load.Long)}
}

// heatByLeader returns the heat that each node leads, by index.
func (b *board) heatByLeader() []scores {
	shares := make([]scores, len(b.nodes))
	for i := range b.shards {
		if s := &b.shards[i]; s.leader >= 0 {
			shares[s.leader] = shares[s.leader].plus(s.heat())
		}
	}
	return shares
}

// limits returns, by region, the heat above which a shard counts as hot.
func (b *board) limits(shares []scores) map[string]scores {
	limits := make(map[string]scores)
	for _, n := range b.nodes {
		limits[n.Region] = scores{}.atLeast(hot)
	}
	for region, l := range b.levels(func(n *node) scores { return shares[b.at[n.Id]] }) {
		limits[region] = l.mean.times(hotShare).atLeast(hot)
	}
	return limits
}
