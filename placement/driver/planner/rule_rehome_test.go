package planner

import (
	"strings"
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
)

// TestRehome checks that rehoming acts on behalf of the pin's actor, creates a shard in a region without one,
// and is canceled when the pin changes.
func TestRehome(t *testing.T) {
	c := cluster{nodes: 3, shards: 8}
	join := []placement.Command{
		&placementv1.AddNodeCommand{
			Node: &placementv1.Node{JoinNonce: 1, Name: "u1", Address: "u1:1", Region: "us", Zone: "a"},
		},
		&placementv1.AddNodeCommand{
			Node: &placementv1.Node{JoinNonce: 2, Name: "u2", Address: "u2:1", Region: "us", Zone: "b"},
		},
		&placementv1.AddNodeCommand{
			Node: &placementv1.Node{JoinNonce: 3, Name: "u3", Address: "u3:1", Region: "us", Zone: "c"},
		},
	}
	with := func(more ...placement.Command) ClusterState {
		return c.state(t, 2*time.Minute, append(join, more...)...)
	}
	pin := &placementv1.SetPinRequest{Prefix: "pay/", Region: "us", Actor: "ann", Reason: "the tills are there"}

	p := with(pin)
	plan := Make(p)
	if len(plan.Migrations) != 1 || plan.Migrations[0].ToShard != 0 ||
		placement.NodeByID(p.Map, plan.Migrations[0].BootstrapNode).Region != "us" ||
		plan.Migrations[0].Actor != "ann" {
		t.Fatalf("want one migration to a new shard in us, got: %s", describe(plan))
	}
	begin := plan.Migrations[0].BeginMigrationCommand
	p = with(pin, begin)
	if plan = Make(p); len(plan.Migrations) > 0 {
		t.Errorf("want no migration while the only destination is busy, got: %s", describe(plan))
	}
	p = with(pin, begin, &placementv1.SetPinRequest{Prefix: "pay/", Region: "eu", Actor: "ann"})
	if plan = Make(p); len(plan.Cancels) != 1 || plan.Cancels[0].Operator != 1 {
		t.Errorf("want a cancellation after the pin changed back, got: %s", describe(plan))
	}

	paused := balanceUpdate(&placementv1.Balance{PausedBy: "bob"})
	own := &placementv1.SetPinRequest{Prefix: "pay/", Region: "us", Automatic: new(true)}
	for i, c := range []struct {
		commands []placement.Command
		by       string
		begins   bool
	}{
		{[]placement.Command{pin, paused}, "ann", true},
		{[]placement.Command{own}, "", true},
		{[]placement.Command{own, paused}, "", false},
		{[]placement.Command{&placementv1.SetPinRequest{Region: "us"}, paused}, "init", true},
	} {
		p := with(c.commands...)
		if plan := Make(p); (len(plan.Migrations) == 1) != c.begins || c.begins && plan.Migrations[0].Actor != c.by {
			t.Errorf("%d: %s", i, describe(plan))
		}
	}
}

// TestHomesShareTheHashes checks that each destination shard receives its own hash range, up to the
// concurrency limit.
func TestHomesShareTheHashes(t *testing.T) {
	var infos []*placementv1.Node
	for _, name := range []string{"e1", "e2", "e3", "u1", "u2", "u3"} {
		infos = append(infos, &placementv1.Node{
			Name: name, Address: name + ":1", Region: map[byte]string{'e': "eu", 'u': "us"}[name[0]],
		})
	}
	m, err := placement.InitialMap("00112233445566778899aabbccddeeff", infos, 6, 0)
	if err != nil {
		t.Fatal(err)
	}
	m.Pins[0].Region = "us"
	p := cluster{}.watch(t, m, 2*time.Minute)
	plan := Make(p)
	if len(plan.Migrations) != maxRehomingsPerRegionPair {
		t.Fatalf("planned: %s", describe(plan))
	}
	for _, h := range plan.Migrations {
		if h.ToShard != h.FromShard+6 || h.Kind != placementv1.MigrationKind_MIGRATION_KIND_HOME || len(h.Names) != 1 {
			t.Errorf("planned: %+v", h)
		}
	}
}

// TestRehomeNeedsReplicas checks that a region that cannot host the destination's replicas gets one note and no
// migration.
func TestRehomeNeedsReplicas(t *testing.T) {
	p := cluster{nodes: 3, shards: 8}.state(t, 2*time.Minute,
		&placementv1.AddNodeCommand{
			Node: &placementv1.Node{JoinNonce: 1, Name: "u1", Address: "u1:1", Region: "us", Zone: "a"},
		},
		&placementv1.AddNodeCommand{
			Node: &placementv1.Node{JoinNonce: 2, Name: "u2", Address: "u2:1", Region: "us", Zone: "b"},
		},
		&placementv1.SetPinRequest{Prefix: "pay/", Region: "us", Actor: "ann"})
	plan := Make(p)
	if text := describe(plan); len(plan.Migrations) > 0 || strings.Count(text, "too few of its nodes") != 1 {
		t.Errorf("planned: %s", text)
	}
}
