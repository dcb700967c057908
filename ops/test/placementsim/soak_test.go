package placementsim

import (
	"flag"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/placement"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

var (
	seeds = flag.Int("seeds", 5, "how many runs TestSoak makes")
	first = flag.Uint64("first", 1, "seed of its first run")
)

// noise is a number from 0 to 1 that follows from a shard and a second.
func noise(shard uint32, now time.Duration) float64 {
	c := Cluster{random: uint64(shard)<<32 + uint64(now/time.Second)}
	return float64(c.rand(1000)) / 1000
}

// TestSoak lets fate and people do to a cluster what they like, for an hour in
// which one answer in ten is lost. After that, and some time in health, nothing may
// be left over: no operator, no member too many or too few, no leader where none
// should be, and no further change.
func TestSoak(t *testing.T) {
	for seed := *first; seed < *first+uint64(*seeds); seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) { soak(t, seed) })
	}
}

func soak(t *testing.T, seed uint64) {
	fate := Cluster{random: seed}
	shards := 1 + fate.rand(40)
	load := func(shard uint32, now time.Duration, _ uint64, _ time.Duration) float64 {
		if shard > uint32(shards) {
			return 0 // it has none of the names that there are at first
		}
		rate := float64(shard * 7919 % 10 * 100)
		if now < time.Hour {
			rate *= 0.5 + noise(shard, now)
		}
		return rate
	}
	var fights []Fight
	c, err := New(Config{Nodes: map[string]int{"eu": 3 + fate.rand(5), "us": 3}, Shards: shards, Seed: seed, Load: load, LostAnswers: 10,
		Shares: map[string]float64{"a/": 0.2, "b/": 0.4},
		Fights: func(time.Duration) []Fight { return fights }})
	if err != nil {
		t.Fatal(err)
	}
	var story []string
	tell := func(format string, args ...any) {
		story = append(story, fmt.Sprintf("%v ", c.Now())+fmt.Sprintf(format, args...))
	}
	defer func() {
		if t.Failed() {
			t.Logf("what happened:\n%s\n\nwhat it did:\n%s", strings.Join(story, "\n"), strings.Join(c.Events, "\n"))
		}
	}()
	any := func() uint64 { return c.Map().Nodes[fate.rand(len(c.Map().Nodes))].Id }
	for c.Now() < time.Hour {
		c.Run(time.Duration(fate.rand(120)) * time.Second)
		switch n := any(); fate.rand(13) {
		case 0, 1:
			tell("kill %d", n)
			c.Kill(n)
		case 2, 3, 4:
			for _, n := range c.Map().Nodes {
				if !c.up(n.Id) {
					tell("start %d", n.Id)
					c.Start(n.Id)
					break
				}
			}
		case 5:
			if len(c.Map().Nodes) < 12 {
				tell("join: %v", c.Join("eu", string(rune('a'+fate.rand(3)))))
			}
		case 6:
			state := placementv1.NodeState(1 + fate.rand(3))
			tell("%v %d: %v", state, n, c.Apply(placement.SetNodeState{Node: n, State: state}))
		case 7:
			who := []string{"", "ann"}[fate.rand(2)]
			tell("paused by %q: %v", who, c.Apply(placement.UpdateBalance{PausedBy: &who}))
		case 8:
			if ops := c.Map().Operators; len(ops) > 0 {
				o := ops[fate.rand(len(ops))]
				tell("cancel %v: %v", o, c.Apply(placement.CancelOperator{Operator: o.Id, Reason: "fate"}))
			}
			for _, h := range c.Map().Migrations {
				tell("cancel %v: %v", h, c.Apply(placement.CancelOperator{Operator: h.Id, Reason: "fate"}))
				break
			}
		case 9, 10:
			prefix, region := []string{"", "a/", "a/b", "b/"}[fate.rand(4)], []string{"eu", "us"}[fate.rand(2)]
			if fate.rand(3) == 0 {
				tell("unpin %q: %v", prefix, c.Apply(placement.RemovePin{Prefix: prefix}))
			} else {
				tell("pin %q to %s: %v", prefix, region, c.Apply(placement.SetPin{Prefix: prefix, Region: region, By: "ann"}))
			}
		case 11, 12:
			fights = []Fight{{fmt.Sprint("name", fate.rand(100)), float64(fate.rand(300))}}
			tell("they fight over %v", fights)
		}
	}
	tell("all well")
	fights = nil
	nobody := ""
	_ = c.Apply(placement.UpdateBalance{PausedBy: &nobody})
	for _, n := range slices.Clone(c.Map().Nodes) {
		c.Start(n.Id)
		if n.State == placementv1.NodeState_NODE_STATE_DRAINING {
			_ = c.Apply(placement.SetNodeState{Node: n.Id, State: placementv1.NodeState_NODE_STATE_ACTIVE})
		}
	}
	c.Run(time.Hour)
	for _, v := range c.Result.Violations[:min(5, len(c.Result.Violations))] {
		t.Error(v)
	}
	c.Result.Reset()
	c.Run(time.Hour)
	if r := c.Result; r.Moves+r.Transfers+r.Migrations > 0 || r.Vacant+r.Even > 0 {
		t.Errorf("in full health and under a steady load: %+v", r)
	}
	checkOrder(t, c)
}

// checkOrder: every group has the members that it should have, and nothing is in
// progress.
func checkOrder(t *testing.T, c *Cluster) {
	t.Helper()
	if len(c.Map().Operators) > 0 {
		t.Errorf("left over: %v", c.Map().Operators)
	}
	if strays := placement.Astray(c.Map()); len(strays) > 0 {
		t.Errorf("not at home: %v", strays)
	}
	if len(c.Map().Migrations) > 0 {
		t.Errorf("left over: %v", c.Map().Migrations)
	}
	for _, g := range c.groups {
		if g.gone {
			continue
		}
		s := placement.ShardByID(c.Map(), g.id)
		if got := placement.Selectors(s); !reflect.DeepEqual(got, g.owns) && len(got)+len(g.owns) > 0 {
			t.Errorf("shard %d owns %+v, the map says %+v", g.id, g.owns, got)
		}
		if want := placement.SpreadOf(c.Map(), s.Region, s.Id == 0).Replicas; want != 0 && len(g.members) != want || len(s.Replicas) != len(g.members) {
			t.Errorf("shard %d has %d members, the map lists %d, %d should be", g.id, len(g.members), len(s.Replicas), want)
		}
		for _, m := range g.members {
			if n := placement.NodeByID(c.Map(), m.node); !m.voter || n.State == placementv1.NodeState_NODE_STATE_DECOMMISSIONING {
				t.Errorf("shard %d has %+v on %v", g.id, *m, n)
			}
		}
	}
}
