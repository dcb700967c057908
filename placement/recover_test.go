package placement

import (
	"testing"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

// TestRecoverShard checks that the survivor becomes the only replica under a new ID, that the shard's
// operator and migration are stopped, and that recovering the meta shard advances the map's counters.
func TestRecoverShard(t *testing.T) {
	nodes := []NodeInfo{{Name: "n1", Address: "h1:1", Region: "eu", Zone: "a"}, {
		Name: "n2", Address: "h2:1", Region: "eu", Zone: "b",
	},
		{Name: "n3", Address: "h3:1", Region: "eu", Zone: "c"}, {Name: "n4", Address: "h4:1", Region: "eu", Zone: "a"}}
	first, err := InitialMap("00112233445566778899aabbccddeeff", nodes, 2, 0)
	if err != nil {
		t.Fatal(err)
	}
	machine, err := NewMachine(first, 1)
	if err != nil {
		t.Fatal(err)
	}
	apply := func(c Command) Result {
		t.Helper()
		r, err := machine.Apply(machine.Applied()+1, 1, EncodeCommand(c))
		if err != nil {
			t.Fatal(err)
		}
		return r
	}
	s := first.Shards[1]
	var free uint64
	for _, n := range first.Nodes {
		has := false
		for _, r := range s.Replicas {
			has = has || r.Node == n.Id
		}
		if !has {
			free = n.Id
		}
	}
	leaves := s.Replicas[0]
	for _, r := range s.Replicas {
		if NodeByID(first, r.Node).Zone == NodeByID(first, free).Zone {
			leaves = r
		}
	}
	if r := apply(BeginMove{Shard: 1, Leave: []uint64{leaves.Id}, Join: []uint64{free},
		Actor: "ops"}); r.Rejected != nil {
		t.Fatal(r.Rejected)
	}
	if r := apply(BeginMigration{Kind: placementv1.MigrationKind_MIGRATION_KIND_MERGE, From: 2, To: 1,
		Names: Selectors(first.Shards[2]), Actor: "ops"}); r.Rejected != nil {
		t.Fatal(r.Rejected)
	}
	chosen := s.Replicas[1]
	before := machine.Map()
	r := apply(RecoverShard{Shard: 1, Replica: chosen.Id})
	if r.Rejected != nil || !r.Changed {
		t.Fatalf("RecoverShard: got %+v, want a change", r)
	}
	got := r.Map.Shards[1].Replicas
	if len(got) != 1 || got[0].Id != before.NextReplicaId || got[0].Node != chosen.Node ||
		got[0].RecoveredFrom != chosen.Id || OperatorOf(r.Map, 1) != nil {
		t.Errorf("got replicas %v and operators %v, want only the survivor under a new ID", got, r.Map.Operators)
	}
	if h := MigrationOf(r.Map, 1); h == nil || h.CancelReason == "" || MigrationOf(before, 1).CancelReason != "" {
		t.Errorf("the migration was not canceled: %v", h)
	}
	if r := apply(RecoverShard{Shard: 1, Replica: chosen.Id}); r.Rejected != nil || r.Changed {
		t.Errorf("repeated command: got %+v, want a no-op", r)
	}
	for _, c := range []RecoverShard{{Shard: 9, Replica: 1}, {Shard: 2, Replica: chosen.Id}, {Shard: 1}} {
		if r := apply(c); r.Rejected == nil {
			t.Errorf("%+v was not rejected", c)
		}
	}

	m := machine.Map()
	own := m.Shards[0].Replicas[2]
	next, err := RecoverMeta(m, own.Id)
	if err != nil {
		t.Fatal(err)
	}
	if r := next.Shards[0].Replicas; len(r) != 1 || r[0].RecoveredFrom != own.Id ||
		r[0].Id < m.NextReplicaId+recoveryCounterGap {
		t.Errorf("got meta replicas %v, want only the survivor under a new ID", r)
	}
	if next.Generation < m.Generation+recoveryCounterGap || next.NextNodeId < m.NextNodeId+recoveryIDGap ||
		len(m.Shards[0].Replicas) != 3 {
		t.Errorf("got %v, want counters far above those of the unmodified %v", next, m)
	}
	if _, err := RecoverMeta(m, 12345); err == nil {
		t.Error("RecoverMeta accepted an unknown replica")
	}
}
