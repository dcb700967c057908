package e2e

import (
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	mortise "github.com/mortise-lock/mortise/sdk"
)

// What the regions' distance may cost: a name's own region next to nothing, the other
// one a round trip and a little.
const (
	homeMedianMost = 1.10
	homeP99Most    = 1.5
	farMost        = roundTrip + 5*time.Millisecond
)

// caller takes and releases names over and over.
type caller struct {
	*mortise.Client
	names []string
	took  []time.Duration // of the acquires
}

// take has callers take turns, each n times, in an order drawn anew each time, so that
// all see the same machine.
func take(t *testing.T, n int, callers ...*caller) {
	t.Helper()
	for _, c := range callers {
		c.took = nil
	}
	for i := range n {
		for _, k := range rand.Perm(len(callers)) {
			c := callers[k]
			begun := time.Now()
			g := lock(t, c.Client, c.names[i%len(c.names)], 10*time.Second)
			c.took = append(c.took, time.Since(begun))
			release(t, g)
		}
		time.Sleep(time.Millisecond)
	}
}

// TestRegionsLatency compares acquires in a name's home region with those in a cluster
// that has as many nodes in one region, and with those from the other region. Both
// clusters run all the time, so neither has more of the machine.
func TestRegionsLatency(t *testing.T) {
	w := startRegions(t, 3)
	single := startAt(t, w.places(2, "one")...)
	rounds, n := pick(3, 5), pick(200, 3000)
	calls := func(c *cluster, owner string, at []string) *caller {
		// Names of its own: who takes a lock from afar keeps it for a round trip at least.
		return &caller{Client: open(t, owner, 10*time.Second, at...), names: keysOf(c.namesUnder(owner + "/"))}
	}
	home, alone, far := calls(w.cluster, "home", gateways(w.home)), calls(single, "alone", gateways(single.servers)), calls(w.cluster, "far", gateways(w.far))
	take(t, len(home.names), home, alone, far) // registers the sessions
	var medians, tails []float64
	var away []time.Duration
	for round := range rounds {
		var wg sync.WaitGroup
		wg.Go(func() { take(t, n/20, far) })
		take(t, n, home, alone)
		wg.Wait()
		p50, p99, p50Alone, p99Alone, p50Far := quantile(home.took, 0.5), quantile(home.took, 0.99), quantile(alone.took, 0.5), quantile(alone.took, 0.99), quantile(far.took, 0.5)
		t.Logf("round %d: home p50 %v p99 %v, one region p50 %v p99 %v, from the other region p50 %v p99 %v", round, p50, p99, p50Alone, p99Alone, p50Far, quantile(far.took, 0.99))
		medians = append(medians, float64(p50)/float64(p50Alone))
		tails = append(tails, float64(p99)/float64(p99Alone))
		away = append(away, p50Far-p50)
	}
	slices.Sort(medians)
	slices.Sort(tails)
	middle := rounds / 2
	slices.Sort(away)
	figure(t, "two regions %v apart, medians of %d rounds of %d acquires: in the home region p50 %.2f and p99 %.2f times that of a cluster with one region; from the other region p50 %v longer",
		roundTrip, rounds, n, medians[middle], tails[middle], away[middle].Round(100*time.Microsecond))
	if *long && (medians[middle] > homeMedianMost || tails[middle] > homeP99Most || away[middle] > farMost) {
		t.Errorf("promised are %.2f, %.2f and %v", homeMedianMost, homeP99Most, farMost)
	}
}
