//go:build system

package placementsim

import (
	"fmt"
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/driver/planner"
)

// uniformCluster is a cluster of one region whose load is spread evenly over all names.
type uniformCluster struct {
	*Cluster
	// load is the total, as a multiple of what one node can lead.
	load float64
}

// startUniform starts a cluster with the default number of shards if shards is 0. The load of each shard varies by up
// to 30% from one second to the next.
func startUniform(t *testing.T, nodes, shards int, base func(node uint64) float64) *uniformCluster {
	if shards == 0 {
		shards = placement.DefaultShards(make([]*placementv1.Node, nodes))
	}
	u := new(uniformCluster)
	u.Cluster = start(t, Config{Nodes: map[string]int{"eu": nodes}, Shards: shards, Base: base,
		Load: func(s uint32, now time.Duration, _ uint64, _ time.Duration) float64 {
			return indicator(s != 0) * u.load * capacity / float64(shards) * (0.7 + 0.6*noise(s, now))
		}})
	return u
}

// requireQuiet fails if the balancer changes anything within the given time.
func (c *Cluster) requireQuiet(t *testing.T, d time.Duration) {
	t.Helper()
	c.Result.Reset()
	earlier := len(c.Events)
	c.Run(d)
	if r := c.Result; r.Transfers+r.Moves+r.Migrations > 0 {
		t.Errorf("the balancer has not settled: %v", c.Events[earlier:])
	}
}

// requireNoOscillation fails if the balancer transfers any shard twice within the given time, or starts more than one
// migration. A load that fluctuates just below a threshold crosses it at some time, which is no oscillation.
func (c *Cluster) requireNoOscillation(t *testing.T, d time.Duration) {
	t.Helper()
	c.Result.Reset()
	earlier, plan := len(c.Events), c.cfg.Plan
	defer func() { c.cfg.Plan = plan }()
	transfers, most := make(map[uint32]int), 0
	c.cfg.Plan = func(s planner.ClusterState) planner.Plan {
		p := plan(s)
		for _, tr := range p.Transfers {
			transfers[tr.Shard]++
			most = max(most, transfers[tr.Shard])
		}
		return p
	}
	c.Run(d)
	if most > 1 || c.Result.Migrations > 1 {
		t.Errorf("the balancer has not settled: %v", c.Events[earlier:])
	}
}

func TestLeadersStayPacked(t *testing.T) {
	for _, nodes := range []int{3, 5} {
		c := startUniform(t, nodes, 0, nil)
		c.load = 0.6
		c.requireQuiet(t, 10*time.Minute)
		if n := c.LeadingNodes(); n != 1 {
			t.Errorf("%d of %d nodes lead, want 1", n, nodes)
		}
	}
}

func TestLeadersGatherAfterRollingRestart(t *testing.T) {
	for _, shards := range []int{3, 30} {
		c := startUniform(t, 5, shards, nil)
		c.load = 0.3
		c.Run(2 * time.Minute)
		for id := uint64(1); id <= 5; id++ {
			c.Kill(id) // the elections scatter the leaders more than a handover does
			c.Run(10 * time.Second)
			c.Start(id)
			c.Run(10 * time.Second)
		}
		c.Run(2 * time.Minute)
		if n := c.LeadingNodes(); n != 1 {
			t.Errorf("%d nodes lead %d shards, want 1", n, shards)
		}
		c.requireQuiet(t, time.Hour)
	}
}

func TestLeadersSpreadAndGatherAgain(t *testing.T) {
	for _, s := range []struct {
		nodes, shards int
		load          float64
	}{{3, 0, 1.2}, {3, 0, 2}, {5, 0, 2}, {5, 20, 2.2}, {12, 24, 4}} {
		t.Run(fmt.Sprintf("%+v", s), func(t *testing.T) {
			c := startUniform(t, s.nodes, s.shards, nil)
			c.Run(10 * time.Minute)
			packed := c.LeadingNodes()
			c.load = s.load
			c.Run(2 * time.Minute)
			for _, n := range c.Map().Nodes {
				if u := c.driver.loads.Node(n.Id).Fast.Utilization; u > 0.95 {
					t.Errorf("%s is %.0f%% utilized after two minutes: %v", n.Name, 100*u, c.Events)
				}
			}
			c.Run(20 * time.Minute)
			c.requireNoOscillation(t, time.Hour)

			c.load = 0.1
			c.requireQuiet(t, time.Minute)
			c.Run(20 * time.Minute)
			if n := c.LeadingNodes(); n > packed+packed/2 {
				t.Errorf("%d nodes lead after the load, and %d did before it", n, packed)
			}
			c.requireQuiet(t, time.Hour)
		})
	}
}

// TestSteadyLoadSettles tries every load up to the saturation of all nodes, also with gateways that have unequal
// numbers of clients.
func TestSteadyLoadSettles(t *testing.T) {
	for name, base := range map[string]func(uint64) float64{
		"no gateways":      nil,
		"equal gateways":   func(uint64) float64 { return 0.4 },
		"unequal gateways": func(id uint64) float64 { return 0.3 * float64(id%4) },
	} {
		for _, shards := range []int{3, 12} {
			for load := 0.1; load < 8; load *= 1.3 {
				t.Run(fmt.Sprintf("%s/%d shards/%.2f", name, shards, load), func(t *testing.T) {
					c := startUniform(t, 5, shards, base)
					c.load = load
					c.Run(30 * time.Minute)
					c.requireNoOscillation(t, time.Hour)
				})
			}
		}
	}
}

func TestRecurringLoadStaysSpread(t *testing.T) {
	c := startUniform(t, 3, 0, nil)
	for cycle := range 12 {
		if cycle == 2 {
			c.Result.Reset()
		}
		c.load = 1.2
		c.Run(time.Minute)
		c.load = 0
		c.Run(4 * time.Minute)
	}
	if n := c.Result.Transfers; n > 0 || c.LeadingNodes() == 1 {
		t.Errorf("%d transfers after the second cycle, and %d leading nodes: %v", n, c.LeadingNodes(), c.Events)
	}
}

func TestBriefLoadMovesNothing(t *testing.T) {
	c := startUniform(t, 3, 0, nil)
	for range 10 {
		c.load = 0.1
		c.requireQuiet(t, 2*time.Minute)
		c.load = 3
		c.requireQuiet(t, 10*time.Second)
	}
}
