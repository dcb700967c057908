package placement

import (
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

// TestRecoverShard checks that the survivor becomes the only replica under a new ID, that the shard's
// operator is stopped, and that recovering the meta shard advances the map's counters.
func TestRecoverShard(t *testing.T) {
	nodes := []*placementv1.Node{{Name: "n1", Address: "h1:1", Region: "eu", Zone: "a"}, {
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
		r, err := machine.Apply(machine.Applied()+1, 1, encode(t, c))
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
	if r := apply(&placementv1.BeginMoveCommand{Shard: 1, Leave: []uint64{leaves.Id}, Join: []uint64{free},
		Actor: "ops"}); r.Rejected != nil {
		t.Fatal(r.Rejected)
	}
	chosen := s.Replicas[1]
	before := machine.Map()
	r := apply(&placementv1.RecoverShardCommand{Shard: 1, Replica: chosen.Id})
	if r.Rejected != nil || !r.Changed {
		t.Fatalf("RecoverShard: got %+v, want a change", r)
	}
	got := r.Map.Shards[1].Replicas
	if len(got) != 1 || got[0].Id != before.NextReplicaId || got[0].Node != chosen.Node ||
		got[0].RecoveredFrom != chosen.Id || OperatorOf(r.Map, 1) != nil {
		t.Errorf("got replicas %v and operators %v, want only the survivor under a new ID", got, r.Map.Operators)
	}
	if r := apply(&placementv1.RecoverShardCommand{Shard: 1, Replica: chosen.Id}); r.Rejected != nil || r.Changed {
		t.Errorf("repeated command: got %+v, want a no-op", r)
	}
	for _, c := range []*placementv1.RecoverShardCommand{
		{Shard: 9, Replica: 1}, {Shard: 2, Replica: chosen.Id}, {Shard: 1},
	} {
		if r := apply(c); r.Rejected == nil {
			t.Errorf("%+v was not rejected", c)
		}
	}

	m := machine.Map()
	own := m.Shards[0].Replicas[2]
	next, err := RecoverMeta(m, own.Id, 1, time.Time{})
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
	if _, err := RecoverMeta(m, 12345, 1, time.Time{}); err == nil {
		t.Error("RecoverMeta accepted an unknown replica")
	}
}

// TestRecoverDuringMigration checks when the shards of a migration restart.
func TestRecoverDuringMigration(t *testing.T) {
	var machine *Machine
	apply := func(c Command) *placementv1.Map {
		t.Helper()
		if r, err := machine.Apply(machine.Applied()+1, 1, encode(t, c)); err != nil || r.Rejected != nil {
			t.Fatalf("%+v: %v, %v", c, err, r.Rejected)
		}
		return machine.Map()
	}
	begin := func(to uint32) *placementv1.Migration {
		first, err := InitialMap("00112233445566778899aabbccddeeff", []*placementv1.Node{
			{Name: "n1", Address: "h1:1", Region: "eu"}, {Name: "n2", Address: "h2:1", Region: "eu"},
			{Name: "n3", Address: "h3:1", Region: "eu"},
		}, 2, 0)
		if err != nil {
			t.Fatal(err)
		}
		machine, _ = NewMachine(first, 1)
		return apply(&placementv1.BeginMigrationCommand{
			Kind: placementv1.MigrationKind_MIGRATION_KIND_SPLIT, FromShard: 1, ToShard: to, BootstrapNode: 1,
			Names: first.Shards[1].Owns, Actor: "ops",
		}).Migrations[0]
	}
	lose := func(id uint32) *placementv1.Map {
		return apply(&placementv1.RecoverShardCommand{Shard: id, Replica: ShardByID(machine.Map(), id).Replicas[0].Id})
	}
	restarted := func(id uint32) bool { return ShardByID(machine.Map(), id).Replicas[0].RecoveredFrom != 0 }

	for _, order := range [][]uint32{{1}, {2}, {1, 2}, {2, 1}} {
		mig := begin(2)
		for _, id := range order {
			lose(id)
			// A report from before the recovery has no effect.
			m := apply(&placementv1.RecordMigrationCommand{
				Migration: mig.Id, Moved: EncodeSelectors(DecodeSelectors(mig.Names)), Completed: true,
			})
			if len(m.Migrations) == 0 || len(ShardByID(m, id).Replicas) != 1 || restarted(id) != (id != order[0]) {
				t.Fatalf("order %v, after the recovery of shard %d: %v", order, id, m)
			}
			mig = m.Migrations[0]
		}
		if leading, other := LeadingShard(mig); other != order[0] || leading == other || mig.CancelReason == "" {
			t.Errorf("order %v: shard %d leads %v", order, leading, mig)
		}
		if before := machine.Map(); lose(order[0]).Generation != before.Generation {
			t.Errorf("order %v: a repeated command changed the map", order)
		}
		apply(&placementv1.RecordMigrationCommand{Migration: mig.Id, Completed: true})
		if !restarted(order[0]) {
			t.Errorf("order %v: the end of the migration did not restart shard %d", order, order[0])
		}
	}

	begin(0)
	if m := lose(1); !restarted(1) || len(m.Migrations) > 0 || len(m.Shards) != 3 {
		t.Errorf("the recovery waits for a destination that has only its bootstrap replica: %v", m)
	}
}
