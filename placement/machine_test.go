package placement

import (
	"bytes"
	"encoding/binary"
	"errors"
	"strings"
	"testing"

	"github.com/cespare/xxhash/v2"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"
)

func testMachine(t testing.TB) *Machine {
	t.Helper()
	m, err := InitialMap(testCluster, zonesOf("eu", "a", "b", "c"), 4, 0)
	if err != nil {
		t.Fatal(err)
	}
	machine, err := NewMachine(m, 10)
	if err != nil {
		t.Fatal(err)
	}
	return machine
}

func encode(t testing.TB, c Command) []byte {
	t.Helper()
	data, err := EncodeCommand(c)
	if err != nil {
		t.Fatal(err)
	}
	return data
}

// TestEveryCommandApplies checks that each kind in command.proto has a case, which accepts even an empty message.
func TestEveryCommandApplies(t *testing.T) {
	entry := new(placementv1.Command).ProtoReflect()
	kinds := entry.Descriptor().Oneofs().ByName("kind").Fields()
	for i := range kinds.Len() {
		c := entry.NewField(kinds.Get(i)).Message().Interface()
		if rule, ok := errors.AsType[*RuleError](apply(t, testMachine(t), c).Rejected); ok && rule.Field == "command" {
			t.Error(rule)
		}
	}
	for _, c := range []Command{new(placementv1.Node), &placementv1.SetPinRequest{Prefix: "\xff"}} {
		if _, err := EncodeCommand(c); err == nil {
			t.Errorf("%T was encoded", c)
		}
	}
}

func TestUpdateNode(t *testing.T) {
	m := testMachine(t)
	before, copied := m.Map(), proto.CloneOf(m.Map())
	res, err := m.Apply(11, 6, encode(t, &placementv1.UpdateNodeCommand{
		Node: 2, Address: new("10.9.9.9:1"), GatewayAddress: new("d:1"),
	}))
	if err != nil || !res.Changed || res.Rejected != nil || res.Map != m.Map() {
		t.Fatalf("got %+v, %v", res, err)
	}
	if n := m.Map().Nodes[1]; n.Address != "10.9.9.9:1" || n.GatewayAddress != "d:1" ||
		n.HttpAddress != "10.0.2.2:7421" || m.Map().Generation != 2 {
		t.Errorf("got node %v at generation %d", n, m.Map().Generation)
	}
	if !proto.Equal(before, copied) {
		t.Error("a published map was modified")
	}
	present := m.Map()
	res, err = m.Apply(12, 6, encode(t, &placementv1.UpdateNodeCommand{Node: 2, GatewayAddress: new("d:1")}))
	if err != nil || res.Changed || res.Rejected != nil || m.Map() != present {
		t.Errorf("repeated command: got %+v, %v; want a no-op", res, err)
	}
	res, err = m.Apply(13, 6, nil)
	if err != nil || res.Changed || res.Map != present || m.Applied() != 13 {
		t.Errorf("empty entry: got %+v, %v, applied %d; want a no-op", res, err, m.Applied())
	}
}

func TestUpdateNodeRejected(t *testing.T) {
	for _, c := range []struct {
		name, want string
		cmd        *placementv1.UpdateNodeCommand
	}{
		{"unknown node", "node must be a node of the cluster", &placementv1.UpdateNodeCommand{Node: 9}},
		{"another's address", "address must be unique; 10.0.2.1:7422 is used by node eu-n1",
			&placementv1.UpdateNodeCommand{Node: 2, Address: new("10.0.2.1:7422")}},
		{"empty address", "address must be host:port", &placementv1.UpdateNodeCommand{Node: 2, Address: new("")}},
		{"port 0", "port from 1 to 65535", &placementv1.UpdateNodeCommand{Node: 2, Address: new("h:0")}},
		{"unspecified", "others can reach", &placementv1.UpdateNodeCommand{Node: 2, HttpAddress: new("[::]:1")}},
	} {
		t.Run(c.name, func(t *testing.T) {
			m := testMachine(t)
			before := m.Map()
			res, err := m.Apply(11, 6, encode(t, c.cmd))
			var rule *RuleError
			if err != nil || !errors.As(res.Rejected, &rule) || !strings.Contains(res.Rejected.Error(), c.want) {
				t.Fatalf("got %+v, %v; want %q", res, err, c.want)
			}
			if m.Map() != before || m.Applied() != 11 {
				t.Error("a rejected command changed the map or did not advance the applied index")
			}
		})
	}
}

// An entry that this build cannot fully decode must return an error and leave the state unchanged.
func TestApplyUndecodableEntry(t *testing.T) {
	good := encode(t, &placementv1.UpdateNodeCommand{Node: 2, GatewayAddress: new("d:1")})
	for name, data := range map[string][]byte{
		"one byte":             {1},
		"unknown command":      {0xfa, 0x07, 0},
		"unknown field":        append(bytes.Clone(good), 0xf8, 0x07, 1),
		"cut":                  good[:len(good)-1],
		"trailing":             append(bytes.Clone(good), 0),
		"unknown nested field": {0x0a, 3, 0xf8, 0x07, 1},
		"two commands":         append(encode(t, &placementv1.RemoveNodeCommand{Node: 1}), good...),
		"length too large":     {0x0a, 100, 0x08, 2},
		"padded integer":       {0x0a, 3, 0x08, 0x82, 0},
		"too long":             make([]byte, MaxCommandBytes+1),
	} {
		m := testMachine(t)
		if _, err := m.Apply(11, 6, data); err == nil || m.Applied() != 10 || m.Map().Generation != 1 {
			t.Errorf("%s: error %v, applied %d", name, err, m.Applied())
		}
	}
	if _, err := testMachine(t).Apply(12, 6, nil); err == nil {
		t.Error("a gap in the log was accepted")
	}
}

func TestSnapshotRoundTrip(t *testing.T) {
	m := testMachine(t)
	snapshot := m.Snapshot()
	hash := m.Hash()
	update := encode(t, &placementv1.UpdateNodeCommand{Node: 1, HttpAddress: new("h:1")})
	if _, err := m.Apply(11, 6, update); err != nil {
		t.Fatal(err)
	}
	if m.Hash() == hash {
		t.Error("the hash is unchanged after an update")
	}
	back, err := Restore(bytes.NewReader(snapshot.Bytes()))
	if err != nil {
		t.Fatal(err)
	}
	if back.Hash() != hash || back.Applied() != 10 || snapshot.Index() != 10 {
		t.Errorf("restored hash %x applied %d", back.Hash(), back.Applied())
	}
	if _, err := back.Apply(11, 6, update); err != nil || back.Hash() != m.Hash() {
		t.Errorf("replicas differ after a restore (%v)", err)
	}
}

func TestSnapshotDamage(t *testing.T) {
	good := testMachine(t).Snapshot().Bytes()
	for i := range good {
		for _, bit := range []byte{1, 0x80} {
			b := bytes.Clone(good)
			b[i] ^= bit
			if _, err := Restore(bytes.NewReader(b)); !errors.Is(err, ErrCorrupt) {
				t.Fatalf("bit %x of byte %d flipped: %v", bit, i, err)
			}
		}
		if _, err := Restore(bytes.NewReader(good[:i])); !errors.Is(err, ErrCorrupt) {
			t.Fatalf("cut at %d: %v", i, err)
		}
	}
	if _, err := Restore(bytes.NewReader(append(bytes.Clone(good), 0))); !errors.Is(err, ErrCorrupt) {
		t.Errorf("a trailing byte: %v", err)
	}
	if _, err := Restore(bytes.NewReader(reseal(good, func(b []byte) { b[4] = 2 }))); !errors.Is(err, ErrNewerFormat) {
		t.Errorf("a newer format: %v", err)
	}
}

// TestReplicasAgree checks that two machines stay equal when one is restored from a snapshot after each
// entry.
func TestReplicasAgree(t *testing.T) {
	str := rapid.Ptr(rapid.SampledFrom([]string{"", "a", "b", "10.0.0.7:1", "10.0.2.1:7422", "x/y"}), true)
	rapid.Check(t, func(rt *rapid.T) {
		a, b := testMachine(t), testMachine(t)
		for i := range rapid.IntRange(1, 20).Draw(rt, "entries") {
			data := encode(t, &placementv1.UpdateNodeCommand{
				Node: rapid.Uint64Range(0, 4).Draw(rt, "node"), Address: str.Draw(rt, "address"),
				HttpAddress: str.Draw(rt, "http"), GatewayAddress: str.Draw(rt, "gateway"),
			})
			ra, ea := a.Apply(uint64(11+i), 6, data)
			rb, eb := b.Apply(uint64(11+i), 6, data)
			if ea != nil || eb != nil || (ra.Rejected == nil) != (rb.Rejected == nil) || a.Hash() != b.Hash() {
				rt.Fatalf("replicas differ: %+v %v, %+v %v", ra, ea, rb, eb)
			}
			if err := Validate(a.Map()); err != nil {
				rt.Fatal(err)
			}
			var err error
			if b, err = Restore(bytes.NewReader(b.Snapshot().Bytes())); err != nil {
				rt.Fatal(err)
			}
		}
	})
}

func FuzzDecodeCommand(f *testing.F) {
	for _, c := range []Command{
		&placementv1.UpdateNodeCommand{
			Node: 2, Address: new("h:1"), HttpAddress: new("h:2"), GatewayAddress: new("h:3"),
		},
		&placementv1.AddNodeCommand{
			Node: &placementv1.Node{
				JoinNonce: 1, Name: "n", Address: "h:1", HttpAddress: "h:2", GatewayAddress: "h:3",
				Region: "eu", Zone: "a",
			}, Replaces: 2,
		},
		&placementv1.RemoveNodeCommand{Node: 300},
		&placementv1.SetNodeStateRequest{Node: 2, State: placementv1.NodeState_NODE_STATE_DRAINING},
		&placementv1.AddFirstShardCommand{Node: 1}, Request{1, 2}.Entry(&placementv1.RemovePinRequest{Prefix: "a"}),
		&placementv1.RecoverShardCommand{Shard: 1, Replica: 2, UnixUs: 3},
		&placementv1.EndAssignmentCommand{Shard: 1, Assignment: 2}, &placementv1.RemovePinRequest{},
		&placementv1.PromotePinCommand{
			Request:    &placementv1.PromotePinRequest{Prefix: "a", Region: "eu", Actor: "ann", Reason: "why"},
			FromShards: []uint32{1}, UnixUs: 4,
		},
		&placementv1.SetPinRequest{
			Prefix: "a", Region: "eu", Fallbacks: &placementv1.Fallbacks{Regions: []string{"us"}},
			Automatic: new(false), Actor: "ann", Reason: "why",
		}, &placementv1.SetPinRequest{},
		&placementv1.SetPinRequest{Fallbacks: &placementv1.Fallbacks{Regions: []string{}}},
		balanceUpdate(&placementv1.Balance{
			PausedBy: "", PauseReason: "why", ReplaceAfterMs: 0, MaxIncomingPerNode: 1, MaxOperators: 2, Replicas: 3,
		}),
		&placementv1.BeginMoveCommand{
			Shard: 3, Leave: []uint64{4}, Join: []uint64{5}, Reason: "why", Actor: "ann", StartedUnixMs: 1 << 40,
		},
		&placementv1.EndMoveCommand{
			Operator: 1, Removed: []uint64{2, 3},
		}, &placementv1.CancelOperatorRequest{Operator: 1, Reason: "why"}, balanceUpdate(&placementv1.Balance{
			PausedBy: "ann", MaxOperators: 7,
		}),
		&placementv1.BeginMigrationCommand{
			Kind: 1, FromShard: 1, ToShard: 2,
			Names: EncodeSelectors([]shard.Selector{{Prefix: "a", Excluded: []string{"ab"},
				HashLast: 1 << 63}}), BootstrapNode: 1, Reason: "why", Actor: "ann", StartedUnixMs: 1 << 40,
		},
		&placementv1.RecordMigrationCommand{
			Migration: 1, Moved: EncodeSelectors([]shard.Selector{{HashFirst: 7, HashLast: 9}}), Completed: true,
		},
	} {
		checkRoundTrip(f, c)
		f.Add(encode(f, c))
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		if c, err := DecodeCommand(data); err == nil {
			checkRoundTrip(t, c)
		}
	})
}

func checkRoundTrip(t testing.TB, c Command) {
	want := proto.CloneOf(entryOf(c))
	want.Proposer = max(want.Proposer, 1)
	if got, err := DecodeCommand(encode(t, c)); err != nil || !proto.Equal(got, want) {
		t.Errorf("round trip: got %#v, %v; want %#v", got, err, c)
	}
}

func FuzzRestore(f *testing.F) {
	f.Add(testMachine(f).Snapshot().Bytes())
	f.Fuzz(func(t *testing.T, data []byte) {
		if len(data) < snapshotHead+snapshotTail {
			return
		}
		m, err := Restore(bytes.NewReader(reseal(data, func([]byte) {})))
		if err != nil && !errors.Is(err, ErrCorrupt) && !errors.Is(err, ErrNewerFormat) {
			t.Fatal(err)
		}
		if err == nil {
			if err := Validate(m.Map()); err != nil {
				t.Errorf("an invalid map was loaded: %v", err)
			}
		}
	})
}

// migration returns a migration of all names that the source shard owns.
func migration(m *placementv1.Map, id uint64, from, to uint32) *placementv1.Migration {
	return &placementv1.Migration{Id: id, FromShard: from, ToShard: to, Names: ShardByID(m, from).Owns}
}

func TestValidate(t *testing.T) {
	for name, damage := range map[string]func(*placementv1.Map){
		"cluster id":       func(m *placementv1.Map) { m.ClusterId = "x" },
		"generation":       func(m *placementv1.Map) { m.Generation = 0 },
		"no nodes":         func(m *placementv1.Map) { m.Nodes = nil },
		"node order":       func(m *placementv1.Map) { m.Nodes[0], m.Nodes[1] = m.Nodes[1], m.Nodes[0] },
		"node id":          func(m *placementv1.Map) { m.NextNodeId = 3 },
		"no meta shard":    func(m *placementv1.Map) { m.Shards = m.Shards[1:] },
		"meta owns":        func(m *placementv1.Map) { m.Shards[0].Owns = m.Shards[1].Owns },
		"shard id":         func(m *placementv1.Map) { m.NextShardId = 4 },
		"shard region":     func(m *placementv1.Map) { m.Shards[1].Region = "us" },
		"no replicas":      func(m *placementv1.Map) { m.Shards[1].Replicas = nil },
		"replica id again": func(m *placementv1.Map) { m.Shards[1].Replicas[0].Id = 1 },
		"replica id":       func(m *placementv1.Map) { m.NextReplicaId-- },
		"replica twice":    func(m *placementv1.Map) { m.Shards[1].Replicas[0].Node = m.Shards[1].Replicas[1].Node },
		"replica nowhere":  func(m *placementv1.Map) { m.Shards[1].Replicas[0].Node = 77 },
		"range":            func(m *placementv1.Map) { m.Shards[2].Owns[0].HashLast = 0 },
		"no pins":          func(m *placementv1.Map) { m.Pins = nil },
		"nonces":           func(m *placementv1.Map) { m.Nodes[0].JoinNonce, m.Nodes[1].JoinNonce = 1, 1 },
		"operator id":      func(m *placementv1.Map) { m.Operators = []*placementv1.Operator{{Id: 1}} },
		"operators of one shard": func(m *placementv1.Map) {
			m.NextOperatorId, m.Operators = 3, []*placementv1.Operator{{Id: 1}, {Id: 2}}
		},
		"new replica is not a learner": func(m *placementv1.Map) {
			m.NextOperatorId, m.Operators = 2, []*placementv1.Operator{{Id: 1, NewReplicas: []uint64{1}}}
		},
		"old replica is not listed": func(m *placementv1.Map) {
			m.NextOperatorId, m.Operators = 2, []*placementv1.Operator{{Id: 1, OldReplicas: []uint64{9}}}
		},
		"migration id": func(m *placementv1.Map) { m.Migrations = []*placementv1.Migration{migration(m, 1, 1, 2)} },
		"migration with an operator's id": func(m *placementv1.Map) {
			m.NextOperatorId, m.Operators, m.Migrations = 2, []*placementv1.Operator{{Id: 1}},
				[]*placementv1.Migration{migration(m, 1, 1, 2)}
		},
		"migration within a shard": func(m *placementv1.Map) {
			m.NextOperatorId, m.Migrations = 2, []*placementv1.Migration{migration(m, 1, 1, 1)}
		},
		"migration to the meta shard": func(m *placementv1.Map) {
			m.NextOperatorId, m.Migrations = 2, []*placementv1.Migration{migration(m, 1, 1, 0)}
		},
		"migration to nowhere": func(m *placementv1.Map) {
			m.NextOperatorId, m.Migrations = 2, []*placementv1.Migration{migration(m, 1, 1, 77)}
		},
		"two migrations of a shard": func(m *placementv1.Map) {
			m.NextOperatorId, m.Migrations = 3, []*placementv1.Migration{migration(m, 1, 1, 2), migration(m, 2, 3, 2)}
		},
		"migration of others' names": func(m *placementv1.Map) {
			m.NextOperatorId, m.Migrations = 2, []*placementv1.Migration{migration(m, 1, 1, 2)}
			m.Migrations[0].Names = m.Shards[3].Owns
		},
		"migration of nothing": func(m *placementv1.Map) {
			m.NextOperatorId, m.Migrations = 2, []*placementv1.Migration{{Id: 1, FromShard: 1, ToShard: 2}}
		},
		"pause": func(m *placementv1.Map) {
			m.Settings = balanceUpdate(&placementv1.Balance{PausedBy: "a\x00"}).Settings
		},
		"pin region": func(m *placementv1.Map) { m.Pins[0].Region = "us" },
	} {
		m := proto.CloneOf(testMachine(t).Map())
		damage(m)
		var rule *RuleError
		if err := Validate(m); !errors.As(err, &rule) {
			t.Errorf("%s: got %v", name, err)
		}
	}
}

// reseal modifies a snapshot and recomputes its checksum, to reach the validation that follows the checksum.
func reseal(snapshot []byte, change func([]byte)) []byte {
	b := bytes.Clone(snapshot)
	change(b)
	n := len(b) - snapshotTail
	binary.BigEndian.PutUint64(b[n:], xxhash.Sum64(b[:n]))
	return b
}
