package sim

import (
	"testing"

	"github.com/mortise-lock/mortise/placement"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/shard"
)

// TestMigrationsPreserveHoldsAndWaits merges, isolates and splits shards with held and contended locks. Holds
// and queue order must survive, and freezes must be short.
func TestMigrationsPreserveHoldsAndWaits(t *testing.T) {
	w := scenario(t, Config{Seed: 310, Shards: 3, Gateways: 2, Driver: true, SpanNames: 3})
	w.ownership.healthyFrom = 0
	var held, next, last []*Grant
	for k := range 10 {
		name := w.NameIn(1, k)
		for _, list := range []*[]*Grant{&held, &next, &last} {
			*list = append(*list, w.Lock(w.AddClient().Open(10*second), exclusive(name, Wait), second))
		}
	}
	name := held[0].Req.Name
	h := shard.HashName(name)
	all := func(id uint32) []shard.Selector { return placement.Selectors(placement.ShardByID(w.maps.newest, id)) }
	for i, c := range []placement.BeginMigration{
		{Kind: placementv1.MigrationKind_MIGRATION_KIND_MERGE, From: 1, To: 2},
		{Kind: placementv1.MigrationKind_MIGRATION_KIND_MERGE, From: 2, To: 3},
		{Kind: placementv1.MigrationKind_MIGRATION_KIND_MERGE, From: 3, To: 1},
		{Kind: placementv1.MigrationKind_MIGRATION_KIND_ISOLATE, From: 1, Names: []shard.Selector{{Prefix: name, HashFirst: h, HashLast: h}}},
		{Kind: placementv1.MigrationKind_MIGRATION_KIND_SPLIT, From: 1, Names: []shard.Selector{{HashFirst: 1 << 63, HashLast: 1<<64 - 1, Excluded: []string{name}}}},
	} {
		if c.Names == nil {
			c.Names = all(c.From)
		}
		c.By, c.Founder = "somebody", uint64(w.leader(shard.ID(c.From)).id)
		begun := w.maps.newest.NextOperatorId
		w.proposeWithRetry(0, c)
		if !w.Until(60*second, func() bool { return w.maps.newest.NextOperatorId > begun && len(w.maps.newest.Migrations) == 0 }) {
			t.Fatalf("migration %d: %s; %v", i, w.pendingPlacement(), w.problems)
		}
	}
	for _, g := range held {
		if !g.Protected() {
			t.Errorf("%s was lost: %v", g.Req.Name, g.Lost)
		}
	}
	for _, order := range [][2][]*Grant{{held, next}, {next, last}} {
		for i, g := range order[0] {
			waiter := order[1][i]
			g.Release()
			if !w.Until(second, func() bool { return waiter.State == Held }) || waiter.Token <= g.Token {
				t.Fatalf("%s: after token %d, the next waiter has state %d and token %d; want Held with a greater token", g.Req.Name, g.Token, waiter.State, waiter.Token)
			}
		}
	}
	if w.stats.MaxFreeze > 300*ms || w.stats.Spans[shard.SlicePurged] < 10 {
		t.Errorf("got %d spans migrated and a longest freeze of %v, want at least 10 and at most 300ms", w.stats.Spans[shard.SlicePurged], w.stats.MaxFreeze)
	}
	end(t, w)
}
