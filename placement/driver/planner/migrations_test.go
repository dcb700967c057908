package planner

import (
	"math"
	"slices"
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/load"
	lock "github.com/mortise-lock/mortise/shard"
	"pgregory.net/rapid"
)

// TestHalve checks that both parts of a split are non-empty and that no other bucket boundary divides the
// load more evenly.
func TestHalve(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var rates [load.Buckets]float64
		total := 0.0
		for i := range rates {
			rates[i] = float64(rapid.IntRange(0, 3).Draw(t, "kind")/3) * rapid.Float64Range(0, 1000).Draw(t, "rate")
			total += rates[i]
		}
		first := rapid.Uint64().Draw(t, "first")
		owned := []lock.Selector{{HashFirst: first, HashLast: rapid.Uint64Range(first, math.MaxUint64).Draw(t, "last")}}
		if mid := owned[0].HashFirst + (owned[0].HashLast-owned[0].HashFirst)/2; mid > first &&
			rapid.Bool().Draw(t, "hole") {
			owned = lock.Without(owned, lock.Selector{HashFirst: mid, HashLast: mid})
		}
		upper, lighter := halve(owned, rates)
		if owned[0].HashFirst == owned[len(owned)-1].HashLast {
			if upper != nil {
				t.Fatalf("one hash was divided: %v", upper)
			}
			return
		}
		rest := owned
		for _, s := range upper {
			if !lock.Covers(owned, s) {
				t.Fatalf("%v is not a subset of %v", s, owned)
			}
			rest = lock.Without(rest, s)
		}
		if len(upper) == 0 || len(rest) == 0 {
			t.Fatalf("split %v into %v and %v, want two non-empty parts", owned, upper, rest)
		}
		below := 0.0
		for _, rate := range rates[:load.Buckets-1] {
			below += rate
			if total > 0 && min(below, total-below)/total > lighter+1e-9 {
				t.Fatalf("the best split has share %.2f, got %.2f: %v", min(below, total-below)/total, lighter, rates)
			}
		}
	})
}

// TestHotShard checks which load patterns on one shard cause a split, an isolation or no change.
func TestHotShard(t *testing.T) {
	const split, isolate = placementv1.MigrationKind_MIGRATION_KIND_SPLIT,
		placementv1.MigrationKind_MIGRATION_KIND_ISOLATE
	for _, c := range []struct {
		name                 string
		acquires, waits, one float64
		others               float64
		want                 placementv1.MigrationKind
	}{
		{"as busy as others", 50, 0, 0, 50, 0},
		{"just busy", 450, 0, 0, 50, 0},
		{"below its capacity", 1750, 0, 0.01, 50, 0},
		{"hot", 2500, 0, 0.01, 10, split},
		{"hot by one name", 2000, 0, 0.8, 50, isolate},
		{"hot as all others are", 2000, 0, 0, 2000, 0},
		{"one contended lock", 100, 100, 0.95, 50, isolate},
		{"one contended lock among other load", 150, 50, 0.35, 50, isolate},
		{"many contended locks", 400, 400, 0.02, 50, 0},
		{"occasional contention", 60, 5, 0.5, 50, 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			cl := cluster{nodes: 3, shards: 12, capacity: 5000, workers: 13} // each shard has its own worker
			cl.heat = func(s uint32) (float64, float64, float64) {
				if s == 4 {
					return c.acquires, c.waits, c.one
				}
				return c.others, 0, 0
			}
			cl.rate = func(s uint32) float64 {
				acquires, _, _ := cl.heat(s)
				return acquires
			}
			p := cl.state(t, 2*time.Minute)
			// Find a name that shard 4 owns.
			r, err := placement.RouterFromMap(p.Map)
			if err != nil {
				t.Fatal(err)
			}
			name := "hot"
			for id, _ := r.Route(name); id != 4; id, _ = r.Route(name) {
				name += "!"
			}
			for _, it := range p.Loads.Shard(4).Report.GetHotNames() {
				it.Name = name
			}
			plan := Make(p)
			if c.want == 0 {
				if len(plan.Migrations) > 0 {
					t.Errorf("planned: %s", describe(plan))
				}
				return
			}
			if len(plan.Migrations) != 1 || plan.Migrations[0].Kind != c.want || plan.Migrations[0].FromShard != 4 {
				t.Fatalf("planned: %s", describe(plan))
			}
			if h := plan.Migrations[0]; c.want == isolate &&
				(len(h.Names) != 1 || !placement.DecodeSelectors(h.Names)[0].Contains(name) ||
					h.Names[0].HashFirst != h.Names[0].HashLast) {
				t.Errorf("isolated %+v", h.Names)
			}
			p.LastMigrated = map[uint32]time.Duration{4: p.Now - MigrationCooldown + time.Second}
			if again := Make(p); len(again.Migrations) > 0 {
				t.Errorf("migration planned during the cooldown: %s", describe(again))
			}
		})
	}
}

// TestUpReplicate checks that up-replication inherits the migration's actor, and continues during a pause only for
// an admin's migration.
func TestUpReplicate(t *testing.T) {
	c := cluster{nodes: 5, shards: 3}
	m := c.state(t, 0).Map
	begin := &placementv1.BeginMigrationCommand{
		Kind: placementv1.MigrationKind_MIGRATION_KIND_SPLIT, FromShard: 1, Names: m.Shards[1].Owns,
		BootstrapNode: m.Shards[1].Replicas[0].Node,
	}
	pause := balanceUpdate(&placementv1.Balance{PausedBy: "bob"})
	for _, by := range []string{"", "ann"} {
		begin.Actor = by
		p := c.state(t, time.Minute, begin)
		plan := Make(p)
		if len(plan.Moves) != 1 || plan.Moves[0].Shard != 4 || len(plan.Moves[0].Join) != 2 ||
			plan.Moves[0].Actor != by {
			t.Errorf("for %q: %s", by, describe(plan))
		}
		p = c.state(t, time.Minute, begin, pause)
		if plan := Make(p); (len(plan.Moves) == 1) != (by == "ann") {
			t.Errorf("for %q, paused: %s", by, describe(plan))
		}
	}
}

// TestMerge checks that only a shard created for a migration is merged, after MergeDelay, and only if its
// origin has capacity.
func TestMerge(t *testing.T) {
	c := cluster{nodes: 3, shards: 3}
	m := c.state(t, 0).Map
	upper := placement.SelectFrom(placement.Selectors(m.Shards[2]), math.MaxUint64/2)
	made := []placement.Command{
		&placementv1.BeginMigrationCommand{
			Kind: placementv1.MigrationKind_MIGRATION_KIND_SPLIT, FromShard: 2, Names: placement.EncodeSelectors(upper),
			BootstrapNode: m.Shards[2].Replicas[0].Node,
		},
		&placementv1.BeginMoveCommand{
			Shard: 4, Join: []uint64{m.Shards[2].Replicas[1].Node, m.Shards[2].Replicas[2].Node},
		},
		&placementv1.EndMoveCommand{Operator: 2},
		&placementv1.RecordMigrationCommand{Migration: 1, Moved: placement.EncodeSelectors(upper), Completed: true},
	}
	all := map[uint32]time.Duration{1: 0, 2: 0, 3: 0, 4: 0}
	p := c.state(t, MergeDelay+time.Minute, made...)
	if plan := Make(p); len(plan.Migrations) > 0 {
		t.Errorf("merged a shard not recorded as cold: %s", describe(plan))
	}
	for id := range all {
		if IsCold(placement.ShardByID(p.Map, id), p.Loads.Shard(id)) != (id == 4) {
			t.Errorf("IsCold is wrong for shard %d; want true only for shard 4", id)
		}
	}
	p.ColdSince = map[uint32]time.Duration{4: 0}
	plan := Make(p)
	if len(plan.Migrations) != 1 || plan.Migrations[0].FromShard != 4 || plan.Migrations[0].ToShard != 2 {
		t.Fatalf("planned: %s", describe(plan))
	}
	if mig := plan.Migrations[0]; mig.Kind != placementv1.MigrationKind_MIGRATION_KIND_MERGE {
		t.Errorf("got %v, want a merge", mig.Kind)
	}
	for name, c := range map[string]cluster{
		"the result would be large": {nodes: 3, shards: 3, holds: 300_000},
		"a node is overloaded":      {nodes: 3, shards: 3, overloaded: map[uint64]time.Duration{1: time.Hour}},
	} {
		p = c.state(t, MergeDelay+time.Minute, made...)
		p.ColdSince = map[uint32]time.Duration{4: 0}
		if plan := Make(p); len(plan.Migrations) > 0 {
			t.Errorf("merged although %s: %s", name, describe(plan))
		}
	}
	c.heat = func(s uint32) (float64, float64, float64) { return 260 * indicator(s != 4), 0, 0 }
	p = c.state(t, MergeDelay+time.Minute, made...)
	p.ColdSince = map[uint32]time.Duration{4: 0}
	if plan := Make(p); len(plan.Migrations) > 0 {
		t.Errorf("merged into a busy shard: %s", describe(plan))
	}
}

// A canceled migration cannot end once its source is lost. Its destination must still grow for a promotion.
func TestUpReplicateForPromotion(t *testing.T) {
	c := cluster{nodes: 6, shards: 1}
	m := c.state(t, 0).Map
	m = c.state(t, 0, &placementv1.BeginMigrationCommand{
		Kind: placementv1.MigrationKind_MIGRATION_KIND_SPLIT, FromShard: 1, Names: m.Shards[1].Owns, BootstrapNode: 4,
	}).Map
	m.Migrations[0].CancelReason, m.Shards[2].Region = "the pin has changed", "us"
	for _, n := range m.Nodes[3:] {
		n.Region = "us"
	}
	plan := Make(c.watch(t, m, time.Minute))
	if !slices.ContainsFunc(plan.Moves, func(x Move) bool { return x.Shard == 2 && len(x.Join) == 2 }) {
		t.Errorf("planned: %s", describe(plan))
	}
}
