//go:build system

package incidents

import (
	"errors"
	"flag"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/e2e/fixture"
	"github.com/mortise-lock/mortise/ops/test/machine"
)

var (
	throttleCores  = flag.Float64("throttle.cores", 0.03, "the CPU quota in TestThrottledNode")
	throttlePeriod = flag.Duration("throttle.period", 100*time.Millisecond, "the period of that quota")
	starveCores    = flag.Float64("starve.cores", 0.14, "the CPU quota in TestStarvedDemo")
	starvePeriod   = flag.Duration("starve.period", 800*time.Millisecond, "the period of that quota")
)

// offerPairs starts an acquire and its release at a server every 10 ms, however slowly they complete, and logs the
// latency of the acquires.
func offerPairs(t *testing.T, at *cluster.Server, phase string, duration time.Duration) {
	const interval = 10 * time.Millisecond
	client, ctx := e2e.Open(t, phase, time.Minute, at.GRPC), e2e.Within(t, duration+time.Minute)
	start, latencies := time.Now(), make([]time.Duration, duration/interval)
	var pairs sync.WaitGroup
	for i := range latencies {
		due := start.Add(time.Duration(i) * interval)
		time.Sleep(time.Until(due))
		pairs.Go(func() {
			g, err := client.Lock(ctx, fmt.Sprint(phase, "/", i))
			latencies[i] = time.Since(due).Round(100 * time.Microsecond)
			if err == nil {
				err = g.Release(ctx)
			}
			if err != nil {
				e2e.ReportLoss(t, phase, err)
			}
		})
	}
	pairs.Wait()
	slices.Sort(latencies)
	e2e.Figure(t, "%s: p50 %v, p99 %v", phase, latencies[len(latencies)/2], latencies[len(latencies)*99/100])
}

// TestThrottledNode gives one node a CPU quota that never pauses it for long. It does not run in parallel with other
// tests, which would slow the other two nodes as well.
func TestThrottledNode(t *testing.T) {
	machine.Watch(t)
	c := cluster.Start(t, 3)
	c.SpreadLeaders()
	slow, held := c.Servers[2], e2e.HoldEveryShard(c)
	leads := func() bool { return slices.Contains(slices.Collect(maps.Values(c.Leaders())), slow) }
	offerPairs(t, c.Servers[0], "healthy", 5*time.Second)
	lift := slow.Proc.LimitCPUPerPeriod(t, *throttleCores, *throttlePeriod)
	offerPairs(t, c.Servers[0], "onset", 20*time.Second)
	offerPairs(t, c.Servers[0], "throttled", 10*time.Second)
	if leads() {
		t.Fatal("the throttled node still leads shards")
	}

	time.Sleep(30 * time.Second) // without work, the node may stay within its quota
	in := fixture.AwaitIncident(c, "node-slow", slow.Name,
		"Node "+slow.Name+" is slow: .* the CPU limit of its cgroup", "NODE", slow.Name)
	if leads() {
		t.Error("the throttled node leads shards again")
	}

	lift()
	in.Step()
	in.AwaitResolved()
	if *e2e.Long { // balancing moves a shard at most once in five minutes
		cluster.Eventually(t, 7*time.Minute, "leaders to return", func() error {
			offerPairs(t, c.Servers[0], "recovered", 10*time.Second)
			if !leads() {
				return errors.New("the node leads no shard")
			}
			return nil
		})
	}
	e2e.ReleaseAll(t, held)
}

// TestEquallyThrottledNodes saturates nodes with the same quota. One has more work, because all calls use its gateway.
func TestEquallyThrottledNodes(t *testing.T) {
	machine.Watch(t)
	c := cluster.Start(t, 3)
	c.SpreadLeaders()
	for _, s := range c.Servers {
		s.Proc.LimitCPUPerPeriod(t, 0.1, 100*time.Millisecond)
	}
	offerPairs(t, c.Servers[0], "saturated", 20*time.Second)
	for _, s := range c.Servers {
		if strings.Contains(e2e.LogOf(t, s), "this node is impaired") {
			t.Errorf("%s has handed over its leaders", s.Name)
		}
	}
}

// TestStarvedDemo gives `mortise dev --demo` far less CPU than it needs. Its nodes share one process, so none would be
// a better leader than another, and no leader may resign or be excluded. Leader changes are only reported, because a
// worker that gets no CPU for seconds still loses its shards to Raft's election timeout.
func TestStarvedDemo(t *testing.T) {
	c := cluster.New(t)
	c.GRPC = cluster.FreeAddr(t)
	dev := cluster.StartProcess(t, "mortise dev", exec.Command(cluster.Binary, "dev", "--demo", "--data", c.Dir,
		"--grpc", c.GRPC, "--http", cluster.FreeAddr(t)))
	dev.WaitLog(t, `\bready\b`, time.Minute)
	out, errs, status := cluster.CLI(t, nil, "shard", "balance", "pause", "--reason", "test", "--yes",
		"--endpoints", c.GRPC)
	if status != 0 {
		t.Fatalf("pausing the balancer: %s%s", out, errs)
	}
	time.Sleep(5 * time.Second) // transfers in progress complete
	nodes := c.Status().Map.Nodes
	count := func(metric string) (sum float64) {
		for _, n := range nodes {
			sum += cluster.Metric(t, n.HttpAddress, metric)
		}
		return sum
	}
	const all, unplanned = "mortise_node_leader_changes_total", "mortise_node_unplanned_elections_total"
	allBefore, unplannedBefore := count(all), count(unplanned)
	lift := dev.LimitCPUPerPeriod(t, *starveCores, *starvePeriod)
	time.Sleep(time.Minute)
	lift()
	time.Sleep(10 * time.Second) // elections in progress complete, and reach the metrics
	changes := count(all) - allBefore
	e2e.Figure(t, "%.0f leader changes, %.0f of them without a transfer", changes, count(unplanned)-unplannedBefore)
	log := string(e2e.Must(os.ReadFile(dev.Log))(t))
	resigned, excluded := strings.Count(log, "giving up the leadership"), strings.Count(log, "electing another")
	if resigned+excluded > 0 {
		t.Errorf("got %d resignations and %d exclusions, want none", resigned, excluded)
	}
}
