package e2e

import (
	"fmt"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/wan"
	mortise "github.com/mortise-lock/mortise/sdk"
)

// TestRegionsKeepLeases checks that cross-region leases survive 1% packet loss and partitions that last one
// renewal interval.
func TestRegionsKeepLeases(t *testing.T) {
	parallelUnlessLong(t)
	w := startRegions(t, 3)
	const ttl = 10 * time.Second
	lossy := wan.Link{Delay: roundTrip / 2, Loss: 0.01}
	w.setLink(lossy)
	var held []*mortise.Grant
	for i := range pick(30, 300) {
		c := open(t, fmt.Sprintf("far-%d", i), ttl, cluster.Endpoints(w.far)...)
		held = append(held, lock(t, c, fmt.Sprintf("far/%d", i), ttl))
	}
	time.Sleep(pick(0, time.Minute))
	w.requireHeld(held, "with packet loss")
	rounds := pick(1, 10)
	for round := range rounds {
		w.setLink(wan.Link{Cut: true})
		time.Sleep(ttl / 3)
		w.setLink(lossy)
		// A lease that was not renewed since the partition began expires during this sleep.
		time.Sleep(ttl)
		w.requireHeld(held, fmt.Sprintf("cut %d", round))
	}
	there, back := w.counts()
	dropped := there.Lost + back.Lost
	if dropped == 0 {
		t.Error("the link dropped no packets")
	}
	figure(t, "%d cross-region leases (TTL %v) survived %d partitions of TTL/3 and packet loss of 1%%: %d "+
		"packets dropped", len(held), ttl, rounds, dropped)
}
