//go:build system

package placementsim

import (
	"math"
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/driver/planner"
	"google.golang.org/protobuf/proto"
)

func start(t testing.TB, cfg Config) *Cluster {
	t.Helper()
	c, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// TestHotShardsDontBounce checks that hot shards and fluctuating load cause a bounded number of transfers and
// migrations, both with and without splitting.
func TestHotShardsDontBounce(t *testing.T) {
	type rate = func(shard uint32, now time.Duration, leader uint64, since time.Duration) float64
	const hot = 5000
	colocateLeaders := func(c *Cluster) {
		for _, id := range []uint32{1, 2} {
			c.lead(c.groups[id], 3)
		}
	}
	for _, s := range []struct {
		name     string
		rate     rate
		from, to int // allowed range of leadership transfers in an hour with splitting disabled
		// Limits with splitting enabled: total migrations, and transfers in the second hour.
		migrations, later int
	}{
		{"one hot shard", func(s uint32, _ time.Duration, _ uint64, _ time.Duration) float64 {
			return hot * indicator(s == 1)
		}, 0, 0, 7, 0},
		{"two hot shards of one node", func(s uint32, _ time.Duration, _ uint64, _ time.Duration) float64 {
			return hot * indicator(s == 1 || s == 2)
		}, 1, 1, 14, 0},
		{"two that take turns every 20 s", func(s uint32, now time.Duration, _ uint64, _ time.Duration) float64 {
			return hot * indicator((s == 1 || s == 2) && uint32(now/(20*time.Second))%2 == s-1)
		}, 0, 1, 6, 0},
		{"two that take turns every 10 min", func(s uint32, now time.Duration, _ uint64, _ time.Duration) float64 {
			return hot * indicator((s == 1 || s == 2) && uint32(now/(10*time.Minute))%2 == s-1)
		}, 0, 12, 14, 48}, // in each turn, the idle shard is gathered and the hot shard has a node to itself
		{"load that appears a minute after a move",
			func(s uint32, _ time.Duration, _ uint64, since time.Duration) float64 {
				return 100 + hot*indicator(s == 1 || s == 2) // placeholder; the subtest overrides this function
			}, 1, 10, 14, 0}, // a hot shard is gathered while its load pauses, and the other shards then leave it
		{"waves", func(s uint32, now time.Duration, _ uint64, _ time.Duration) float64 {
			return 1000 + 300*math.Sin(now.Minutes()/3+float64(s))
		}, 0, 20, 10, 20},
		{"noise", func(s uint32, now time.Duration, _ uint64, _ time.Duration) float64 {
			return 1000 * noise(s, now)
		}, 0, 2, 0, 0},
	} {
		t.Run(s.name, func(t *testing.T) {
			cfg := Config{Nodes: map[string]int{"eu": 5}, Shards: 10, Load: s.rate}
			var c *Cluster
			if s.name == "load that appears a minute after a move" {
				cfg.Load = func(s uint32, now time.Duration, _ uint64, since time.Duration) float64 {
					return 100 + hot*indicator((s == 1 || s == 2) && (since < time.Second || now-since > time.Minute))
				}
			}
			c = start(t, cfg)
			colocateLeaders(c)
			c.Run(time.Hour)
			first := c.Result
			c.Result.Reset()
			c.Run(time.Hour)
			if n := first.Migrations + c.Result.Migrations; n > s.migrations || c.Result.Transfers > s.later ||
				len(c.Result.Violations) > 0 {
				t.Errorf("got %d migrations and %d second-hour transfers, want at most %d and %d:\n%v",
					n, c.Result.Transfers, s.migrations, s.later, c.Events)
			}

			cfg.Plan = func(p planner.ClusterState) planner.Plan {
				plan := planner.Make(p)
				plan.Migrations = nil
				return plan
			}
			c = start(t, cfg)
			colocateLeaders(c)
			c.Run(time.Hour)
			if n := c.Result.Transfers; n < s.from || n > s.to || c.Result.Moves > 0 {
				t.Errorf("without splitting: got %d transfers and %d moves in an hour, want %d to %d transfers and "+
					"no moves:\n%v", n, c.Result.Moves, s.from, s.to, c.Events)
			}
			// The balancer's own transfers pause this load, so they must not keep each other going.
			if s.name == "load that appears a minute after a move" {
				c.requireQuiet(t, time.Hour)
			}
		})
	}
}

func indicator(is bool) float64 {
	if is {
		return 1
	}
	return 0
}

// TestRulesAgree checks that rules do not undo each other's changes, that leadership transfers do not wait for
// replica moves, and that stale operators are canceled.
func TestRulesAgree(t *testing.T) {
	c := start(t, Config{Nodes: map[string]int{"ap": 5, "eu": 5, "us": 5}, Shards: 20,
		Load: func(s uint32, _ time.Duration, _ uint64, _ time.Duration) float64 {
			return float64(100 * s)
		}})
	c.Run(10 * time.Minute)
	home := []uint64{1, 2, 3, 4, 5}
	c.Kill(home...)
	c.Run(time.Minute)
	if c.groups[0].leader == 0 {
		t.Fatal("the meta shard did not survive the loss of its region")
	}
	c.Start(home...)
	c.Run(3 * time.Minute)
	if r := c.nodes[c.groups[0].leader].Region; r != "ap" {
		t.Errorf("the meta shard is led from %s", r)
	}
	c.Run(20 * time.Minute)
	c.Result.Reset()
	c.Run(time.Hour)
	if c.Result.Transfers+c.Result.Moves > 0 {
		t.Errorf("rules undo each other's work: %+v", c.Result)
	}

	// A drain must proceed even while moves to a dead node exhaust the operator limit.
	c = start(t, Config{Nodes: map[string]int{"eu": 9}, Shards: 60})
	c.Run(2 * time.Minute)
	for _, cmd := range []placement.Command{
		c.EditBalance(func(b *placementv1.Balance) { b.MaxOperators = 2 }),
		&placementv1.SetNodeStateRequest{Node: 1, State: placementv1.NodeState_NODE_STATE_DECOMMISSIONING},
	} {
		if err := c.Apply(cmd); err != nil {
			t.Fatal(err)
		}
	}
	c.Run(1500 * time.Millisecond)
	stuck := c.Map().Operators
	if len(stuck) != 2 {
		t.Fatalf("%d operators in progress, want 2", len(stuck))
	}
	for _, o := range stuck {
		c.Kill(placement.ReplicaByID(placement.ShardByID(c.Map(), o.Shard), o.NewReplicas[0]).Node)
	}
	drained := uint64(2)
	if !c.up(drained) {
		drained = 3
	}
	if err := c.Apply(&placementv1.SetNodeStateRequest{
		Node: drained, State: placementv1.NodeState_NODE_STATE_DRAINING,
	}); err !=
		nil {
		t.Fatal(err)
	}
	c.Run(15 * time.Second)
	for _, g := range c.groups {
		if g.leader == drained {
			t.Errorf("node %d drains and still leads shard %d after 15 s", drained, g.id)
		}
	}
	c.Run(30 * time.Second)
	for _, o := range c.Map().Operators {
		if o.Id == stuck[0].Id || o.Id == stuck[1].Id {
			t.Errorf("still in progress after 45 s: %v", o)
		}
	}
}

// TestIneligibleTransferee checks that a drain retries a failed leadership transfer with a different transferee.
func TestIneligibleTransferee(t *testing.T) {
	c := start(t, Config{Nodes: map[string]int{"eu": 5}, Shards: 10})
	c.Run(2 * time.Minute)
	if err := c.Apply(&placementv1.SetNodeStateRequest{
		Node: 1, State: placementv1.NodeState_NODE_STATE_DRAINING,
	}); err != nil {
		t.Fatal(err)
	}
	plan := c.cfg.Plan
	chosen := make(map[planner.Target]int)
	c.cfg.Plan = func(p planner.ClusterState) planner.Plan {
		out := plan(p)
		for _, tr := range out.Transfers {
			chosen[planner.Target{Shard: tr.Shard, Node: tr.To}]++
			// Simulate a disk stall: the node still reports but cannot take leadership.
			for _, m := range c.groups[tr.Shard].members {
				if m.node == tr.To && chosen[planner.Target{Shard: tr.Shard, Node: tr.To}] == 1 && len(chosen) <= 3 {
					m.caughtUpAt = c.now + time.Hour
					c.groups[tr.Shard].hideIneligible = true
				}
			}
		}
		return out
	}
	c.Run(time.Minute)
	for target, n := range chosen {
		if n > 1 {
			t.Errorf("%+v was chosen %d times within a minute", target, n)
		}
	}
	if len(chosen) < 4 {
		t.Errorf("got %d distinct transfer targets, want at least 4", len(chosen))
	}
	for _, g := range c.groups {
		if g.leader == 1 {
			t.Errorf("node 1 drains and leads shard %d", g.id)
		}
	}
}

// TestDriverFailover forces ten failovers of the placement driver during a drain and a decommission. Settings
// must persist, all changes must finish, and the node must not be reported safe to stop early.
func TestDriverFailover(t *testing.T) {
	c := start(t, Config{Nodes: map[string]int{"eu": 7}, Shards: 200,
		Load: func(s uint32, _ time.Duration, _ uint64, _ time.Duration) float64 {
			return indicator(s == 7) * 3000
		}})
	c.Run(2 * time.Minute)
	for _, cmd := range []placement.Command{
		c.EditBalance(func(b *placementv1.Balance) { b.ReplaceAfterMs = 20 * 60_000 }),
		&placementv1.SetNodeStateRequest{Node: 3, State: placementv1.NodeState_NODE_STATE_DRAINING},
		&placementv1.SetNodeStateRequest{Node: 4, State: placementv1.NodeState_NODE_STATE_DECOMMISSIONING},
	} {
		if err := c.Apply(cmd); err != nil {
			t.Fatal(err)
		}
	}
	settings := proto.CloneOf(c.Map().Settings)
	for range 10 {
		for i := range 30 {
			c.Run(100 * time.Millisecond)
			if c.driver == nil {
				continue
			}
			led := 0
			for _, g := range c.groups {
				led += int(indicator(g.leader == 3))
			}
			if ok, _ := planner.SafeToStop(c.driver.executor.ClusterState(c.now, c.Map(), c.driver.loads), 3); ok &&
				led > 0 {
				t.Fatalf("after %d steps node 3 is called safe to stop and leads %d shards", i, led)
			}
		}
		meta := c.groups[0]
		for _, m := range meta.members {
			if m.node != meta.leader && m.voter && m.node != 3 && m.node != 4 {
				c.lead(meta, m.node)
				break
			}
		}
	}
	// A new placement driver must not move replicas before the nodes have reported.
	for _, n := range c.Map().Nodes {
		if n.Id != c.groups[0].leader {
			c.nodes[n.Id].mute = true
		}
	}
	c.lead(c.groups[0], c.groups[0].leader)
	moves := c.Result.Moves
	c.Run(10 * time.Second)
	if c.Result.Moves > moves {
		t.Errorf("got %d moves from a driver without reports, want 0", c.Result.Moves-moves)
	}
	for _, n := range c.nodes {
		n.mute = false
	}
	c.Run(30 * time.Minute)
	if !proto.Equal(settings, c.Map().Settings) {
		t.Errorf("settings were %v and are %v", settings, c.Map().Settings)
	}
	if ok, why := planner.SafeToStop(c.driver.executor.ClusterState(c.now, c.Map(), c.driver.loads), 3); !ok {
		t.Errorf("drained node 3 is not safe to stop: %v", why)
	}
	checkConverged(t, c)
}

// TestColdStart checks that leaders are gathered within minutes of a full cluster restart, however the elections
// end.
func TestColdStart(t *testing.T) {
	for _, staggered := range []time.Duration{0, 10 * time.Second} {
		c := start(t, Config{Nodes: map[string]int{"eu": 5}, Shards: 1000,
			Load: func(uint32, time.Duration, uint64, time.Duration) float64 {
				return 1
			}})
		c.Run(time.Minute)
		c.Kill(1, 2, 3, 4, 5)
		c.Run(time.Minute)
		began := c.now
		for n := uint64(1); n <= 5; n++ {
			c.Start(n)
			c.Run(staggered)
		}
		led := func() (most, none int) {
			count := make(map[uint64]int)
			for _, g := range c.groups {
				count[g.leader]++
			}
			for n, k := range count {
				if n != 0 {
					most = max(most, k)
				}
			}
			return most, count[0]
		}
		for _, none := led(); none > 0; _, none = led() {
			c.Run(Tick)
		}
		elected := c.now - began
		c.lead(c.groups[0], 2)
		for i, g := range c.groups[1:] {
			c.lead(g, uint64(1+i%5)) // worst case: all nodes win equally many elections
		}
		for most, _ := led(); most < 1000 && c.now-began < time.Hour; most, _ = led() {
			c.Run(time.Second)
		}
		packed := c.now - began
		t.Logf("nodes started every %v: all 1,001 shards led after %v, and gathered after %v",
			staggered, elected, packed)
		if elected > 5*staggered+5*time.Second || packed > 10*time.Minute {
			t.Errorf("elections or rebalancing exceeded the time limit")
		}
	}
}
