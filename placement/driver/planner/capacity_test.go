package planner

import (
	"strings"
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/load"
)

// uniform returns a cluster with two million holds and 28,000 acquires/s, spread evenly over its lock shards.
func uniform(nodes, shards int) cluster {
	rate := func(s uint32) float64 { return 28_000 / float64(shards) * indicator(s != 0) }
	return cluster{nodes: nodes, shards: shards, holds: uint64(2_000_000 / shards), rate: rate,
		heat: func(s uint32) (float64, float64, float64) { return rate(s), 0, 0 }}
}

func TestUniformLoadChangesNothing(t *testing.T) {
	for _, nodes := range []int{1, 3, 4, 5} {
		for _, shards := range []int{placement.DefaultShards(make([]*placementv1.Node, nodes)), 16} {
			// No node is steady yet at 20 s.
			for _, age := range []time.Duration{20 * time.Second, 3 * time.Minute} {
				p := uniform(nodes, shards).state(t, age)
				if plan := Make(p); len(plan.Migrations)+len(plan.Transfers) > 0 {
					t.Errorf("%d nodes, %d shards, after %v:\n%s", nodes, shards, age, describe(plan))
				}
			}
		}
	}
}

// A restart leaves leaders uneven for a while, which leader transfers correct without a split.
func TestRestartCausesNoSplit(t *testing.T) {
	for _, shards := range []int{5, 10} {
		for _, silent := range []map[uint64]time.Duration{nil, {5: 0}} {
			c := uniform(5, shards)
			c.silent = silent
			c.lead = func(s *placementv1.Shard) uint64 { return min(4, placement.PreferredLeader(s)) }
			p := c.state(t, 2*time.Minute)
			if plan := Make(p); len(plan.Migrations) > 0 {
				t.Errorf("%d shards, down %v:\n%s", shards, silent, describe(plan))
			}
		}
	}
}

func TestLargeShardsSplitOneAtATime(t *testing.T) {
	c := cluster{nodes: 3, shards: 3, holds: 1_000_001}
	p := c.state(t, time.Minute)
	plan := Make(p)
	if len(plan.Migrations) != 1 || plan.Migrations[0].Rule != "large-shard" {
		t.Fatalf("want one split for size, got:\n%s", describe(plan))
	}
	p = c.state(t, time.Minute, plan.Migrations[0].BeginMigrationCommand)
	if plan := Make(p); len(plan.Migrations) > 0 {
		t.Errorf("second split while one is in flight:\n%s", describe(plan))
	}
}

func TestOverloadPausesOptionalChanges(t *testing.T) {
	const end = 2 * time.Minute
	skewed := uniform(3, 6)
	skewed.lead = func(*placementv1.Shard) uint64 { return 1 }
	hot := uniform(3, 1)
	hot.holds = 0
	join := &placementv1.AddNodeCommand{
		Node: &placementv1.Node{JoinNonce: 1, Name: "n04", Address: "n4:1", Region: "eu", Zone: "a"},
	}
	for name, c := range map[string]struct {
		cluster
		commands []placement.Command
	}{
		"split for load":  {cluster: hot},
		"split for size":  {cluster: cluster{nodes: 3, shards: 3, holds: 1_000_001}},
		"leader transfer": {cluster: skewed},
		"replica move":    {uniform(3, 6), []placement.Command{join}},
	} {
		c.overloaded = map[uint64]time.Duration{2: end, 3: end}
		for _, after := range []time.Duration{0, load.OverloadCooldown / 2, load.OverloadCooldown} {
			p := c.state(t, end+after, c.commands...)
			plan, want := Make(p), after < load.OverloadCooldown
			paused, text := len(plan.Migrations)+len(plan.Moves)+len(plan.Transfers) == 0, describe(plan)
			if paused != want || strings.Contains(text, "overloaded") != want {
				t.Errorf("%s, %v after the overload: want paused=%t, got:\n%s", name, after, want, text)
			}
		}
	}
}
