//go:build system

package regions

import (
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/e2e/fixture"
	mortise "github.com/mortise-lock/mortise/sdk"
)

// Limits on acquire latency: in the home region as a ratio to a single-region cluster, and from the remote
// region as an increase over the home region.
const (
	maxHomeP50Ratio   = 1.10
	maxHomeP99Ratio   = 1.5
	maxRemoteOverhead = fixture.RoundTrip + 5*time.Millisecond
)

// caller is a client with its lock names and latency samples.
type caller struct {
	*mortise.Client
	names []string
	took  []time.Duration // acquire latencies
}

// measure runs n acquire+release pairs for each caller. It interleaves the callers in random order so that
// machine noise affects them equally.
func measure(t *testing.T, n int, callers ...*caller) {
	t.Helper()
	for _, c := range callers {
		c.took = nil
	}
	for i := range n {
		for _, k := range rand.Perm(len(callers)) {
			c := callers[k]
			started := time.Now()
			g := e2e.Lock(t, c.Client, c.names[i%len(c.names)], 10*time.Second)
			c.took = append(c.took, time.Since(started))
			e2e.Release(t, g)
		}
		time.Sleep(time.Millisecond)
	}
}

// TestRegionsLatency compares the acquire latency in a lock's home region with that of a single-region
// cluster of the same size, and with that from the remote region. Both clusters run throughout, so they see
// the same CPU load.
func TestRegionsLatency(t *testing.T) {
	w := fixture.StartRegions(t, 3)
	single := cluster.StartNodes(t, w.NodeSpecs(2, "one")...)
	rounds, n := e2e.Pick(3, 5), e2e.Pick(200, 3000)
	calls := func(c *cluster.Cluster, owner string, at []string) *caller {
		// Callers use disjoint names, because a remote caller holds each lock for at least one RTT.
		return &caller{
			Client: e2e.Open(t, owner, 10*time.Second, at...),
			names:  slices.Collect(maps.Values(c.NamePerShard(owner + "/"))),
		}
	}
	home, alone, far := calls(w.Cluster, "home", cluster.Endpoints(w.Home)),
		calls(single, "alone", cluster.Endpoints(single.Servers)), calls(w.Cluster, "far", cluster.Endpoints(w.Far))
	measure(t, len(home.names), home, alone, far) // registers the sessions
	var medians, tails []float64
	var away []time.Duration
	for round := range rounds {
		var wg sync.WaitGroup
		wg.Go(func() { measure(t, n/20, far) })
		measure(t, n, home, alone)
		wg.Wait()
		p50, p99, p50Alone, p99Alone, p50Far := e2e.Quantile(home.took, 0.5), e2e.Quantile(home.took, 0.99),
			e2e.Quantile(alone.took, 0.5), e2e.Quantile(alone.took, 0.99), e2e.Quantile(far.took, 0.5)
		t.Logf("round %d: home p50 %v p99 %v, one region p50 %v p99 %v, from the other region p50 %v p99 %v",
			round, p50, p99, p50Alone, p99Alone, p50Far, e2e.Quantile(far.took, 0.99))
		medians = append(medians, float64(p50)/float64(p50Alone))
		tails = append(tails, float64(p99)/float64(p99Alone))
		away = append(away, p50Far-p50)
	}
	slices.Sort(medians)
	slices.Sort(tails)
	middle := rounds / 2
	slices.Sort(away)
	e2e.Figure(t,
		"two regions %v apart, medians of %d rounds of %d acquires: in the home region p50 %.2f and p99 %.2f "+
			"times that of a cluster with one region; from the other region p50 %v longer",
		fixture.RoundTrip, rounds, n, medians[middle], tails[middle], away[middle].Round(100*time.Microsecond))
	if *e2e.Long && (medians[middle] > maxHomeP50Ratio || tails[middle] > maxHomeP99Ratio ||
		away[middle] > maxRemoteOverhead) {
		t.Errorf("want ratios of at most %.2f (p50) and %.2f (p99), and a remote overhead of at most %v",
			maxHomeP50Ratio, maxHomeP99Ratio, maxRemoteOverhead)
	}
}
