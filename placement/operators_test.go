package placement

import (
	"bytes"
	"errors"
	"slices"
	"strings"
	"testing"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"
)

// apply applies one command and fails the test on a fatal error.
func apply(t testing.TB, m *Machine, c Command) Result {
	t.Helper()
	res, err := m.Apply(m.Applied()+1, 6, EncodeCommand(c))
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

func join(name, zone string) AddNode {
	return AddNode{
		Nonce: uint64(len(name))<<32 | uint64(name[len(name)-1]), Name: name, Address: name + ":7422", Region: "eu",
		Zone: zone,
	}
}

func TestAddNode(t *testing.T) {
	m := testMachine(t)
	must(t, m, join("n4", "a"))
	n := NodeByNonce(m.Map(), join("n4", "a").Nonce)
	if n == nil || n.Id != 4 || n.Name != "n4" || !Active(n) {
		t.Fatalf("joined as %v", n)
	}
	if res := apply(t, m, join("n4", "a")); res.Changed || res.Rejected != nil {
		t.Errorf("repeated command: got %+v, want a no-op", res)
	}
	wiped := join("n4", "a")
	wiped.Nonce++
	if res := apply(t, m, wiped); res.Rejected == nil ||
		!strings.Contains(res.Rejected.Error(), "decommission and remove that one first") {
		t.Errorf("rejoin with a wiped disk: got %+v, want a rejection", res)
	}
	must(t, m, SetNodeState{4, placementv1.NodeState_NODE_STATE_DECOMMISSIONING}, RemoveNode{4}, wiped)
	if n := NodeByNonce(m.Map(), wiped.Nonce); n.Id != 5 {
		t.Errorf("the ID of a removed node was reused: %v", n)
	}
	if res := apply(t, m, RemoveNode{4}); res.Changed || res.Rejected != nil {
		t.Errorf("repeated removal: got %+v, want a no-op", res)
	}
}

// TestReplaceNode checks M19 for a node that loses its disk twice before its first replicas have moved.
func TestReplaceNode(t *testing.T) {
	m := testMachine(t)
	old, shards := NodeByID(m.Map(), 2), m.Map().Shards
	rejoin := AddNode{Nonce: 7, Name: old.Name, Address: "new:1", Region: old.Region, Zone: old.Zone, Replaces: 2}
	for want, change := range map[string]func(*AddNode){
		"replaces must be the node named": func(c *AddNode) { c.Replaces = 1 },
		"node 9 is not":                   func(c *AddNode) { c.Replaces = 9 },
		"region must be":                  func(c *AddNode) { c.Region = "us" },
		"unique names and addresses":      func(c *AddNode) { c.Address = old.Address },
		"cannot rejoin in zone":           func(c *AddNode) { c.Zone = NodeByID(m.Map(), 1).Zone },
	} {
		c := rejoin
		change(&c)
		if res := apply(t, m, c); res.Rejected == nil || !strings.Contains(res.Rejected.Error(), want) {
			t.Errorf("%+v: got %+v, want %q", c, res, want)
		}
	}
	must(t, m, rejoin)
	if res := apply(t, m, rejoin); res.Changed || res.Rejected != nil {
		t.Errorf("repeated command: got %+v, want a no-op", res)
	}
	rejoin.Nonce, rejoin.Address = 8, "newer:1"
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
	must(t, m, join("n4", "a"), BeginMove{Shard: 1, Leave: []uint64{4}, Join: []uint64{4}, Reason: "test"})
	s, o := m.Map().Shards[1], m.Map().Operators[0]
	if o.Id != 1 || o.Kind != placementv1.OperatorKind_OPERATOR_KIND_MOVE ||
		!slices.Equal(o.NewReplicas, []uint64{16}) || len(s.Replicas) != 4 || !s.Replicas[3].Learner {
		t.Fatalf("operator %v, shard %v", o, s)
	}
	must(t, m, EndMove{1, o.OldReplicas})
	if s := m.Map().Shards[1]; len(s.Replicas) != 3 || s.Replicas[2].Node != 4 || s.Replicas[2].Learner ||
		len(m.Map().Operators) != 0 {
		t.Fatalf("after the move: %v", s)
	}
	if res := apply(t, m, EndMove{1, o.OldReplicas}); res.Changed || res.Rejected != nil {
		t.Errorf("repeated end: got %+v, want a no-op", res)
	}
	must(t, m, join("n5", "b"), BeginMove{Shard: 1, Join: []uint64{1, 5}}, CancelOperator{2, "no more"})
	if o := m.Map().Operators[0]; o.Kind != placementv1.OperatorKind_OPERATOR_KIND_GROW || o.CancelReason != "no more" {
		t.Errorf("got %v", o)
	}
	must(t, m, EndMove{2, m.Map().Operators[0].NewReplicas})
	if s := m.Map().Shards[1]; len(s.Replicas) != 3 || m.Map().NextReplicaId != 19 {
		t.Errorf("after the end: %v, next replica %d", s, m.Map().NextReplicaId)
	}
}

func TestMoveRejected(t *testing.T) {
	move := func(shard uint32, leave, join uint64) BeginMove {
		return BeginMove{Shard: shard, Leave: []uint64{leave}, Join: []uint64{join}}
	}
	for _, c := range []struct {
		name, want string
		before     []Command
		cmd        Command
	}{
		{"shard", "shard must be a shard", nil, move(9, 4, 4)},
		{"replica that left", "must be distinct replicas of shard 1", nil, move(1, 7, 4)},
		{"the same twice", "must be distinct replicas", nil, BeginMove{Shard: 1, Leave: []uint64{4, 4}}},
		{"onto a node twice", "must not have a replica", nil, BeginMove{Shard: 1, Join: []uint64{4, 4}}},
		{"onto a node that has one", "eu-n2 has one", nil, move(1, 4, 2)},
		{"unknown node", "node must be a node", nil, move(1, 4, 77)},
		{"nothing", "must change by swapping one", nil, BeginMove{Shard: 1}},
		{"even", "odd number", nil, BeginMove{Shard: 1, Join: []uint64{4}}},
		{"zone", "must preserve zone spread", nil, move(1, 5, 4)},
		{
			"draining", "must be active", []Command{SetNodeState{4, placementv1.NodeState_NODE_STATE_DRAINING}},
			move(1, 4, 4),
		},
		{
			"other region", "must be in the shard's region eu",
			[]Command{AddNode{Nonce: 1, Name: "x", Address: "x:1", Region: "us"}}, move(1, 4, 5),
		},
		{"second operator", "no other operator in progress", []Command{move(1, 4, 4)}, move(1, 4, 4)},
		{
			"paused", "ann paused it: disks", []Command{UpdateBalance{PausedBy: new("ann"), PauseReason: new("disks")}},
			move(1, 4, 4),
		},
		{
			"node limit", "at most 1 replicas to a node at a time; eu-n4",
			[]Command{UpdateBalance{MaxIncomingPerNode: new(uint64(1))}, move(2, 7, 4)}, move(1, 4, 4),
		},
		{
			"limit", "must not exceed max_operators (1)",
			[]Command{UpdateBalance{MaxOperators: new(uint64(1))}, move(2, 7, 4)}, move(1, 4, 4),
		},
		{
			"long reason", "at most 256 bytes", nil, BeginMove{
				Shard: 1, Leave: []uint64{4}, Join: []uint64{4}, Reason: strings.Repeat("x", 257),
			},
		},
		{"lines", "one line", []Command{move(1, 4, 4)}, CancelOperator{1, "a\nb"}},
		{"no reason", "reason must not be empty", []Command{move(1, 4, 4)}, CancelOperator{1, ""}},
		{"unknown operator", "operator must be in progress", nil, CancelOperator{1, "x"}},
		{"end of nothing", "operator must be in progress", nil, EndMove{1, nil}},
		{"end takes others", "must belong to the operator", []Command{move(1, 4, 4)}, EndMove{1, []uint64{5}}},
		{"remove with replicas", "must be decommissioned", nil, RemoveNode{1}},
		{
			"too few nodes left", "add a node first",
			[]Command{SetNodeState{4, placementv1.NodeState_NODE_STATE_DECOMMISSIONING}}, SetNodeState{
				1, placementv1.NodeState_NODE_STATE_DECOMMISSIONING,
			},
		},
		{
			"decommissioned with replicas", "must have no replicas",
			[]Command{SetNodeState{1, placementv1.NodeState_NODE_STATE_DECOMMISSIONING}}, RemoveNode{1},
		},
		{"state", "state must be active", nil, SetNodeState{1, 9}},
		{"nonce", "join_nonce must be", nil, AddNode{}},
		{
			"no zone", "zone must be set on every node of region",
			nil, AddNode{Nonce: 1, Name: "x", Address: "x:1", Region: "eu"},
		},
		{"settings", "replace_after_ms must be", nil, UpdateBalance{ReplaceAfterMS: new(uint64(5))}},
		{"many operators", "max_operators must be", nil, UpdateBalance{MaxOperators: new(uint64(1 << 40))}},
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
		must(t, m, join("eu-n4", "a"), UpdateBalance{PausedBy: new("ann")}, forced, UpdateBalance{PausedBy: new("")})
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
		return UpdateNode{
			Node: id("node"), Zone: rapid.Ptr(rapid.SampledFrom([]string{"", "a", "b", "x/y"}), true).Draw(t, "zone"),
		}
	case 1:
		return join(rapid.SampledFrom([]string{"m1", "m2", "m3", "m4", "m5"}).Draw(t, "name"),
			rapid.SampledFrom([]string{"a", "b", "c"}).Draw(t, "zone"))
	case 2:
		return RemoveNode{id("node")}
	case 3:
		return SetNodeState{id("node"), placementv1.NodeState(rapid.IntRange(0, 4).Draw(t, "state"))}
	case 4:
		return CancelOperator{operator, rapid.SampledFrom([]string{"", "why"}).Draw(t, "reason")}
	case 5:
		return UpdateBalance{
			PausedBy:       rapid.Ptr(rapid.SampledFrom([]string{"", "", "ann"}), true).Draw(t, "by"),
			ReplaceAfterMS: rapid.Ptr(rapid.SampledFrom([]uint64{0, 1, 60_000}), true).Draw(t, "ms"),
			MaxOperators:   rapid.Ptr(rapid.Uint64Range(0, 300), true).Draw(t, "in all"),
		}
	case 6, 7:
		var known []uint64
		for _, o := range m.Operators {
			if o.Id == operator {
				known = slices.Concat(o.OldReplicas, o.NewReplicas)
			}
		}
		return EndMove{operator, some("gone", known)}
	case 8, 9, 10:
		return drawBeginMigration(t, m)
	case 11, 12, 13:
		c := RecordMigration{Migration: operator, Completed: rapid.Bool().Draw(t, "over")}
		if len(m.Migrations) > 0 {
			h := rapid.SampledFrom(m.Migrations).Draw(t, "migration")
			c.Migration, c.Moved = h.Id, drawParts(t, DecodeSelectors(h.Names))
		}
		return c
	case 14:
		return SetPin{Prefix: rapid.SampledFrom([]string{"", "a", "a/b"}).Draw(t, "prefix"),
			Region:    rapid.SampledFrom([]string{"eu", "us"}).Draw(t, "region"),
			Fallbacks: rapid.SampledFrom([][]string{nil, {}, {"eu"}}).Draw(t, "fallbacks"),
			Automatic: rapid.Ptr(rapid.Bool(), true).Draw(t, "automatic")}
	case 16:
		return PromotePin{Prefix: rapid.SampledFrom([]string{"", "a", "a/b"}).Draw(t, "prefix"),
			Region: rapid.SampledFrom([]string{"eu", "us"}).Draw(t, "region"),
			From:   rapid.SliceOfN(rapid.Uint32Range(0, 6), 0, 3).Draw(t, "from")}
	case 17:
		c := EndAssignment{Shard: rapid.Uint32Range(0, 6).Draw(t, "shard"), Assignment: operator}
		if a := ShardByID(m, c.Shard).GetAssignment(); a != nil && rapid.Bool().Draw(t, "the present one") {
			c.Assignment = a.Id
		}
		return c
	case 15:
		return RemovePin{rapid.SampledFrom([]string{"", "a", "a/b"}).Draw(t, "prefix")}
	}
	s := m.Shards[rapid.IntRange(0, len(m.Shards)-1).Draw(t, "shard")]
	var replicas, nodes []uint64
	for _, r := range s.Replicas {
		replicas = append(replicas, r.Id)
	}
	for _, n := range m.Nodes {
		nodes = append(nodes, n.Id)
	}
	return BeginMove{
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
			data := EncodeCommand(c)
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
	m.NextOperatorId, m.Operators, m.Balance = 9, []*placementv1.Operator{{Id: 1}},
		&placementv1.Balance{PausedBy: "ann"}
	m.Migrations = []*placementv1.Migration{{Id: 2}}
	m.Settings = &placementv1.Settings{Version: 1}
	m.ProtoReflect().SetUnknown([]byte{0xf8, 0x07, 1})
	m.TokenLead, m.PredecessorId = 1, testCluster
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
	var nodes []NodeInfo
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
	zones := []string{"d", "e"}
	for i := 0; b.Loop(); i++ {
		must(b, m, UpdateNode{Node: 1, Zone: &zones[i%2]})
	}
}
