package planner

import (
	"cmp"
	"fmt"
	"slices"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/load"
	lock "github.com/mortise-lock/mortise/shard"
)

// splitHotShards splits shards with sustained high load or isolates their hottest name, hottest shard first.
func (ps *planState) splitHotShards() {
	var hottest []*shard
	for i := range ps.shards {
		if s := &ps.shards[i]; s.heat().fast >= hotThreshold && s.heat().slow >= hotThreshold {
			hottest = append(hottest, s)
		}
	}
	if len(hottest) == 0 {
		return
	}
	limits := ps.heatLimits()
	slices.SortStableFunc(hottest, func(a, b *shard) int { return cmp.Compare(b.heat().slow, a.heat().slow) })
	for _, s := range hottest {
		h, limit := s.heat(), limits[s.Region]
		if h.fast >= limit.fast && h.slow >= limit.slow && h.slow >= minSustainedRatio*h.fast &&
			s.load.Seen >= minObservation &&
			s.Id != 0 && s.leader >= 0 && !s.busy && !ps.inMigrationCooldown(s) &&
			ps.migrations < placement.MaxAutoMigrations {
			ps.splitOrIsolate(s)
		}
	}
}

// splitOrIsolate migrates either the shard's hottest name or half of its load, whichever relieves it more.
func (ps *planState) splitOrIsolate(s *shard) {
	owned := placement.Selectors(s.Shard)
	upper, lighter := halve(owned, ps.Loads.Histogram(s.Id))
	if upper == nil {
		return // already a single hash
	}
	h := &placementv1.BeginMigrationCommand{
		Kind: placementv1.MigrationKind_MIGRATION_KIND_SPLIT, FromShard: s.Id, Names: placement.EncodeSelectors(upper),
	}
	why := Explanation{
		Reason: fmt.Sprintf("the shard takes %s of its worker's time", formatUtilization(s.load.Fast.Worker)),
		Effect: "a split lets two workers share the load",
	}
	for _, it := range s.load.Report.GetHotNames() {
		name, ok := placement.SelectName(owned, it.Name)
		if !ok {
			continue // the name has migrated away
		}
		share := s.shareOf(float64(it.Count-it.ErrorBound) / float64(max(1, s.load.Report.GetWindowAcquires())))
		if share >= max(lighter, minMigratedShare) {
			h.Kind, h.Names = placementv1.MigrationKind_MIGRATION_KIND_ISOLATE,
				placement.EncodeSelectors([]lock.Selector{name})
			why = Explanation{
				Reason: fmt.Sprintf("lock %.24q causes %.0f%% of the shard's load", it.Name, 100*share),
				Effect: "isolating it protects the shard's other locks",
			}
			lighter = share
		}
		break
	}
	if lighter < minMigratedShare {
		return
	}
	// Isolation protects the shard's other names and moves a single lock, so it needs no spare capacity.
	if h.Kind == placementv1.MigrationKind_MIGRATION_KIND_SPLIT && !ps.splitHelps(s) {
		return
	}
	if to, ok := ps.splitDestination(s); ok {
		h.ToShard, h.BootstrapNode = to, ps.bootstrapNode(s)
		ps.migrate(s, h, why)
	}
}

// shareOf estimates the fraction of the shard's heat due to a name with the given fraction of its acquires.
// Waits are not counted per name, so as many as possible are attributed to this one.
func (s *shard) shareOf(part float64) float64 {
	r := s.load.Slow
	name := load.Rates{Acquires: part * r.Acquires, Waits: min(part*r.Acquires, r.Waits)}
	return heatOf(name) / heatOf(r)
}

// splitHelps reports whether s alone keeps its worker busy, and a node has a worker and the CPUs to lead a part of it
// (B10). That can be the present leader, if it has several workers.
func (ps *planState) splitHelps(s *shard) bool {
	if s.load.Fast.Worker < busyUtilization || s.load.Slow.Worker < minSustainedRatio*s.load.Fast.Worker {
		return false
	}
	for i := range ps.nodes {
		n := &ps.nodes[i]
		hasWorker := n.utilization().peak() < roomUtilization || len(ps.Loads.Node(n.Id).Report.GetWorkerBusyUs()) > 1
		if n.Region == s.Region && n.ready && n.impairment == load.Unimpaired && !n.overloaded && hasWorker &&
			n.cpu.peak() < roomUtilization {
			return true
		}
	}
	return false
}
