package placement

import (
	"bytes"
	"errors"
	"slices"
	"strings"
	"testing"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"
)

// apply applies one command and fails the test on a fatal error.
func apply(t testing.TB, m *Machine, c Command) Result {
	t.Helper()
	res, err := m.Apply(m.Applied()+1, 6, encode(t, c))
	if err != nil {
		t.Fatal(err)
	}
	return res
}

// must applies commands and fails the test unless each changes the map.
func must(t testing.TB, m *Machine, cs ...Command) {
	t.Helper()
	for _, c := range cs {
		if res := apply(t, m, c); !res.Changed {
			t.Fatalf("%T%+v changed nothing: %v", c, c, res.Rejected)
		}
	}
}

func join(name, zone string) *placementv1.AddNodeCommand {
	return &placementv1.AddNodeCommand{Node: &placementv1.Node{
		JoinNonce: uint64(len(name))<<32 | uint64(name[len(name)-1]), Name: name, Address: name + ":7422", Region: "eu",
		Zone: zone,
	}}
}

func TestAddNode(t *testing.T) {
	m := testMachine(t)
	must(t, m, join("n4", "a"))
	n := NodeByNonce(m.Map(), join("n4", "a").Node.JoinNonce)
	if n == nil || n.Id != 4 || n.Name != "n4" || !Active(n) {
		t.Fatalf("joined as %v", n)
	}
	if res := apply(t, m, join("n4", "a")); res.Changed || res.Rejected != nil {
		t.Errorf("repeated command: got %+v, want a no-op", res)
	}
	wiped := join("n4", "a")
	wiped.Node.JoinNonce++
	if res := apply(t, m, wiped); res.Rejected == nil ||
		!strings.Contains(res.Rejected.Error(), "decommission and remove that one first") {
		t.Errorf("rejoin with a wiped disk: got %+v, want a rejection", res)
	}
	must(t, m, &placementv1.SetNodeStateRequest{
		Node: 4, State: placementv1.NodeState_NODE_STATE_DECOMMISSIONING,
	}, &placementv1.RemoveNodeCommand{Node: 4}, wiped)
	if n := NodeByNonce(m.Map(), wiped.Node.JoinNonce); n.Id != 5 {
		t.Errorf("the ID of a removed node was reused: %v", n)
	}
	if res := apply(t, m, &placementv1.RemoveNodeCommand{Node: 4}); res.Changed || res.Rejected != nil {
		t.Errorf("repeated removal: got %+v, want a no-op", res)
	}
}

// TestReplaceNode checks M19 for a node that loses its disk twice before its first replicas have moved.
func TestReplaceNode(t *testing.T) {
	m := testMachine(t)
	old, shards := NodeByID(m.Map(), 2), m.Map().Shards
	rejoin := &placementv1.AddNodeCommand{
		Node:     &placementv1.Node{JoinNonce: 7, Name: old.Name, Address: "new:1", Region: old.Region, Zone: old.Zone},
		Replaces: 2,
	}
	for want, change := range map[string]func(*placementv1.AddNodeCommand){
		"replaces must be the node named": func(c *placementv1.AddNodeCommand) { c.Replaces = 1 },
		"node 9 is not":                   func(c *placementv1.AddNodeCommand) { c.Replaces = 9 },
		"region must be":                  func(c *placementv1.AddNodeCommand) { c.Node.Region = "us" },
		"unique names and addresses":      func(c *placementv1.AddNodeCommand) { c.Node.Address = old.Address },
	} {
		c := proto.CloneOf(rejoin)
		change(c)
		if res := apply(t, m, c); res.Rejected == nil || !strings.Contains(res.Rejected.Error(), want) {
			t.Errorf("%+v: got %+v, want %q", c, res, want)
		}
	}
	must(t, m, rejoin)
	if res := apply(t, m, rejoin); res.Changed || res.Rejected != nil {
		t.Errorf("repeated command: got %+v, want a no-op", res)
	}
	rejoin.Node.JoinNonce, rejoin.Node.Address = 8, "newer:1"
	if res := apply(t, m, rejoin); res.Rejected == nil {
		t.Error("two nodes have replaced node 2")
	}
	rejoin.Replaces = 4
	must(t, m, rejoin)
	for id, name := range map[uint64]string{2: old.Name + ".lost-2", 4: old.Name + ".lost-4"} {
		if n := NodeByID(m.Map(), id); n.Name != name || n.ReplacedBy != 5 || StateName(n) != "decommissioning" {
			t.Errorf("replaced node: %v", n)
		}
	}
	if n := NodeByNonce(m.Map(), 8); n.Id != 5 || n.Name != old.Name || !slices.Equal(m.Map().Shards, shards) {
		t.Errorf("joined as %v, with shards %v", n, m.Map().Shards)
	}
}

// TestMove covers a completed replica move and a canceled addition of two replicas.
func TestMove(t *testing.T) {
	m := testMachine(t)
	must(t, m, join("n4", "a"), &placementv1.BeginMoveCommand{
		Shard: 1, Leave: []uint64{4}, Join: []uint64{4}, Reason: "test",
	})
	s, o := m.Map().Shards[1], m.Map().Operators[0]
	if o.Id != 1 || o.Kind != placementv1.OperatorKind_OPERATOR_KIND_MOVE ||
		!slices.Equal(o.NewReplicas, []uint64{16}) || len(s.Replicas) != 4 || !s.Replicas[3].Learner {
		t.Fatalf("operator %v, shard %v", o, s)
	}
	must(t, m, &placementv1.EndMoveCommand{Operator: 1, Removed: o.OldReplicas})
	if s := m.Map().Shards[1]; len(s.Replicas) != 3 || s.Replicas[2].Node != 4 || s.Replicas[2].Learner ||
		len(m.Map().Operators) != 0 {
		t.Fatalf("after the move: %v", s)
	}
	if res := apply(t, m, &placementv1.EndMoveCommand{Operator: 1, Removed: o.OldReplicas}); res.Changed ||
		res.Rejected != nil {
		t.Errorf("repeated end: got %+v, want a no-op", res)
	}
	must(t, m, join("n5", "b"), &placementv1.BeginMoveCommand{
		Shard: 1, Join: []uint64{1, 5},
	}, &placementv1.CancelOperatorRequest{Operator: 2, Reason: "no more"})
	if o := m.Map().Operators[0]; o.Kind != placementv1.OperatorKind_OPERATOR_KIND_GROW || o.CancelReason != "no more" {
		t.Errorf("got %v", o)
	}
	must(t, m, &placementv1.EndMoveCommand{Operator: 2, Removed: m.Map().Operators[0].NewReplicas})
	if s := m.Map().Shards[1]; len(s.Replicas) != 3 || m.Map().NextReplicaId != 19 {
		t.Errorf("after the end: %v, next replica %d", s, m.Map().NextReplicaId)
	}
}

func TestMoveRejected(t *testing.T) {
	move := func(shard uint32, leave, join uint64) *placementv1.BeginMoveCommand {
		return &placementv1.BeginMoveCommand{Shard: shard, Leave: []uint64{leave}, Join: []uint64{join}}
	}
	for _, c := range []struct {
		name, want string
		before     []Command
		cmd        Command
	}{
		{"shard", "shard must be a shard", nil, move(9, 4, 4)},
		{"replica that left", "must be distinct replicas of shard 1", nil, move(1, 7, 4)},
		{
			"the same twice", "must be distinct replicas", nil,
			&placementv1.BeginMoveCommand{Shard: 1, Leave: []uint64{4, 4}},
		},
		{
			"onto a node twice", "must not have a replica", nil,
			&placementv1.BeginMoveCommand{Shard: 1, Join: []uint64{4, 4}},
		},
		{"onto a node that has one", "eu-n2 has one", nil, move(1, 4, 2)},
		{"unknown node", "node must be a node", nil, move(1, 4, 77)},
		{"nothing", "must change by swapping one", nil, &placementv1.BeginMoveCommand{Shard: 1}},
		{"even", "odd number", nil, &placementv1.BeginMoveCommand{Shard: 1, Join: []uint64{4}}},
		{"zone", "must preserve zone spread", nil, move(1, 5, 4)},
		{
			"draining", "must be up",
			[]Command{&placementv1.SetNodeStateRequest{Node: 4, State: placementv1.NodeState_NODE_STATE_DRAINING}},
			move(1, 4, 4),
		},
		{
			"other region", "must be in the shard's region eu",
			[]Command{
				&placementv1.AddNodeCommand{
					Node: &placementv1.Node{JoinNonce: 1, Name: "x", Address: "x:1", Region: "us"},
				},
			}, move(1, 4, 5),
		},
		{"second operator", "no other operator in progress", []Command{move(1, 4, 4)}, move(1, 4, 4)},
		{
			"paused", "ann paused it: disks",
			[]Command{balanceUpdate(&placementv1.Balance{PausedBy: "ann", PauseReason: "disks"})},
			move(1, 4, 4),
		},
		{
			"node limit", "at most 1 replicas to a node at a time; eu-n4",
			[]Command{balanceUpdate(&placementv1.Balance{MaxIncomingPerNode: 1}), move(2, 7, 4)}, move(1, 4, 4),
		},
		{
			"limit", "must not exceed max_operators (1)",
			[]Command{balanceUpdate(&placementv1.Balance{MaxOperators: 1}), move(2, 7, 4)}, move(1, 4, 4),
		},
		{
			"long reason", "at most 256 bytes", nil, &placementv1.BeginMoveCommand{
				Shard: 1, Leave: []uint64{4}, Join: []uint64{4}, Reason: strings.Repeat("x", 257),
			},
		},
		{
			"lines", "one line", []Command{move(1, 4, 4)},
			&placementv1.CancelOperatorRequest{Operator: 1, Reason: "a\nb"},
		},
		{
			"no reason", "reason must not be empty", []Command{move(1, 4, 4)},
			&placementv1.CancelOperatorRequest{Operator: 1, Reason: ""},
		},
		{
			"unknown operator", "operator must be in progress", nil,
			&placementv1.CancelOperatorRequest{Operator: 1, Reason: "x"},
		},
		{"end of nothing", "operator must be in progress", nil, &placementv1.EndMoveCommand{Operator: 1, Removed: nil}},
		{
			"end takes others", "must belong to the operator", []Command{move(1, 4, 4)},
			&placementv1.EndMoveCommand{Operator: 1, Removed: []uint64{5}},
		},
		{"remove with replicas", "must be decommissioned", nil, &placementv1.RemoveNodeCommand{Node: 1}},
		{
			"too few nodes left", "add a node first",
			[]Command{
				&placementv1.SetNodeStateRequest{Node: 4, State: placementv1.NodeState_NODE_STATE_DECOMMISSIONING},
			}, &placementv1.SetNodeStateRequest{
				Node: 1, State: placementv1.NodeState_NODE_STATE_DECOMMISSIONING,
			},
		},
		{
			"decommissioned with replicas", "must have no replicas",
			[]Command{
				&placementv1.SetNodeStateRequest{Node: 1, State: placementv1.NodeState_NODE_STATE_DECOMMISSIONING},
			}, &placementv1.RemoveNodeCommand{Node: 1},
		},
		{"state", "state must be active", nil, &placementv1.SetNodeStateRequest{Node: 1, State: 9}},
		{"nonce", "join_nonce must be", nil, &placementv1.AddNodeCommand{Node: &placementv1.Node{}}},
		{"settings", "replace_after_ms must be", nil, balanceUpdate(&placementv1.Balance{ReplaceAfterMs: 5})},
		{"many operators", "max_operators must be", nil, balanceUpdate(&placementv1.Balance{MaxOperators: 1 << 30})},
	} {
		t.Run(c.name, func(t *testing.T) {
			m := testMachine(t)
			must(t, m, join("eu-n4", "a"))
			must(t, m, c.before...)
			before := m.Map()
			res := apply(t, m, c.cmd)
			var rule *RuleError
			if !errors.As(res.Rejected, &rule) || !strings.Contains(res.Rejected.Error(), c.want) || m.Map() != before {
				t.Fatalf("got %+v; want %q", res, c.want)
			}
		})
	}
	t.Run("admins bypass the pause", func(t *testing.T) {
		m := testMachine(t)
		forced := move(1, 4, 4)
		forced.Actor = "ann"
		must(t, m, join("eu-n4", "a"), balanceUpdate(&placementv1.Balance{PausedBy: "ann"}), forced,
			balanceUpdate(&placementv1.Balance{PausedBy: ""}))
	})
}

// drawCommand draws a command that is often valid.
func drawCommand(t *rapid.T, m *placementv1.Map) Command {
	id := func(name string) uint64 { return rapid.Uint64Range(1, 8).Draw(t, name) }
	operator := rapid.Uint64Range(max(1, m.NextOperatorId)-min(2, m.NextOperatorId), m.NextOperatorId+1).Draw(t,
		"operator")
	some := func(name string, from []uint64) []uint64 {
		if len(from) == 0 {
			return nil
		}
		return rapid.SliceOfN(rapid.SampledFrom(from), 0, 2).Draw(t, name)
	}
	switch rapid.IntRange(0, 19).Draw(t, "command") {
	case 0:
		return &placementv1.UpdateNodeCommand{
			Node:        id("node"),
			HttpAddress: rapid.Ptr(rapid.SampledFrom([]string{"", "a:1", "b:1", "x/y"}), true).Draw(t, "address"),
		}
	case 1:
		return join(rapid.SampledFrom([]string{"m1", "m2", "m3", "m4", "m5"}).Draw(t, "name"),
			rapid.SampledFrom([]string{"a", "b", "c"}).Draw(t, "zone"))
	case 2:
		return &placementv1.RemoveNodeCommand{Node: id("node")}
	case 3:
		return &placementv1.SetNodeStateRequest{
			Node: id("node"), State: placementv1.NodeState(rapid.IntRange(0, 4).Draw(t, "state")),
		}
	case 4:
		return &placementv1.CancelOperatorRequest{
			Operator: operator, Reason: rapid.SampledFrom([]string{"", "why"}).Draw(t, "reason"),
		}
	case 5:
		return balanceUpdate(&placementv1.Balance{
			PausedBy:       rapid.SampledFrom([]string{"", "", "ann"}).Draw(t, "by"),
			ReplaceAfterMs: rapid.SampledFrom([]uint64{0, 1, 60_000}).Draw(t, "ms"),
			MaxOperators:   rapid.Uint32Range(0, 300).Draw(t, "in all"),
		})
	case 6, 7:
		var known []uint64
		for _, o := range m.Operators {
			if o.Id == operator {
				known = slices.Concat(o.OldReplicas, o.NewReplicas)
			}
		}
		return &placementv1.EndMoveCommand{Operator: operator, Removed: some("gone", known)}
	case 8, 9, 10:
		return drawBeginMigration(t, m)
	case 11, 12, 13:
		c := &placementv1.RecordMigrationCommand{Migration: operator, Completed: rapid.Bool().Draw(t, "over")}
		if len(m.Migrations) > 0 {
			h := rapid.SampledFrom(m.Migrations).Draw(t, "migration")
			c.Migration, c.Moved = h.Id, EncodeSelectors(drawParts(t, DecodeSelectors(h.Names)))
		}
		return c
	case 14:
		return &placementv1.SetPinRequest{Prefix: rapid.SampledFrom([]string{"", "a", "a/b"}).Draw(t, "prefix"),
			Region: rapid.SampledFrom([]string{"eu", "us"}).Draw(t, "region"),
			Fallbacks: rapid.SampledFrom([]*placementv1.Fallbacks{
				nil, {}, {Regions: []string{"eu"}},
			}).Draw(t, "fallbacks"),
			Automatic: rapid.Ptr(rapid.Bool(), true).Draw(t, "automatic")}
	case 16:
		return &placementv1.PromotePinCommand{Request: &placementv1.PromotePinRequest{
			Prefix: rapid.SampledFrom([]string{"", "a", "a/b"}).Draw(t, "prefix"),
			Region: rapid.SampledFrom([]string{"eu", "us"}).Draw(t, "region")},
			FromShards: rapid.SliceOfN(rapid.Uint32Range(0, 6), 0, 3).Draw(t, "from")}
	case 17:
		c := &placementv1.EndAssignmentCommand{Shard: rapid.Uint32Range(0, 6).Draw(t, "shard"), Assignment: operator}
		if a := ShardByID(m, c.Shard).GetAssignment(); a != nil && rapid.Bool().Draw(t, "the present one") {
			c.Assignment = a.Id
		}
		return c
	case 15:
		return &placementv1.RemovePinRequest{Prefix: rapid.SampledFrom([]string{"", "a", "a/b"}).Draw(t, "prefix")}
	}
	s := m.Shards[rapid.IntRange(0, len(m.Shards)-1).Draw(t, "shard")]
	var replicas, nodes []uint64
	for _, r := range s.Replicas {
		replicas = append(replicas, r.Id)
	}
	for _, n := range m.Nodes {
		nodes = append(nodes, n.Id)
	}
	return &placementv1.BeginMoveCommand{
		Shard: s.Id, Leave: some("leave", replicas), Join: some("join", nodes),
		Actor: rapid.SampledFrom([]string{"", "ann"}).Draw(t, "by"),
	}
}

// TestCommands applies random commands to two replicas, one of which is restored from a snapshot each time.
// They must agree, every name must have one owner, published maps must not change, IDs must not be reused,
// and replicas must stay on their node.
func TestCommands(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		a, b := testMachine(t), testMachine(t)
		at := make(map[uint64]uint64)
		changes := 0
		for range rapid.IntRange(1, 40).Draw(rt, "entries") {
			before, copied := a.Map(), proto.CloneOf(a.Map())
			c := drawCommand(rt, before)
			data := encode(t, c)
			ra, ea := a.Apply(a.Applied()+1, 6, data)
			rb, eb := b.Apply(b.Applied()+1, 6, data)
			if ea != nil || eb != nil || (ra.Rejected == nil) != (rb.Rejected == nil) || a.Hash() != b.Hash() {
				rt.Fatalf("replicas differ: %+v %v, %+v %v", ra, ea, rb, eb)
			}
			if !proto.Equal(before, copied) {
				rt.Fatalf("%T%+v modified a published map", c, c)
			}
			m := a.Map()
			if _, err := RouterFromMap(m); err != nil {
				rt.Fatal(err)
			}
			if ra.Changed {
				changes++
			}
			if m.NextNodeId < before.NextNodeId || m.NextReplicaId < before.NextReplicaId ||
				m.NextOperatorId < before.NextOperatorId || m.NextShardId < before.NextShardId ||
				m.Generation != uint64(1+changes) {
				rt.Fatalf("a counter decreased: %v to %v", before, m)
			}
			for _, s := range m.Shards {
				for _, r := range s.Replicas {
					if n, seen := at[r.Id]; seen && n != r.Node {
						rt.Fatalf("replica %d went from node %d to %d", r.Id, n, r.Node)
					}
					at[r.Id] = r.Node
				}
			}
			var err error
			if b, err = Restore(bytes.NewReader(b.Snapshot().Bytes())); err != nil {
				rt.Fatal(err)
			}
		}
	})
}

// TestEditKeepsEverything checks that edit copies every field of the map. An omitted field would be lost on
// the next change.
func TestEditKeepsEverything(t *testing.T) {
	m := proto.CloneOf(testMachine(t).Map())
	m.NextOperatorId, m.Operators = 9, []*placementv1.Operator{{Id: 1}}
	m.Migrations = []*placementv1.Migration{{Id: 2}}
	m.Settings = &placementv1.Settings{Version: 1}
	m.ProtoReflect().SetUnknown([]byte{0xf8, 0x07, 1})
	m.TokenLead, m.TokenMark, m.PredecessorId = 1, 1, testCluster
	m.Requests = []*placementv1.AppliedRequest{{Id: 1}}
	m.AbsentNodes = []*placementv1.Node{{Id: 9}}
	m.Lineage = extendLineage(nil, 1, 2)
	m.Surplus = map[string]uint32{"eu": 1}
	m.Teams, m.Changes = []*placementv1.Team{{Name: "a"}}, []*placementv1.SettingsChange{{Generation: 1}}
	m.ChangesSince, m.AdminsVersion, m.LimitsGeneration = 1, 1, 1
	fields := m.ProtoReflect().Descriptor().Fields()
	for i := range fields.Len() {
		if !m.ProtoReflect().Has(fields.Get(i)) {
			t.Errorf("this test must set %s", fields.Get(i).Name())
		}
	}
	if next := edit(m); !proto.Equal(next.Map, m) {
		t.Errorf("got %v, want %v", next.Map, m)
	}
}

// BenchmarkApply measures one change to a map of 10,000 shards, during which the meta shard's worker is
// blocked.
func BenchmarkApply(b *testing.B) {
	var nodes []*placementv1.Node
	for _, region := range []string{"ap", "eur", "usaa"} {
		zones := make([]string, 166)
		for i := range zones {
			zones[i] = string(rune('a' + i%3))
		}
		nodes = append(nodes, zonesOf(region, zones...)...)
	}
	initial, err := InitialMap(testCluster, nodes, 3333, 0)
	if err != nil {
		b.Fatal(err)
	}
	m, err := NewMachine(initial, 0)
	if err != nil {
		b.Fatal(err)
	}
	b.ReportMetric(float64(proto.Size(initial)), "map-bytes")
	addresses := []string{"h:1", "h:2"}
	for i := 0; b.Loop(); i++ {
		must(b, m, &placementv1.UpdateNodeCommand{Node: 1, HttpAddress: &addresses[i%2]})
	}
}
