//go:build system

package regions

import (
	"fmt"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/e2e/fixture"
	"github.com/mortise-lock/mortise/ops/test/machine"
	"github.com/mortise-lock/mortise/ops/test/wan"
	mortise "github.com/mortise-lock/mortise/sdk"
)

// TestRegionsKeepLeases checks that cross-region leases survive 1% packet loss and partitions that last one
// renewal interval.
func TestRegionsKeepLeases(t *testing.T) {
	e2e.ParallelUnlessLong(t)
	machine.Watch(t)
	w := fixture.StartRegions(t, 3)
	const ttl = 10 * time.Second
	lossy := wan.Link{Delay: fixture.RoundTrip / 2, Loss: 0.01}
	w.SetLink(lossy)
	var held []*mortise.Grant
	for i := range e2e.Pick(30, 300) {
		c := e2e.Open(t, fmt.Sprintf("far-%d", i), ttl, cluster.Endpoints(w.Far)...)
		held = append(held, e2e.Lock(t, c, fmt.Sprintf("far/%d", i), ttl))
	}
	time.Sleep(e2e.Pick(0, time.Minute))
	w.RequireHeld(held, "with packet loss")
	rounds := e2e.Pick(1, 10)
	for round := range rounds {
		w.SetLink(wan.Link{Cut: true})
		time.Sleep(ttl / 3)
		w.SetLink(lossy)
		// A lease that was not renewed since the partition began expires during this sleep.
		time.Sleep(ttl)
		w.RequireHeld(held, fmt.Sprintf("cut %d", round))
	}
	there, back := w.Counts()
	dropped := there.Lost + back.Lost
	if dropped == 0 {
		t.Error("the link dropped no packets")
	}
	e2e.Figure(t, "%d cross-region leases (TTL %v) survived %d partitions of TTL/3 and packet loss of 1%%: %d "+
		"packets dropped", len(held), ttl, rounds, dropped)
}
