//go:build system

package failures

import (
	"context"
	"fmt"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/sample"
	mortise "github.com/mortise-lock/mortise/sdk"
)

// Bounds on the time from the kill of a leader to the first grant in each
// shard that it led.
const (
	maxFailoverP50 = 1500 * time.Millisecond
	maxFailover    = 3 * time.Second
)

var _ = sample.Add(TestLeaderKilledUnderLoad)

// TestLeaderKilledUnderLoad kills the node that leads most shards while 200
// clients acquire and release: none of them sees an error.
func TestLeaderKilledUnderLoad(t *testing.T) {
	c := cluster.StartDev(t, 3)
	killUnderLoad(t, c, e2e.Pick(3, 10), func() []*cluster.Server {
		s, _ := c.Busiest()
		return []*cluster.Server{s}
	})
}

// TestServersFromConfigFiles kills leaders under load in a cluster that was started from config files instead
// of `mortise dev`.
func TestServersFromConfigFiles(t *testing.T) {
	c := cluster.Start(t, 3)
	killUnderLoad(t, c, e2e.Pick(1, 10), func() []*cluster.Server {
		// Spare the first server, whose gateway the load uses.
		leaders := c.Leaders()
		led := map[*cluster.Server]int{}
		for _, s := range leaders {
			led[s]++
		}
		if led[c.Servers[1]] >= led[c.Servers[2]] {
			return c.Servers[1:2]
		}
		return c.Servers[2:3]
	})
}

// TestZoneKilled kills both nodes of one zone out of five nodes in three zones.
func TestZoneKilled(t *testing.T) {
	c := cluster.StartDev(t, 5)
	zones := map[string][]*cluster.Server{}
	for _, s := range c.Servers {
		zones[s.Zone] = append(zones[s.Zone], s)
	}
	if len(zones) != 3 {
		t.Fatalf("five nodes are in %d zones, want three", len(zones))
	}
	killUnderLoad(t, c, e2e.Pick(2, 10), func() []*cluster.Server {
		// Of the two zones that have two nodes, choose the one with more leaders.
		led := map[string]int{}
		for shard, s := range c.Leaders() {
			if shard != 0 && len(zones[s.Zone]) == 2 {
				led[s.Zone]++
			}
		}
		var most []*cluster.Server
		count := -1
		for z, members := range zones {
			if len(members) == 2 && led[z] > count {
				most, count = members, led[z]
			}
		}
		if most == nil {
			t.Fatalf("no zone has two nodes: %v", zones)
		}
		return most
	})
}

func killUnderLoad(t *testing.T, c *cluster.Cluster, rounds int, victims func() []*cluster.Server) {
	names := c.NamePerShard("probe/")
	l := e2e.StartLoad(t, e2e.LoadSpec{Clients: 200, TTL: 10 * time.Second, Think: 250 * time.Millisecond,
		Names: 8, Contested: 20, Timeout: 20 * time.Second}, c.GRPC)
	canary := e2e.Open(t, "canary", 10*time.Second, c.GRPC)
	// The canary's session is registered in every shard before the first kill.
	for _, name := range names {
		e2e.Release(t, e2e.Lock(t, canary, name, 10*time.Second))
	}
	var all []time.Duration
	for round := range rounds {
		c.SpreadLeaders()
		dead := victims()
		var affected []uint32
		for shard, s := range c.Leaders() {
			for _, d := range dead {
				if s == d && shard != 0 {
					affected = append(affected, shard)
				}
			}
		}
		killed := time.Now()
		c.Signal(syscall.SIGKILL, dead...)
		times := failoverTimes(l, canary, names, affected, killed)
		t.Logf("round %d: killed %s, leaders of %d shards: first grants p50 %v, worst %v",
			round, namesOfServers(dead), len(affected),
			e2e.Quantile(times, 0.5).Round(time.Millisecond), e2e.Quantile(times, 1).Round(time.Millisecond))
		all = append(all, times...)
		c.WaitExited(dead...)
		c.Restart(dead...)
		c.WaitCaughtUp(30 * time.Second)
	}
	l.Stop()
	p50, worst := e2e.Quantile(all, 0.5), e2e.Quantile(all, 1)
	e2e.Figure(t, "kill to first grant per affected shard: p50 %v, worst %v of %d in %d kills; %d pairs meanwhile",
		p50.Round(time.Millisecond), worst.Round(time.Millisecond), len(all), rounds, l.Pairs.Load())
	if 4*len(all) < len(names)*rounds { // on average, a kill must hit the leaders of a quarter of the shards
		t.Errorf("%d kills hit only %d leaders", rounds, len(all))
	}
	if *e2e.Long && (p50 > maxFailoverP50 || worst > maxFailover) {
		t.Errorf("kill to first grant: p50 %v, worst %v; want at most %v and %v",
			p50, worst, maxFailoverP50, maxFailover)
	}
}

// failoverTimes acquires one lock in each of the shards concurrently, and returns the time from the fault to
// each grant.
func failoverTimes(
	l *e2e.Load, c *mortise.Client, names map[uint32]string, shards []uint32, fault time.Time,
) []time.Duration {
	times := make([]time.Duration, len(shards))
	var wg sync.WaitGroup
	for i, shard := range shards {
		wg.Go(func() { times[i] = untilGranted(l, c, names[shard], fault) })
	}
	wg.Wait()
	return times
}

// untilGranted acquires and releases a lock, and returns the time from the given instant to the grant.
func untilGranted(l *e2e.Load, c *mortise.Client, name string, since time.Time) time.Duration {
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	g, err := c.Lock(ctx, name)
	took := time.Since(since)
	if err != nil {
		l.Report("canary: lock %s: %v", name, err)
		return took
	}
	if err := g.Release(ctx); err != nil {
		l.Report("canary: release %s: %v", name, err)
	}
	return took
}

func namesOfServers(servers []*cluster.Server) string {
	var out []string
	for _, s := range servers {
		out = append(out, s.Name)
	}
	return fmt.Sprint(out)
}

// TestLeaderFrozen pauses the node that leads the most shards for longer than an election timeout. Clients
// must see no error and lose no lock.
func TestLeaderFrozen(t *testing.T) {
	c := cluster.StartDev(t, 3)
	names := c.NamePerShard("probe/")
	l := e2e.StartLoad(t, e2e.LoadSpec{Clients: 60, TTL: 10 * time.Second, Think: 100 * time.Millisecond,
		Names: 8, Contested: 10, Timeout: 20 * time.Second}, c.GRPC)
	canary := e2e.Open(t, "canary", 10*time.Second, c.GRPC)
	var kept []*mortise.Grant
	for _, name := range names {
		e2e.Release(t, e2e.Lock(t, canary, name, 10*time.Second))
		kept = append(kept, e2e.Lock(t, canary, name+"/kept", 10*time.Second))
	}
	var all []time.Duration
	for range e2e.Pick(1, 5) {
		s, led := c.Busiest()
		stopped := time.Now()
		c.Signal(syscall.SIGSTOP, s)
		all = append(all, failoverTimes(l, canary, names, led, stopped)...)
		time.Sleep(time.Until(stopped.Add(6 * time.Second)))
		c.Signal(syscall.SIGCONT, s)
		c.WaitCaughtUp(30 * time.Second)
	}
	for _, g := range kept {
		if err := g.Err(); err != nil {
			t.Errorf("%s: %v", g.Name(), err)
		}
	}
	l.Stop()
	e2e.Figure(t, "leader frozen to first grant per affected shard: p50 %v, worst %v of %d",
		e2e.Quantile(all, 0.5).Round(time.Millisecond), e2e.Quantile(all, 1).Round(time.Millisecond), len(all))
}
