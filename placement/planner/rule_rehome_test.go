package planner

import (
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/placement"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

// TestRehome checks that rehoming acts on behalf of the pin's actor, creates a shard in a region without one,
// and is canceled when the pin changes.
func TestRehome(t *testing.T) {
	c := cluster{nodes: 3, shards: 8}
	join := []placement.Command{
		placement.AddNode{Nonce: 1, Name: "u1", Address: "u1:1", Region: "us", Zone: "a"},
		placement.AddNode{Nonce: 2, Name: "u2", Address: "u2:1", Region: "us", Zone: "b"},
		placement.AddNode{Nonce: 3, Name: "u3", Address: "u3:1", Region: "us", Zone: "c"},
	}
	with := func(more ...placement.Command) ClusterState {
		return c.state(t, 2*time.Minute, append(join, more...)...)
	}
	pin := placement.SetPin{Prefix: "pay/", Region: "us", Actor: "ann", Reason: "the tills are there"}

	p := with(pin)
	plan := Make(p)
	if len(plan.Migrations) != 1 || plan.Migrations[0].To != 0 ||
		placement.NodeByID(p.Map, plan.Migrations[0].BootstrapNode).Region != "us" ||
		plan.Migrations[0].Actor != "ann" {
		t.Fatalf("want one migration to a new shard in us, got: %s", plan.Describe(p.Map))
	}
	begin := plan.Migrations[0].BeginMigration
	p = with(pin, begin)
	if plan = Make(p); len(plan.Migrations) > 0 {
		t.Errorf("want no migration while the only destination is busy, got: %s", plan.Describe(p.Map))
	}
	p = with(pin, begin, placement.SetPin{Prefix: "pay/", Region: "eu", Actor: "ann"})
	if plan = Make(p); len(plan.Cancels) != 1 || plan.Cancels[0].Operator != 1 {
		t.Errorf("want a cancellation after the pin changed back, got: %s", plan.Describe(p.Map))
	}

	paused := placement.UpdateBalance{PausedBy: new("bob")}
	own := placement.SetPin{Prefix: "pay/", Region: "us", Automatic: new(true)}
	for i, c := range []struct {
		commands []placement.Command
		by       string
		begins   bool
	}{
		{[]placement.Command{pin, paused}, "ann", true},
		{[]placement.Command{own}, "", true},
		{[]placement.Command{own, paused}, "", false},
		{[]placement.Command{placement.SetPin{Region: "us"}, paused}, "init", true},
	} {
		p := with(c.commands...)
		if plan := Make(p); (len(plan.Migrations) == 1) != c.begins || c.begins && plan.Migrations[0].Actor != c.by {
			t.Errorf("%d: %s", i, plan.Describe(p.Map))
		}
	}
}

// TestHomesShareTheHashes checks that each destination shard receives its own hash range, up to the
// concurrency limit.
func TestHomesShareTheHashes(t *testing.T) {
	var infos []placement.NodeInfo
	for _, name := range []string{"e1", "e2", "e3", "u1", "u2", "u3"} {
		infos = append(infos, placement.NodeInfo{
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
		t.Fatalf("planned: %s", plan.Describe(m))
	}
	for _, h := range plan.Migrations {
		if h.To != h.From+6 || h.Kind != placementv1.MigrationKind_MIGRATION_KIND_HOME || len(h.Names) != 1 {
			t.Errorf("planned: %+v", h)
		}
	}
}

// TestRehomeNeedsReplicas checks that a region that cannot host the destination's replicas gets one note and no
// migration.
func TestRehomeNeedsReplicas(t *testing.T) {
	p := cluster{nodes: 3, shards: 8}.state(t, 2*time.Minute,
		placement.AddNode{Nonce: 1, Name: "u1", Address: "u1:1", Region: "us", Zone: "a"},
		placement.AddNode{Nonce: 2, Name: "u2", Address: "u2:1", Region: "us", Zone: "b"},
		placement.SetPin{Prefix: "pay/", Region: "us", Actor: "ann"})
	plan := Make(p)
	if text := plan.Describe(p.Map); len(plan.Migrations) > 0 || strings.Count(text, "too few of its nodes") != 1 {
		t.Errorf("planned: %s", text)
	}
}
