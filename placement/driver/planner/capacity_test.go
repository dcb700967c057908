package planner

import (
	"strings"
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/load"
)

// uniform returns a cluster with two million holds and 28,000 acquires/s, spread evenly over its lock shards. That
// load is just more than one node can lead.
func uniform(nodes, shards int) cluster {
	rate := func(s uint32) float64 { return 28_000 / float64(shards) * indicator(s != 0) }
	return cluster{nodes: nodes, shards: shards, holds: uint64(2_000_000 / shards), rate: rate,
		capacity: 50_000,
		heat:     func(s uint32) (float64, float64, float64) { return rate(s), 0, 0 }}
}

// TestUniformLoadCausesNoSplit checks that transfers alone handle a load that no single shard dominates.
func TestUniformLoadCausesNoSplit(t *testing.T) {
	for _, nodes := range []int{1, 3, 4, 5} {
		for _, shards := range []int{placement.DefaultShards(make([]*placementv1.Node, nodes)), 16} {
			// No node is steady yet at 20 s.
			for _, age := range []time.Duration{20 * time.Second, 3 * time.Minute} {
				p := uniform(nodes, shards).state(t, age)
				if plan := Make(p); len(plan.Migrations) > 0 {
					t.Errorf("%d nodes, %d shards, after %v:\n%s", nodes, shards, age, describe(plan))
				}
			}
		}
	}
}

func TestOverloadedLeaderIsSplit(t *testing.T) {
	c := uniform(3, 1)
	c.holds, c.overloaded = 0, map[uint64]time.Duration{1: time.Hour}
	if plan := Make(c.state(t, 2*time.Minute)); len(plan.Migrations) != 1 {
		t.Errorf("want a split, got:\n%s", describe(plan))
	}
}

// TestSplitNeedsBusyWorkerAndSpareCPU checks B10.
func TestSplitNeedsBusyWorkerAndSpareCPU(t *testing.T) {
	for _, c := range []struct {
		name           string
		nodes, workers int
		capacity       float64
		base           map[uint64]float64
		want           bool
	}{
		{"busy worker", 3, 1, 56_000, nil, true},
		{"worker with room", 3, 1, 80_000, nil, false},
		{"busy gateway", 3, 1, 200_000, map[uint64]float64{1: 0.9}, false},
		{"no spare CPU", 3, 1, 56_000, map[uint64]float64{2: 0.8, 3: 0.8}, false},
		{"only one worker", 1, 1, 56_000, nil, false},
		{"idle workers of the same node", 1, 4, 56_000, nil, true},
	} {
		cl := uniform(c.nodes, 1)
		cl.holds, cl.workers, cl.capacity, cl.base = 0, c.workers, c.capacity, c.base
		if plan := Make(cl.state(t, 2*time.Minute)); (len(plan.Migrations) > 0) != c.want {
			t.Errorf("%s: want split=%t, got:\n%s", c.name, c.want, describe(plan))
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
	join := &placementv1.AddNodeCommand{
		Node: &placementv1.Node{JoinNonce: 1, Name: "n04", Address: "n4:1", Region: "eu", Zone: "a"},
	}
	for name, c := range map[string]struct {
		cluster
		commands []placement.Command
	}{
		"split for size":  {cluster: cluster{nodes: 3, shards: 3, holds: 1_000_001}},
		"leader transfer": {cluster: uniform(3, 6)},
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
