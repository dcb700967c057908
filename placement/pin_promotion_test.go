package placement

import (
	"slices"
	"strings"
	"testing"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/shard"
	"pgregory.net/rapid"
)

// TestPromotePin checks, with random migrations in flight, that the pin's names leave only the lost shards,
// that every name keeps one owner, and that affected shards cannot migrate until their assignment ends.
func TestPromotePin(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		m := threeRegions(t, rapid.IntRange(1, 4).Draw(rt, "shards"))
		must(t, m, &placementv1.SetPinRequest{Prefix: "pay/", Region: "eu"}, &placementv1.SetPinRequest{
			Prefix: "pay/us/", Region: "us",
		})
		for _, x := range MisplacedNames(m.Map()) {
			h := &placementv1.BeginMigrationCommand{
				Kind: home, FromShard: x.Shard, ToShard: Destinations(m.Map(), x.Region)[0].Shard,
				Names: EncodeSelectors(x.Names), Actor: "ann",
			}
			if rapid.Bool().Draw(rt, "moves") && apply(t, m, h).Changed {
				over := rapid.Bool().Draw(rt, "over")
				apply(t, m, &placementv1.RecordMigrationCommand{
					Migration: m.Map().Migrations[len(m.Map().Migrations)-1].Id,
					Moved:     EncodeSelectors(drawParts(rt, x.Names)),
					Completed: over,
				})
			}
		}
		before := m.Map()
		prefix := rapid.SampledFrom([]string{"", "pay/", "pay/us/"}).Draw(rt, "prefix")
		c := &placementv1.PromotePinCommand{
			Request: &placementv1.PromotePinRequest{Prefix: prefix, Region: "us", Actor: "ann"},
		}
		for _, s := range before.Shards[1:] {
			if s.Region == "ap" {
				c.FromShards = append(c.FromShards, s.Id)
			}
		}
		res := apply(t, m, c)
		if res.Rejected != nil {
			if !strings.Contains(res.Rejected.Error(), "takes part in no migration") {
				rt.Fatal(res.Rejected)
			}
			return
		}
		r, err := RouterFromMap(m.Map())
		if err != nil {
			rt.Fatal(err)
		}
		old, err := RouterFromMap(before)
		if err != nil {
			rt.Fatal(err)
		}
		for _, name := range []string{"a", "b1", "pay/", "pay/1", "pay/2", "pay/us/1", "pay/us/2", "x"} {
			old, _ := old.Route(name)
			now, _ := r.Route(name)
			lost := slices.Contains(c.FromShards, uint32(old))
			if h := MigrationOf(before, uint32(old)); lost && h != nil && !slices.Contains(c.FromShards, h.ToShard) &&
				slices.ContainsFunc(DecodeSelectors(h.Names), func(s shard.Selector) bool {
					return s.Contains(name)
				}) {
				if uint32(now) != h.ToShard {
					rt.Fatalf("%s was migrating from shard %d to %d but is now owned by %d", name, old, h.ToShard, now)
				}
				continue
			}
			taken := lost && PinOf(before, name).Prefix == prefix
			if taken != (old != now) || taken && ShardByID(m.Map(), uint32(now)).Region != "us" {
				rt.Fatalf("%s went from shard %d to %d", name, old, now)
			}
		}
		for i, s := range m.Map().Shards {
			changed := !slices.EqualFunc(s.Owns, before.Shards[i].Owns, func(a, b *placementv1.Selector) bool {
				return a.String() == b.String()
			})
			if (changed || slices.Contains(c.FromShards, s.Id)) && s.Assignment == nil ||
				s.Assignment != nil && s.Assignment.Peer == s.Id {
				rt.Fatalf("shard %d changed: %v, %v", s.Id, changed, s)
			}
			if s.Assignment == nil {
				continue
			}
			if MigrationOf(m.Map(), s.Id) != nil {
				rt.Fatalf("shard %d is still in a migration", s.Id)
			}
			if len(s.Owns) > 0 {
				split := &placementv1.BeginMigrationCommand{
					Kind: split, FromShard: s.Id, Names: EncodeSelectors([]shard.Selector{Selectors(s)[0]}),
					BootstrapNode: s.Replicas[0].Node, Actor: "ann",
				}
				if res := apply(t, m, split); res.Rejected == nil ||
					!strings.Contains(res.Rejected.Error(), "must have no pending assignment") {
					rt.Fatalf("migration with a pending assignment: got %+v, want a rejection", res)
				}
			}
			must(t, m, &placementv1.EndAssignmentCommand{Shard: s.Id, Assignment: s.Assignment.Id})
			if res := apply(t, m, &placementv1.EndAssignmentCommand{
				Shard: s.Id, Assignment: s.Assignment.Id,
			}); res.Changed ||
				res.Rejected != nil {
				rt.Fatalf("repeated command: got %+v, want a no-op", res)
			}
		}
	})
	m := threeRegions(t, 1)
	for want, c := range map[string]*placementv1.PromotePinCommand{
		"prefix must match an existing pin": {Request: &placementv1.PromotePinRequest{Prefix: "x", Region: "us"}},
		"from must be lock shards": {
			Request: &placementv1.PromotePinRequest{Region: "us"}, FromShards: []uint32{0},
		},
		"from must be lock shards of other": {
			Request: &placementv1.PromotePinRequest{Region: "us"}, FromShards: []uint32{3},
		},
		"region must be a region that has nodes;": {
			Request: &placementv1.PromotePinRequest{Region: "mars"}, FromShards: []uint32{1},
		},
	} {
		if res := apply(t, m, c); res.Rejected == nil || !strings.Contains(res.Rejected.Error(), want) {
			t.Errorf("%+v; want %q", res, want)
		}
	}
}

// TestPromoteDuringMigration checks that a live destination receives all names of a migration from a lost
// shard, because it may already have imported them.
func TestPromoteDuringMigration(t *testing.T) {
	m := threeRegions(t, 4)
	must(t, m, &placementv1.SetPinRequest{Prefix: "pay/", Region: "us", Actor: "ann"})
	dests := Destinations(m.Map(), "us")
	st := MisplacedNames(m.Map())
	// One shard's names have been rehomed and will be split into a spare shard.
	last := st[3]
	must(t, m, &placementv1.BeginMigrationCommand{
		Kind: home, FromShard: last.Shard, ToShard: dests[3].Shard, Names: EncodeSelectors(last.Names), Actor: "ann",
	})
	must(t, m, &placementv1.RecordMigrationCommand{
		Migration: m.Map().Migrations[0].Id, Moved: EncodeSelectors(last.Names), Completed: true,
	})
	// Two more rehomings are in flight.
	for i := range 2 {
		must(t, m, &placementv1.BeginMigrationCommand{
			Kind: home, FromShard: st[i].Shard, ToShard: dests[i].Shard, Names: EncodeSelectors(st[i].Names),
			Actor: "ann",
		})
	}
	s := ShardByID(m.Map(), dests[3].Shard)
	own := Selectors(s)[0]
	must(t, m, &placementv1.BeginMigrationCommand{Kind: split, FromShard: s.Id, Names: EncodeSelectors([]shard.Selector{
		{Prefix: own.Prefix, Excluded: own.Excluded, HashFirst: own.HashFirst + 1<<60, HashLast: own.HashLast},
	}),
		BootstrapNode: s.Replicas[0].Node, Actor: "ann"})
	c := &placementv1.PromotePinCommand{
		Request:    &placementv1.PromotePinRequest{Prefix: "pay/", Region: "us", Actor: "ann"},
		FromShards: []uint32{1, 2, 3, 4},
	}
	before, _ := RouterFromMap(m.Map())
	hs := m.Map().Migrations
	must(t, m, c)
	r, _ := RouterFromMap(m.Map())
	for i := range 100 {
		n := "pay/" + string(rune('a'+i%26)) + string(rune('a'+i/26))
		old, _ := before.Route(n)
		now, _ := r.Route(n)
		for _, h := range hs {
			if h.FromShard == uint32(old) && h.Kind == home && uint32(now) != h.ToShard {
				t.Fatalf("%s was migrating from lost shard %d to live shard %d but is now owned by %d",
					n, old, h.ToShard, now)
			}
		}
	}
}
