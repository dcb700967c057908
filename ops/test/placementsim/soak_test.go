//go:build system

package placementsim

import (
	"flag"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
)

var (
	seeds = flag.Int("seeds", 5, "number of TestSoak runs")
	first = flag.Uint64("first", 1, "seed of the first TestSoak run")
)

// noise returns a pseudo-random number in [0, 1) determined by the shard and the second.
func noise(shard uint32, now time.Duration) float64 {
	c := Cluster{random: uint64(shard)<<32 + uint64(now/time.Second)}
	return float64(c.rand(1000)) / 1000
}

// TestSoak injects random faults and admin commands for an hour while 10% of responses are lost. After the
// faults end, the cluster must converge: no operators, target replica counts, a leader for every shard and no
// further changes.
func TestSoak(t *testing.T) {
	for seed := *first; seed < *first+uint64(*seeds); seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) { soak(t, seed) })
	}
}

func soak(t *testing.T, seed uint64) {
	rng := Cluster{random: seed}
	shards := 1 + rng.rand(40)
	load := func(shard uint32, now time.Duration, _ uint64, _ time.Duration) float64 {
		if shard > uint32(shards) {
			return 0 // shards of the second region start without names
		}
		rate := float64(shard * 7919 % 10 * 100)
		if now < time.Hour {
			rate *= 0.5 + noise(shard, now)
		}
		return rate
	}
	var hotLocks []HotLock
	nodes := map[string]int{"eu": 3 + rng.rand(5), "us": 3}
	for _, region := range []string{"west", "za"}[:seed%3] {
		nodes[region], shards = 1+2*rng.rand(2), (shards+1)/2
	}
	c, err := New(Config{Nodes: nodes, Shards: shards, Seed: seed, Load: load,
		ResponseLossPercent: 10,
		Shares:              map[string]float64{"a/": 0.2, "b/": 0.4},
		HotLocks:            func(time.Duration) []HotLock { return hotLocks }})
	if err != nil {
		t.Fatal(err)
	}
	var history []string
	record := func(format string, args ...any) {
		history = append(history, fmt.Sprintf("%v ", c.Now())+fmt.Sprintf(format, args...))
	}
	defer func() {
		if t.Failed() {
			t.Logf("faults and commands:\n%s\n\nexecutor events:\n%s",
				strings.Join(history, "\n"), strings.Join(c.Events, "\n"))
		}
	}()
	any := func() uint64 { return c.Map().Nodes[rng.rand(len(c.Map().Nodes))].Id }
	for c.Now() < time.Hour {
		c.Run(time.Duration(rng.rand(120)) * time.Second)
		switch n := any(); rng.rand(13) {
		case 0, 1:
			wholeRegion := len(nodes) > 2 && rng.rand(4) == 0
			for _, o := range c.Map().Nodes {
				if o.Id == n || wholeRegion && o.Region == c.nodes[n].Region {
					record("kill %d", o.Id)
					c.Kill(o.Id)
				}
			}
		case 2, 3, 4:
			for _, n := range c.Map().Nodes {
				if !c.up(n.Id) {
					record("start %d", n.Id)
					c.Start(n.Id)
					break
				}
			}
		case 5:
			if len(c.Map().Nodes) < 12 {
				record("join: %v", c.Join("eu", string(rune('a'+rng.rand(3)))))
			}
		case 6:
			state := placementv1.NodeState(1 + rng.rand(3))
			record("%v %d: %v", state, n, c.Apply(&placementv1.SetNodeStateRequest{Node: n, State: state}))
		case 7:
			actor := []string{"", "ann"}[rng.rand(2)]
			record("paused by %q: %v", actor,
				c.Apply(c.EditBalance(func(b *placementv1.Balance) { b.PausedBy = actor })))
		case 8:
			if ops := c.Map().Operators; len(ops) > 0 {
				o := ops[rng.rand(len(ops))]
				record("cancel %v: %v", o, c.Apply(&placementv1.CancelOperatorRequest{Operator: o.Id, Reason: "fault"}))
			}
			for _, h := range c.Map().Migrations {
				record("cancel %v: %v", h, c.Apply(&placementv1.CancelOperatorRequest{Operator: h.Id, Reason: "fault"}))
				break
			}
		case 9, 10:
			prefix, region := []string{"", "a/", "a/b", "b/"}[rng.rand(4)], []string{"eu", "us"}[rng.rand(2)]
			if rng.rand(3) == 0 {
				record("unpin %q: %v", prefix, c.Apply(&placementv1.RemovePinRequest{Prefix: prefix}))
			} else {
				pin := &placementv1.SetPinRequest{
					Prefix: prefix, Region: region, Actor: "ann",
					SurvivesRegion: new(len(nodes) > 2 && rng.rand(3) > 0),
				}
				record("pin %v: %v", pin, c.Apply(pin))
			}
		case 11, 12:
			hotLocks = []HotLock{{fmt.Sprint("name", rng.rand(100)), float64(rng.rand(300))}}
			record("contention on %v", hotLocks)
		}
	}
	record("faults end")
	hotLocks = nil
	noActor := ""
	_ = c.Apply(c.EditBalance(func(b *placementv1.Balance) { b.PausedBy = noActor }))
	for _, n := range slices.Clone(c.Map().Nodes) {
		c.Start(n.Id)
		if n.State == placementv1.NodeState_NODE_STATE_DRAINING {
			_ = c.Apply(&placementv1.SetNodeStateRequest{Node: n.Id, State: placementv1.NodeState_NODE_STATE_ACTIVE})
		}
	}
	c.Run(time.Hour)
	for _, v := range c.Result.Violations[:min(5, len(c.Result.Violations))] {
		t.Error(v)
	}
	c.Result.Reset()
	c.Run(time.Hour)
	if r := c.Result; r.Moves+r.Transfers+r.Migrations > 0 || r.LeaderlessSeconds+r.EvenVoterSeconds > 0 {
		t.Errorf("got %+v, want no changes in a healthy cluster under steady load", r)
	}
	checkConverged(t, c)
}

// checkConverged verifies that every group matches the map and its target count, and that no change is in flight.
func checkConverged(t *testing.T, c *Cluster) {
	t.Helper()
	if len(c.Map().Operators) > 0 {
		t.Errorf("unfinished operators: %v", c.Map().Operators)
	}
	if misplaced := placement.MisplacedNames(c.Map()); len(misplaced) > 0 {
		t.Errorf("misplaced names: %v", misplaced)
	}
	if len(c.Map().Migrations) > 0 {
		t.Errorf("unfinished migrations: %v", c.Map().Migrations)
	}
	for _, g := range c.groups {
		if g.removed {
			continue
		}
		s := placement.ShardByID(c.Map(), g.id)
		if got := placement.Selectors(s); !reflect.DeepEqual(got, g.owns) && len(got)+len(g.owns) > 0 {
			t.Errorf("shard %d owns %+v, the map says %+v", g.id, g.owns, got)
		}
		if want := placement.SpreadOf(c.Map(), s).Replicas; want != 0 && len(g.members) != want ||
			len(s.Replicas) != len(g.members) {
			t.Errorf("shard %d has %d members and the map lists %d, want %d",
				g.id, len(g.members), len(s.Replicas), want)
		}
		if region := placement.NodeByID(c.Map(), g.leader).GetRegion(); len(s.Owns) > 0 && region != s.Region {
			t.Errorf("shard %d is led in %s, want %s", g.id, region, s.Region)
		}
		for _, m := range g.members {
			if n := placement.NodeByID(c.Map(), m.node); !m.voter ||
				n.State == placementv1.NodeState_NODE_STATE_DECOMMISSIONING {
				t.Errorf("shard %d has %+v on %v", g.id, *m, n)
			}
		}
	}
}
