package e2e

import (
	"fmt"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/wan"
	mortise "github.com/mortise-lock/mortise/sdk"
)

// TestRegionsKeepLeases: clients that hold locks of the other region keep them while the
// link loses one packet in a hundred, and while it carries nothing for as long as it
// takes each of them to send one heartbeat.
func TestRegionsKeepLeases(t *testing.T) {
	mostlyWaits(t)
	w := startRegions(t, 3)
	const ttl = 10 * time.Second
	lossy := wan.Link{Delay: roundTrip / 2, Loss: 0.01}
	w.link(lossy)
	var held []*mortise.Grant
	for i := range pick(30, 300) {
		c := open(t, fmt.Sprintf("far-%d", i), ttl, gateways(w.far)...)
		held = append(held, lock(t, c, fmt.Sprintf("far/%d", i), ttl))
	}
	time.Sleep(pick(0, time.Minute))
	w.keeps(held, "with losses")
	rounds := pick(1, 10)
	for round := range rounds {
		w.link(wan.Link{Cut: true})
		time.Sleep(ttl / 3)
		w.link(lossy)
		// Whoever has not been renewed since the cut began is lost by then.
		time.Sleep(ttl)
		w.keeps(held, fmt.Sprintf("cut %d", round))
	}
	there, back := w.counts()
	vanished := there.Lost + back.Lost
	if vanished == 0 {
		t.Error("the link lost nothing")
	}
	figure(t, "%d leases of the other region's clients (TTL %v) outlived %d cuts of a third of that, and losses of 1%%: %d packets vanished", len(held), ttl, rounds, vanished)
}
