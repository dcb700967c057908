package placement

import (
	"errors"
	"math"
	"slices"
	"strings"
	"testing"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/shard"
	"pgregory.net/rapid"
)

const (
	split   = placementv1.MigrationKind_MIGRATION_KIND_SPLIT
	merge   = placementv1.MigrationKind_MIGRATION_KIND_MERGE
	isolate = placementv1.MigrationKind_MIGRATION_KIND_ISOLATE
	home    = placementv1.MigrationKind_MIGRATION_KIND_HOME
)

// drawParts draws a random subset of the selectors, some narrowed to a smaller hash range.
func drawParts(t *rapid.T, of []shard.Selector) []shard.Selector {
	var parts []shard.Selector
	for _, s := range of {
		switch rapid.IntRange(0, 3).Draw(t, "part") {
		case 0:
			continue
		case 1:
			s.HashFirst = rapid.Uint64Range(s.HashFirst, s.HashLast).Draw(t, "first")
			s.HashLast = rapid.Uint64Range(s.HashFirst, s.HashLast).Draw(t, "last")
		}
		parts = append(parts, s)
	}
	return parts
}

// drawBeginMigration draws a BeginMigration that is usually valid.
func drawBeginMigration(t *rapid.T, m *placementv1.Map) Command {
	from := m.Shards[rapid.IntRange(0, len(m.Shards)-1).Draw(t, "from")]
	c := BeginMigration{
		Kind: placementv1.MigrationKind(rapid.IntRange(1, 3).Draw(t, "kind")), From: from.Id,
		Names:         drawParts(t, Selectors(from)),
		BootstrapNode: rapid.SampledFrom(from.Replicas).Draw(t, "bootstrap node").Node,
		Actor:         rapid.SampledFrom([]string{"", "ann"}).Draw(t, "by"),
	}
	if rapid.Bool().Draw(t, "to one that exists") {
		c.To = uint32(rapid.IntRange(0, int(m.NextShardId)).Draw(t, "to"))
	}
	return c
}

// TestMigration covers a split into a new shard recorded in two steps, a merge back, and an isolation that
// reuses the emptied shard.
func TestMigration(t *testing.T) {
	m := testMachine(t)
	all := Selectors(m.Map().Shards[2])[0]
	mid := all.HashFirst + (all.HashLast-all.HashFirst)/2
	upper := shard.Selector{HashFirst: mid, HashLast: all.HashLast}
	first, rest := upper, upper
	first.HashLast = mid + 1000
	rest.HashFirst = mid + 1001

	must(t, m, BeginMigration{
		Kind: split, From: 2, Names: []shard.Selector{rest, first}, BootstrapNode: 3, Reason: "a test",
		StartedUnixMS: 5,
	})
	h, s := MigrationOf(m.Map(), 2), ShardByID(m.Map(), 5)
	if h == nil || h != MigrationOf(m.Map(), 5) || h.Id != 1 || h.ToShard != 5 || len(h.Names) != 1 ||
		h.StartedUnixMs != 5 {
		t.Fatalf("migration %v", h)
	}
	if s == nil || s.BootstrapReplica != 16 || len(s.Replicas) != 1 || s.Replicas[0].Id != 16 ||
		s.Replicas[0].Node != 3 || s.Replicas[0].Learner || len(s.Owns) != 0 || s.Region != "eu" {
		t.Fatalf("the new shard: %v", s)
	}
	if has, wants := DestinationVoters(m.Map(), h); has != 1 || wants != 3 {
		t.Errorf("DestinationVoters = %d, %d; want 1, 3", has, wants)
	}
	owner := func(hash uint64) (owners []uint32) {
		for _, s := range m.Map().Shards {
			for _, sel := range s.Owns {
				if sel.HashFirst <= hash && hash <= sel.HashLast {
					owners = append(owners, s.Id)
				}
			}
		}
		return owners
	}
	must(t, m, RecordMigration{Migration: 1, Moved: []shard.Selector{first}})
	if !slices.Equal(owner(mid), []uint32{5}) || !slices.Equal(owner(mid+1001), []uint32{2}) ||
		!slices.Equal(owner(mid-1), []uint32{2}) {
		t.Errorf("after a part has moved: %v", m.Map().Shards)
	}
	if g := [2]uint64{ShardByID(m.Map(), 2).Generation, ShardByID(m.Map(), 5).Generation}; g != [2]uint64{2, 2} {
		t.Errorf("generations %v", g)
	}
	if res := apply(t, m, RecordMigration{Migration: 1, Moved: []shard.Selector{first}}); res.Changed ||
		res.Rejected != nil {
		t.Errorf("repeated command: got %+v, want a no-op", res)
	}
	must(t, m, CancelOperator{1, "no more"}, RecordMigration{
		Migration: 1, Moved: []shard.Selector{upper}, Completed: true,
	})
	if MigrationOf(m.Map(), 2) != nil || !slices.Equal(owner(math.MaxUint64/2), []uint32{5}) ||
		len(ShardByID(m.Map(), 5).Owns) != 1 {
		t.Errorf("after the end: %v", m.Map())
	}
	if res := apply(t, m, RecordMigration{Migration: 1, Completed: true}); res.Changed || res.Rejected != nil {
		t.Errorf("repeated end: got %+v, want a no-op", res)
	}

	must(t, m, BeginMigration{Kind: merge, From: 5, To: 2, Names: []shard.Selector{upper}}, RecordMigration{
		Migration: 2, Moved: []shard.Selector{upper}, Completed: true,
	})
	if got := Selectors(ShardByID(m.Map(), 2)); len(got) != 1 || got[0].HashFirst != all.HashFirst ||
		got[0].HashLast != all.HashLast {
		t.Errorf("after the merge: got %v, want the original range", got)
	}
	if SpareOf(m.Map(), "eu").GetId() != 5 {
		t.Fatalf("the empty shard is not a spare: %v", m.Map().Shards)
	}
	one := shard.Selector{HashFirst: all.HashFirst + 7, HashLast: all.HashFirst + 7}
	must(t, m, BeginMigration{Kind: isolate, From: 2, Names: []shard.Selector{one}, BootstrapNode: 77},
		RecordMigration{Migration: 3, Moved: []shard.Selector{one}, Completed: true})
	if len(m.Map().Shards) != 6 || !slices.Equal(owner(one.HashFirst), []uint32{5}) ||
		len(ShardByID(m.Map(), 2).Owns) != 2 {
		t.Errorf("after the isolation: %v", m.Map().Shards)
	}
}

// TestUnusedShardIsDropped checks that a new shard without names or a second voter is dropped, with its operator, when
// its migration ends, and that an up-replicated one is kept.
func TestUnusedShardIsDropped(t *testing.T) {
	begin := func(m *Machine) BeginMigration {
		return BeginMigration{Kind: split, From: 1, Names: Selectors(m.Map().Shards[1]), BootstrapNode: 1}
	}
	m := testMachine(t)
	must(t, m, begin(m), BeginMove{Shard: 5, Join: []uint64{2, 3}}, CancelOperator{1, "why"},
		RecordMigration{Migration: 1, Completed: true})
	if ShardByID(m.Map(), 5) != nil || len(m.Map().Operators) != 0 {
		t.Errorf("the shard or its operator was not dropped: %v", m.Map())
	}
	if res := apply(t, m, EndMove{2, nil}); res.Changed || res.Rejected != nil {
		t.Errorf("EndMove of the dropped operator: got %+v, want a no-op", res)
	}
	must(t, m, begin(m))
	if ShardByID(m.Map(), 6) == nil {
		t.Errorf("a shard ID was reused: %v", m.Map().Shards)
	}
	must(t, m, BeginMove{Shard: 6, Join: []uint64{2, 3}}, EndMove{4, nil}, RecordMigration{Migration: 3,
		Completed: true})
	if SpareOf(m.Map(), "eu").GetId() != 6 {
		t.Errorf("the up-replicated shard was not kept as a spare: %v", m.Map().Shards)
	}

	m = testMachine(t) // if one voter suffices, a span may already have been sent
	from := m.Map().Shards[1].Replicas[0]
	alone := begin(m)
	alone.BootstrapNode = from.Node
	must(t, m, RecoverShard{Shard: 1, Replica: from.Id}, alone, CancelOperator{1, "why"}, RecordMigration{Migration: 1,
		Completed: true})
	if ShardByID(m.Map(), 5) == nil {
		t.Errorf("dropped a shard that may have registrations: %v", m.Map().Shards)
	}
}

func TestMigrationRejected(t *testing.T) {
	whole := Selectors(testMachine(t).Map().Shards[1])
	half := slices.Clone(whole)
	half[0].HashLast /= 2
	ok := BeginMigration{Kind: split, From: 1, Names: whole, BootstrapNode: 1}
	with := func(change func(*BeginMigration)) BeginMigration {
		c := ok
		change(&c)
		return c
	}
	other := AddNode{Nonce: 1, Name: "x", Address: "x:1", Region: "eu", Zone: "a"}
	for _, c := range []struct {
		name, want string
		before     []Command
		cmd        Command
	}{
		{"no source", "from must be a lock shard", nil, with(func(c *BeginMigration) { c.From = 9 })},
		{"meta shard", "from must be a lock shard", nil, with(func(c *BeginMigration) { c.From = 0 })},
		{"no names", "names must not be empty", nil, with(func(c *BeginMigration) { c.Names = nil })},
		{"others' names", "names must all be owned by shard 2", nil, with(func(c *BeginMigration) { c.From = 2 })},
		{"names twice", "must not overlap", nil, with(func(c *BeginMigration) { c.Names = append(half, whole...) })},
		{"malformed", "names must be well formed", nil, with(func(c *BeginMigration) {
			c.Names = []shard.Selector{{HashFirst: 1}}
		})},
		{"no text", "must have prefixes that are UTF-8", nil, with(func(c *BeginMigration) {
			c.Names = []shard.Selector{{Prefix: "\xff"}}
		})},
		{"too many", "at most 1024 selectors", nil, with(func(c *BeginMigration) {
			c.Names = make([]shard.Selector, 1025)
		})},
		{"kind", "kind must be", nil, with(func(c *BeginMigration) { c.Kind = 5 })},
		{"merge without destination", "to must name the destination shard", nil, with(func(c *BeginMigration) {
			c.Kind = merge
		})},
		{"to itself", "to must be another shard", nil, with(func(c *BeginMigration) { c.To = 1 })},
		{"to nowhere", "to must be another shard", nil, with(func(c *BeginMigration) { c.To = 9 })},
		{"unknown bootstrap node", "node must be a node", nil, with(func(c *BeginMigration) { c.BootstrapNode = 9 })},
		{"bootstrap node without a replica", "bootstrap_node must have a replica of shard 1; x has none",
			[]Command{other}, with(func(c *BeginMigration) {
				c.BootstrapNode = 4
			})},
		{
			"bootstrap node drains", "bootstrap_node must be active",
			[]Command{SetNodeState{1, placementv1.NodeState_NODE_STATE_DRAINING}}, ok,
		},
		{"source is busy", "shard 1 is in migration 1", []Command{with(func(c *BeginMigration) {
			c.Names = half
		})}, ok},
		{
			"destination is busy", "to must not be in another migration", []Command{ok}, BeginMigration{
				Kind: merge, From: 2, To: 5, Names: Selectors(testMachine(t).Map().Shards[2]),
			},
		},
		{"paused", "ann paused it", []Command{UpdateBalance{PausedBy: new("ann")}}, ok},
		{"long reason", "reason must be text", nil, with(func(c *BeginMigration) {
			c.Reason = strings.Repeat("x", 257)
		})},
		{"record of nothing", "migration must be in progress", nil, RecordMigration{Migration: 1}},
		{"record of others' names", "moved must lie within", []Command{with(func(c *BeginMigration) {
			c.Names = half
		})}, RecordMigration{Migration: 1, Moved: whole}},
		{
			"malformed record", "moved must be well formed",
			[]Command{ok}, RecordMigration{Migration: 1, Moved: []shard.Selector{{HashFirst: 1}}},
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			m := testMachine(t)
			must(t, m, c.before...)
			before := m.Map()
			res := apply(t, m, c.cmd)
			var rule *RuleError
			if !errors.As(res.Rejected, &rule) || !strings.Contains(res.Rejected.Error(), c.want) || m.Map() != before {
				t.Fatalf("got %+v; want %q", res, c.want)
			}
		})
	}
}

// TestMigrationLimits checks the limits on automatic and total migrations, and that canceled ones do not
// count against the former.
func TestMigrationLimits(t *testing.T) {
	initial, err := InitialMap(testCluster, zonesOf("eu", "a", "b", "c"), MaxMigrations+2, 0)
	if err != nil {
		t.Fatal(err)
	}
	m, err := NewMachine(initial, 0)
	if err != nil {
		t.Fatal(err)
	}
	begin := func(shard uint32, by string) Result {
		return apply(t, m, BeginMigration{
			Kind: split, From: shard, Names: Selectors(ShardByID(m.Map(), shard)), BootstrapNode: 1, Actor: by,
		})
	}
	for i := range uint32(MaxMigrations) {
		by := ""
		if i >= MaxAutoMigrations {
			by = "ann"
		}
		if i == MaxAutoMigrations {
			if res := begin(i+1, ""); res.Rejected == nil ||
				!strings.Contains(res.Rejected.Error(), "started by the balancer must not exceed 8") {
				t.Errorf("above MaxAutoMigrations: got %+v, want a rejection", res)
			}
			must(t, m, CancelOperator{1, "why"})
			by = ""
		}
		if res := begin(i+1, by); !res.Changed {
			t.Fatalf("migration %d: %v", i+1, res.Rejected)
		}
	}
	if res := begin(MaxMigrations+1, "ann"); res.Rejected == nil ||
		!strings.Contains(res.Rejected.Error(), "in progress must not exceed 64") {
		t.Errorf("above MaxMigrations: got %+v, want a rejection", res)
	}
}

// TestShouldBootstrap checks that a replica bootstraps a group only as the sole voter of a shard without names.
func TestShouldBootstrap(t *testing.T) {
	alone := &placementv1.Replica{Id: 7, Node: 1}
	for _, c := range []struct {
		s    *placementv1.Shard
		want bool
	}{
		{&placementv1.Shard{BootstrapReplica: 7, Replicas: []*placementv1.Replica{alone}}, true},
		{
			&placementv1.Shard{BootstrapReplica: 7,
				Replicas: []*placementv1.Replica{alone, {Id: 8, Node: 2, Learner: true}}}, true,
		},
		{&placementv1.Shard{BootstrapReplica: 7, Replicas: []*placementv1.Replica{alone, {Id: 8, Node: 2}}}, false},
		{
			&placementv1.Shard{BootstrapReplica: 7, Replicas: []*placementv1.Replica{alone},
				Owns: []*placementv1.Selector{{}}}, false,
		},
		{&placementv1.Shard{BootstrapReplica: 6, Replicas: []*placementv1.Replica{alone}}, false},
	} {
		if got := ShouldBootstrap(c.s, alone); got != c.want {
			t.Errorf("%v: got %t, want %t", c.s, got, c.want)
		}
	}
}
