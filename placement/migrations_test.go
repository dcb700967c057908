package placement

import (
	"errors"
	"math"
	"slices"
	"strings"
	"testing"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/protobuf/proto"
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
	c := &placementv1.BeginMigrationCommand{
		Kind: placementv1.MigrationKind(rapid.IntRange(1, 3).Draw(t, "kind")), FromShard: from.Id,
		Names:         EncodeSelectors(drawParts(t, Selectors(from))),
		BootstrapNode: rapid.SampledFrom(from.Replicas).Draw(t, "bootstrap node").Node,
		Actor:         rapid.SampledFrom([]string{"", "ann"}).Draw(t, "by"),
	}
	if rapid.Bool().Draw(t, "to one that exists") {
		c.ToShard = uint32(rapid.IntRange(0, int(m.NextShardId)).Draw(t, "to"))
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

	must(t, m, &placementv1.BeginMigrationCommand{
		Kind: split, FromShard: 2, Names: EncodeSelectors([]shard.Selector{rest, first}), BootstrapNode: 3,
		Reason:        "a test",
		StartedUnixMs: 5,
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
	must(t, m, &placementv1.RecordMigrationCommand{Migration: 1, Moved: EncodeSelectors([]shard.Selector{first})})
	if !slices.Equal(owner(mid), []uint32{5}) || !slices.Equal(owner(mid+1001), []uint32{2}) ||
		!slices.Equal(owner(mid-1), []uint32{2}) {
		t.Errorf("after a part has moved: %v", m.Map().Shards)
	}
	if g := [2]uint64{ShardByID(m.Map(), 2).Generation, ShardByID(m.Map(), 5).Generation}; g != [2]uint64{2, 2} {
		t.Errorf("generations %v", g)
	}
	if res := apply(t, m, &placementv1.RecordMigrationCommand{
		Migration: 1, Moved: EncodeSelectors([]shard.Selector{first}),
	}); res.Changed ||
		res.Rejected != nil {
		t.Errorf("repeated command: got %+v, want a no-op", res)
	}
	must(t, m, &placementv1.CancelOperatorRequest{Operator: 1, Reason: "no more"}, &placementv1.RecordMigrationCommand{
		Migration: 1, Moved: EncodeSelectors([]shard.Selector{upper}), Completed: true,
	})
	if MigrationOf(m.Map(), 2) != nil || !slices.Equal(owner(math.MaxUint64/2), []uint32{5}) ||
		len(ShardByID(m.Map(), 5).Owns) != 1 {
		t.Errorf("after the end: %v", m.Map())
	}
	if res := apply(t, m, &placementv1.RecordMigrationCommand{Migration: 1, Completed: true}); res.Changed ||
		res.Rejected != nil {
		t.Errorf("repeated end: got %+v, want a no-op", res)
	}

	must(t, m, &placementv1.BeginMigrationCommand{
		Kind: merge, FromShard: 5, ToShard: 2, Names: EncodeSelectors([]shard.Selector{upper}),
	}, &placementv1.RecordMigrationCommand{
		Migration: 2, Moved: EncodeSelectors([]shard.Selector{upper}), Completed: true,
	})
	if got := Selectors(ShardByID(m.Map(), 2)); len(got) != 1 || got[0].HashFirst != all.HashFirst ||
		got[0].HashLast != all.HashLast {
		t.Errorf("after the merge: got %v, want the original range", got)
	}
	if SpareOf(m.Map(), "eu").GetId() != 5 {
		t.Fatalf("the empty shard is not a spare: %v", m.Map().Shards)
	}
	one := shard.Selector{HashFirst: all.HashFirst + 7, HashLast: all.HashFirst + 7}
	must(t, m, &placementv1.BeginMigrationCommand{
		Kind: isolate, FromShard: 2, Names: EncodeSelectors([]shard.Selector{one}), BootstrapNode: 77,
	},
		&placementv1.RecordMigrationCommand{
			Migration: 3, Moved: EncodeSelectors([]shard.Selector{one}), Completed: true,
		})
	if len(m.Map().Shards) != 6 || !slices.Equal(owner(one.HashFirst), []uint32{5}) ||
		len(ShardByID(m.Map(), 2).Owns) != 2 {
		t.Errorf("after the isolation: %v", m.Map().Shards)
	}
}

// TestUnusedShardIsDropped checks that a new shard without names or a second voter is dropped, with its operator, when
// its migration ends, and that an up-replicated one is kept.
func TestUnusedShardIsDropped(t *testing.T) {
	begin := func(m *Machine) *placementv1.BeginMigrationCommand {
		return &placementv1.BeginMigrationCommand{
			Kind: split, FromShard: 1, Names: m.Map().Shards[1].Owns, BootstrapNode: 1,
		}
	}
	m := testMachine(t)
	must(t, m, begin(m), &placementv1.BeginMoveCommand{
		Shard: 5, Join: []uint64{2, 3},
	}, &placementv1.CancelOperatorRequest{Operator: 1, Reason: "why"},
		&placementv1.RecordMigrationCommand{Migration: 1, Completed: true})
	if ShardByID(m.Map(), 5) != nil || len(m.Map().Operators) != 0 {
		t.Errorf("the shard or its operator was not dropped: %v", m.Map())
	}
	if res := apply(t, m, &placementv1.EndMoveCommand{Operator: 2, Removed: nil}); res.Changed || res.Rejected != nil {
		t.Errorf("EndMove of the dropped operator: got %+v, want a no-op", res)
	}
	must(t, m, begin(m))
	if ShardByID(m.Map(), 6) == nil {
		t.Errorf("a shard ID was reused: %v", m.Map().Shards)
	}
	must(t, m, &placementv1.BeginMoveCommand{
		Shard: 6, Join: []uint64{2, 3},
	}, &placementv1.EndMoveCommand{Operator: 4, Removed: nil}, &placementv1.RecordMigrationCommand{Migration: 3,
		Completed: true})
	if SpareOf(m.Map(), "eu").GetId() != 6 {
		t.Errorf("the up-replicated shard was not kept as a spare: %v", m.Map().Shards)
	}

	m = testMachine(t) // if one voter suffices, a span may already have been sent
	from := m.Map().Shards[1].Replicas[0]
	alone := begin(m)
	alone.BootstrapNode = from.Node
	must(t, m, &placementv1.RecoverShardCommand{
		Shard: 1, Replica: from.Id,
	}, alone, &placementv1.CancelOperatorRequest{Operator: 1, Reason: "why"},
		&placementv1.RecordMigrationCommand{Migration: 1,
			Completed: true})
	if ShardByID(m.Map(), 5) == nil {
		t.Errorf("dropped a shard that may have registrations: %v", m.Map().Shards)
	}
}

// TestDestinationOutlivesGrowthOfSource recovers a source that had one voter when its migration began. Names may
// already be at the destination, although the source has since gained voters.
func TestDestinationOutlivesGrowthOfSource(t *testing.T) {
	m := testMachine(t)
	from := m.Map().Shards[1].Replicas[0]
	others := slices.DeleteFunc([]uint64{1, 2, 3}, func(n uint64) bool { return n == from.Node })
	must(t, m, &placementv1.RecoverShardCommand{Shard: 1, Replica: from.Id},
		&placementv1.BeginMigrationCommand{
			Kind: split, FromShard: 1, Names: m.Map().Shards[1].Owns, BootstrapNode: from.Node,
		}, &placementv1.BeginMoveCommand{Shard: 1, Join: others}, &placementv1.EndMoveCommand{Operator: 2})
	if _, wants := DestinationVoters(m.Map(), m.Map().Migrations[0]); wants != 3 {
		t.Errorf("the destination wants %d voters, want the source's 3", wants)
	}
	must(t, m, &placementv1.RecoverShardCommand{Shard: 1, Replica: m.Map().Shards[1].Replicas[1].Id})
	if ShardByID(m.Map(), 5) == nil {
		t.Errorf("dropped a shard that may have names: %v", m.Map().Shards)
	}
}

// TestDestinationWaitsInShrunkenRegion checks that a destination that may be dropped as unused receives no names, even
// if its region has since shrunk to one node.
func TestDestinationWaitsInShrunkenRegion(t *testing.T) {
	m := testMachine(t)
	must(t, m, &placementv1.BeginMigrationCommand{
		Kind: split, FromShard: 1, Names: m.Map().Shards[1].Owns, BootstrapNode: 1,
	})
	shrunken := proto.CloneOf(m.Map())
	shrunken.Nodes = shrunken.Nodes[:1]
	if has, wants := DestinationVoters(shrunken, shrunken.Migrations[0]); has != 1 || wants != 3 {
		t.Errorf("the destination has %d of %d voters, want 1 of 3", has, wants)
	}
}

func TestMigrationRejected(t *testing.T) {
	whole := Selectors(testMachine(t).Map().Shards[1])
	half := slices.Clone(whole)
	half[0].HashLast /= 2
	ok := &placementv1.BeginMigrationCommand{Kind: split, FromShard: 1, Names: EncodeSelectors(whole), BootstrapNode: 1}
	with := func(change func(*placementv1.BeginMigrationCommand)) *placementv1.BeginMigrationCommand {
		c := proto.CloneOf(ok)
		change(c)
		return c
	}
	other := &placementv1.AddNodeCommand{
		Node: &placementv1.Node{JoinNonce: 1, Name: "x", Address: "x:1", Region: "eu", Zone: "a"},
	}
	for _, c := range []struct {
		name, want string
		before     []Command
		cmd        Command
	}{
		{
			"no source", "from must be a lock shard", nil,
			with(func(c *placementv1.BeginMigrationCommand) { c.FromShard = 9 }),
		},
		{
			"meta shard", "from must be a lock shard", nil,
			with(func(c *placementv1.BeginMigrationCommand) { c.FromShard = 0 }),
		},
		{
			"no names", "names must not be empty", nil,
			with(func(c *placementv1.BeginMigrationCommand) { c.Names = nil }),
		},
		{
			"others' names", "names must all be owned by shard 2", nil,
			with(func(c *placementv1.BeginMigrationCommand) { c.FromShard = 2 }),
		},
		{
			"names twice", "must not overlap", nil,
			with(func(c *placementv1.BeginMigrationCommand) { c.Names = EncodeSelectors(append(half, whole...)) }),
		},
		{"malformed", "names must be well formed", nil, with(func(c *placementv1.BeginMigrationCommand) {
			c.Names = []*placementv1.Selector{{HashFirst: 1}}
		})},
		{"too many", "at most 1024 selectors", nil, with(func(c *placementv1.BeginMigrationCommand) {
			c.Names = EncodeSelectors(make([]shard.Selector, 1025))
		})},
		{"kind", "kind must be", nil, with(func(c *placementv1.BeginMigrationCommand) { c.Kind = 5 })},
		{"merge without destination", "to must name the destination shard", nil,
			with(func(c *placementv1.BeginMigrationCommand) {
				c.Kind = merge
			})},
		{
			"to itself", "to must be another shard", nil,
			with(func(c *placementv1.BeginMigrationCommand) { c.ToShard = 1 }),
		},
		{
			"to nowhere", "to must be another shard", nil,
			with(func(c *placementv1.BeginMigrationCommand) { c.ToShard = 9 }),
		},
		{
			"unknown bootstrap node", "node must be a node", nil,
			with(func(c *placementv1.BeginMigrationCommand) { c.BootstrapNode = 9 }),
		},
		{"bootstrap node without a replica", "bootstrap_node must have a replica of shard 1; x has none",
			[]Command{other}, with(func(c *placementv1.BeginMigrationCommand) {
				c.BootstrapNode = 4
			})},
		{
			"bootstrap node drains", "bootstrap_node must be up",
			[]Command{&placementv1.SetNodeStateRequest{Node: 1, State: placementv1.NodeState_NODE_STATE_DRAINING}}, ok,
		},
		{"source is busy", "shard 1 is in migration 1", []Command{with(func(c *placementv1.BeginMigrationCommand) {
			c.Names = EncodeSelectors(half)
		})}, ok},
		{
			"destination is busy", "to must not be in another migration", []Command{ok},
			&placementv1.BeginMigrationCommand{
				Kind: merge, FromShard: 2, ToShard: 5, Names: testMachine(t).Map().Shards[2].Owns,
			},
		},
		{"paused", "ann paused it", []Command{balanceUpdate(&placementv1.Balance{PausedBy: "ann"})}, ok},
		{"long reason", "reason must be text", nil, with(func(c *placementv1.BeginMigrationCommand) {
			c.Reason = strings.Repeat("x", 257)
		})},
		{"record of nothing", "migration must be in progress", nil, &placementv1.RecordMigrationCommand{Migration: 1}},
		{"record of others' names", "moved must lie within", []Command{with(func(c *placementv1.BeginMigrationCommand) {
			c.Names = EncodeSelectors(half)
		})}, &placementv1.RecordMigrationCommand{Migration: 1, Moved: EncodeSelectors(whole)}},
		{
			"malformed record", "moved must be well formed",
			[]Command{ok},
			&placementv1.RecordMigrationCommand{Migration: 1, Moved: EncodeSelectors([]shard.Selector{{HashFirst: 1}})},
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
		return apply(t, m, &placementv1.BeginMigrationCommand{
			Kind: split, FromShard: shard, Names: ShardByID(m.Map(), shard).Owns, BootstrapNode: 1, Actor: by,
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
			must(t, m, &placementv1.CancelOperatorRequest{Operator: 1, Reason: "why"})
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
