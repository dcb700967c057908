package placement

import (
	"errors"
	"math"
	"slices"
	"strings"
	"testing"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/shard"
	"pgregory.net/rapid"
)

// threeRegions returns a cluster of three regions in which ap owns all names.
func threeRegions(t testing.TB, shards int) *Machine {
	t.Helper()
	nodes := slices.Concat(zonesOf("ap", "a", "b", "c"), zonesOf("eu", "a", "b", "c"), zonesOf("us", "a", "b", "c"))
	for i := range nodes {
		nodes[i].Address = nodes[i].Name + ":7422"
	}
	initial, err := InitialMap(testCluster, nodes, shards, 0)
	if err != nil {
		t.Fatal(err)
	}
	m, err := NewMachine(initial, 0)
	if err != nil {
		t.Fatal(err)
	}
	return m
}

func TestPins(t *testing.T) {
	m := threeRegions(t, 2)
	must(t, m, &placementv1.SetPinRequest{
		Prefix: "pay/", Region: "eu", Fallbacks: &placementv1.Fallbacks{Regions: []string{"us", "ap"}}, Actor: "ann",
		Reason: "they are there",
	},
		&placementv1.SetPinRequest{Prefix: "pay/us/", Region: "us", Automatic: new(true)})
	for name, want := range map[string]string{"x": "ap", "pay": "ap", "pay/1": "eu", "pay/us": "eu", "pay/us/1": "us"} {
		if got := HomeOf(m.Map(), name); got != want {
			t.Errorf("HomeOf(%q) = %s, want %s", name, got, want)
		}
	}
	if HomeOf(nil, "x") != "" {
		t.Error("HomeOf returned a region for a nil map")
	}
	if res := apply(t, m, &placementv1.SetPinRequest{Prefix: "pay/us/", Region: "us"}); res.Changed ||
		res.Rejected != nil {
		t.Errorf("repeated command: got %+v, want a no-op", res)
	}
	must(t, m, &placementv1.SetPinRequest{Prefix: "pay/", Region: "us", Actor: "bob"})
	if p := PinOf(m.Map(), "pay/1"); p.Region != "us" || !slices.Equal(p.Fallbacks, []string{"eu", "ap"}) ||
		p.Actor != "bob" || p.Reason != "" {
		t.Errorf("unexpected pin after changing its region: %v", p)
	}
	must(t, m, &placementv1.SetPinRequest{
		Prefix: "pay/", Region: "us", Actor: "bob", Fallbacks: &placementv1.Fallbacks{Regions: []string{}},
	}, &placementv1.RemovePinRequest{Prefix: "pay/us/"},
		&placementv1.SetPinRequest{Region: "eu"})
	if p := PinOf(m.Map(), "pay/us/1"); len(m.Map().Pins) != 2 || p.Prefix != "pay/" || len(p.Fallbacks) != 0 ||
		HomeOf(m.Map(), "x") != "eu" {
		t.Errorf("unexpected pins after the removal: %v", m.Map().Pins)
	}
}

func TestPinsRejected(t *testing.T) {
	for _, c := range []struct {
		want string
		cmd  Command
	}{
		{
			"region must be a region that has nodes; \"mars\" has none",
			&placementv1.SetPinRequest{Prefix: "a", Region: "mars"},
		},
		{
			"fallbacks must be a region that has nodes",
			&placementv1.SetPinRequest{
				Prefix: "a", Region: "eu", Fallbacks: &placementv1.Fallbacks{Regions: []string{"mars"}},
			},
		},
		{
			"fallbacks must be different regions",
			&placementv1.SetPinRequest{
				Prefix: "a", Region: "eu", Fallbacks: &placementv1.Fallbacks{Regions: []string{"us", "us"}},
			},
		},
		{
			"and not the home",
			&placementv1.SetPinRequest{
				Prefix: "a", Region: "eu", Fallbacks: &placementv1.Fallbacks{Regions: []string{"eu"}},
			},
		},
		{
			"fallbacks must be at most 8",
			&placementv1.SetPinRequest{
				Prefix: "a", Region: "eu", Fallbacks: &placementv1.Fallbacks{Regions: slices.Repeat([]string{"us"}, 9)},
			},
		},
		{
			"prefix must be empty, or at most 512 bytes",
			&placementv1.SetPinRequest{Prefix: strings.Repeat("a", 513), Region: "eu"},
		},
		{"prefix must be empty, or at most 512 bytes", &placementv1.SetPinRequest{Prefix: "a\n", Region: "eu"}},
		{
			"reason must be text of at most 256 bytes",
			&placementv1.SetPinRequest{Region: "eu", Reason: strings.Repeat("a", 257)},
		},
		{"prefix must not be empty", &placementv1.RemovePinRequest{}},
		{"there is none for \"a\"", &placementv1.RemovePinRequest{Prefix: "a"}},
	} {
		m := threeRegions(t, 1)
		before := m.Map()
		res := apply(t, m, c.cmd)
		var rule *RuleError
		if !errors.As(res.Rejected, &rule) || !strings.Contains(res.Rejected.Error(), c.want) || m.Map() != before {
			t.Errorf("got %+v; want %q", res, c.want)
		}
	}
	m := threeRegions(t, 1)
	for i := range MaxPins - 1 {
		must(t, m, &placementv1.SetPinRequest{Prefix: string(rune(0x100 + i)), Region: "eu"})
	}
	if res := apply(t, m, &placementv1.SetPinRequest{Prefix: "a", Region: "eu"}); res.Rejected == nil ||
		!strings.Contains(res.Rejected.Error(), "pins must be at most 1024") {
		t.Errorf("above MaxPins: got %+v, want a rejection", res)
	}
	m = threeRegions(t, 1)
	for i := range MaxPinBytes / 512 {
		res := apply(t, m, &placementv1.SetPinRequest{
			Prefix: string(rune('a'+i)) + strings.Repeat("x", 511), Region: "eu",
		})
		if full := i == MaxPinBytes/512-1; full != (res.Rejected != nil) {
			t.Errorf("long pin %d: %v", i, res.Rejected)
		}
	}
}

// TestRehomingValidation checks that names can migrate only to their home region, and that a shard is created there if
// needed.
func TestRehomingValidation(t *testing.T) {
	m := threeRegions(t, 2)
	all := Selectors(m.Map().Shards[1])
	pay := []shard.Selector{{Prefix: "pay/", HashLast: all[0].HashLast}}
	begin := &placementv1.BeginMigrationCommand{
		Kind: home, FromShard: 1, ToShard: 3, Names: EncodeSelectors(pay), BootstrapNode: 4, Actor: "ann",
	}
	rejected := func(c *placementv1.BeginMigrationCommand, want string) {
		t.Helper()
		if res := apply(t, m, c); res.Rejected == nil || !strings.Contains(res.Rejected.Error(), want) {
			t.Errorf("got %+v; want %q", res, want)
		}
	}
	rejected(begin, "names must all be pinned to the destination region")
	must(t, m, &placementv1.SetPinRequest{Prefix: "pay/", Region: "eu"})
	for _, c := range []*placementv1.BeginMigrationCommand{
		{Kind: home, FromShard: 1, ToShard: 5, Names: EncodeSelectors(pay)},
		{Kind: home, FromShard: 1, ToShard: 2, Names: EncodeSelectors(pay)},
		{Kind: home, FromShard: 1, ToShard: 3, Names: EncodeSelectors(all)},
		{Kind: home, FromShard: 1, Names: EncodeSelectors(pay)},
	} {
		rejected(c, "names must all be pinned to the destination region")
	}
	rejected(&placementv1.BeginMigrationCommand{
		Kind: split, FromShard: 1, ToShard: 3, Names: EncodeSelectors(pay),
	}, "to must be in the region of shard 1")
	begin.ToShard = 0
	must(t, m, begin, &placementv1.RecordMigrationCommand{Migration: 1, Moved: EncodeSelectors(pay), Completed: true})
	if s := ShardByID(m.Map(), 3); !slices.Equal([]string{s.Owns[0].Prefix}, []string{"pay/"}) ||
		ShardByID(m.Map(), 1).Owns[0].Excluded[0] != "pay/" {
		t.Errorf("after the migration: %v", m.Map().Shards)
	}

	nodes := zonesOf("eu", "a", "b", "c")
	initial, err := InitialMap(testCluster, nodes, 1, 0)
	if err != nil {
		t.Fatal(err)
	}
	if m, err = NewMachine(initial, 0); err != nil {
		t.Fatal(err)
	}
	must(t, m, &placementv1.AddNodeCommand{
		Node: &placementv1.Node{JoinNonce: 1, Name: "x", Address: "x:1", Region: "us"},
	}, &placementv1.SetPinRequest{Prefix: "pay/", Region: "us"},
		&placementv1.BeginMigrationCommand{
			Kind: home, FromShard: 1,
			Names: EncodeSelectors([]shard.Selector{{Prefix: "pay/", HashLast: math.MaxUint64}}), BootstrapNode: 4,
		})
	if s := ShardByID(m.Map(), 2); s.Region != "us" || len(s.Replicas) != 1 || s.Replicas[0].Node != 4 ||
		s.BootstrapReplica == 0 {
		t.Errorf("the new shard is %v", s)
	}
	if has, wants := DestinationVoters(m.Map(), m.Map().Migrations[0]); has != 1 || wants != 1 {
		t.Errorf("DestinationVoters = %d, %d in a single-node region; want 1, 1", has, wants)
	}
}

// TestMisplacedNames checks, for random pins, that exactly the names owned outside their home region are listed as
// misplaced, and none after they have migrated.
func TestMisplacedNames(t *testing.T) {
	prefixes := []string{"", "a", "a/", "a/b", "a/b/", "b/", "b/c", "c"}
	regions := []string{"ap", "eu", "us"}
	rapid.Check(t, func(rt *rapid.T) {
		m := threeRegions(t, rapid.IntRange(1, 5).Draw(rt, "shards"))
		names := rapid.SliceOfN(rapid.StringMatching(`(a/b/|a/b|a/|a|b/c|b/|c|)[abc/]{1,3}`), 30, 30).Draw(rt, "names")
		for range rapid.IntRange(1, 4).Draw(rt, "rounds") {
			for range rapid.IntRange(0, 5).Draw(rt, "pins") {
				prefix := rapid.SampledFrom(prefixes).Draw(rt, "prefix")
				if rapid.IntRange(0, 3).Draw(rt, "remove") == 0 {
					apply(t, m, &placementv1.RemovePinRequest{Prefix: prefix})
				} else {
					apply(t, m, &placementv1.SetPinRequest{
						Prefix: prefix, Region: rapid.SampledFrom(regions).Draw(rt, "region"),
					})
				}
			}
			left := rapid.IntRange(0, 10).Draw(rt, "moves")
			for misplaced := MisplacedNames(m.Map()); len(misplaced) > 0 &&
				left > 0; misplaced = MisplacedNames(m.Map()) {
				checkMisplaced(rt, m.Map(), misplaced, names)
				left--
				x := rapid.SampledFrom(misplaced).Draw(rt, "stray")
				i := slices.IndexFunc(m.Map().Shards, func(s *placementv1.Shard) bool {
					return s.Id != 0 && s.Region == x.Region
				})
				must(t, m, &placementv1.BeginMigrationCommand{
					Kind: home, FromShard: x.Shard, ToShard: m.Map().Shards[i].Id, Names: EncodeSelectors(x.Names),
					Actor: "ann",
				})
				h := m.Map().Migrations[0]
				must(t, m, &placementv1.RecordMigrationCommand{
					Migration: h.Id, Moved: EncodeSelectors(drawParts(rt, x.Names)), Completed: true,
				})
			}
		}
		for misplaced := MisplacedNames(m.Map()); len(misplaced) > 0; misplaced = MisplacedNames(m.Map()) {
			i := slices.IndexFunc(m.Map().Shards, func(s *placementv1.Shard) bool {
				return s.Id != 0 && s.Region == misplaced[0].Region
			})
			must(t, m, &placementv1.BeginMigrationCommand{
				Kind: home, FromShard: misplaced[0].Shard, ToShard: m.Map().Shards[i].Id,
				Names: EncodeSelectors(misplaced[0].Names), Actor: "ann",
			})
			must(t, m, &placementv1.RecordMigrationCommand{
				Migration: m.Map().Migrations[0].Id, Moved: EncodeSelectors(misplaced[0].Names), Completed: true,
			})
		}
		checkMisplaced(rt, m.Map(), nil, names)
	})
}

func checkMisplaced(t *rapid.T, m *placementv1.Map, misplaced []Misplaced, names []string) {
	r, err := RouterFromMap(m)
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range names {
		id, _ := r.Route(name)
		owner := ShardByID(m, uint32(id))
		var found []Misplaced
		for _, x := range misplaced {
			if slices.ContainsFunc(x.Names, func(s shard.Selector) bool { return s.Contains(name) }) {
				found = append(found, x)
			}
		}
		switch {
		case owner.Region == HomeOf(m, name):
			if len(found) != 0 {
				t.Fatalf("%q is in its home region but listed as misplaced: %v", name, found)
			}
		case len(found) != 1 || found[0].Shard != owner.Id || found[0].Region != HomeOf(m, name) ||
			found[0].Pin != PinOf(m, name):
			t.Fatalf("%q is in shard %d of %s and belongs in %s: %v", name, owner.Id, owner.Region, HomeOf(m, name),
				found)
		}
	}
}

// TestBalancerRespectsAdminPin checks that the balancer can change an admin's pin only if the pin is automatic.
func TestBalancerRespectsAdminPin(t *testing.T) {
	for _, automatic := range []bool{false, true} {
		m := threeRegions(t, 2)
		must(t, m, &placementv1.SetPinRequest{Prefix: "pay/", Region: "eu", Actor: "ana", Automatic: new(automatic)})
		if res := apply(t, m, &placementv1.SetPinRequest{
			Prefix: "pay/", Region: "us",
		}); (res.Rejected == nil) != automatic {
			t.Errorf("automatic %t: %v", automatic, res.Rejected)
		}
	}
}
