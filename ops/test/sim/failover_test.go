//go:build system

package sim

import (
	"fmt"
	"slices"
	"testing"

	"github.com/mortise-lock/mortise/ops/test/sample"
)

// expectProtected fails the test if any of the holds is not in use, or if a check has stopped the world.
func expectProtected(t *testing.T, w *World, held []*Grant) {
	t.Helper()
	if lost := slices.DeleteFunc(slices.Clone(held), (*Grant).Protected); len(lost) > 0 || len(w.problems) > 0 {
		t.Fatalf("%d of %d locks are not held; %v", len(lost), len(held), w.problems)
	}
}

// renewedHolds adds clients with one hold each, and waits until those have been renewed. Their starts are spread over
// a TTL, so that a failure meets every phase of a renewal. Every other client also keeps acquiring and releasing.
func renewedHolds(w *World, clients int) (held []*Grant) {
	for i := range clients {
		s := w.AddClient().Open(defaultTTL)
		held = append(held, s.Acquire(exclusive(fmt.Sprint("held/", i), 0)))
		if i%2 == 0 {
			w.every(second, func() {
				if !w.workloadStopped {
					s.Acquire(exclusive(fmt.Sprint("busy/", i, "/", w.now), 0)).onGranted = (*Grant).Release
				}
			})
		}
		w.Run(defaultTTL / Time(clients))
	}
	w.Run(defaultTTL / 2)
	return held
}

var _ = sample.Add(TestSingleFailure)

// TestSingleFailure checks P12 for the failures that reset no connection, so that only time reveals them.
// It meets every phase of a renewal with each failure, including that of a zone with four of a client's gateways.
func TestSingleFailure(t *testing.T) {
	for _, failure := range []struct {
		name   string
		inject func(w *World, leader int)
	}{
		{"silent leader", func(w *World, leader int) { w.Cut(w.Node(leader)) }},
		{"silent gateway", func(w *World, _ int) { w.Cut(w.Gateway(1)) }},
		{"gateway without nodes", func(w *World, _ int) {
			for _, n := range w.nodes {
				w.CutLink(w.Gateway(1), n.p.id)
			}
		}},
		{"stalled disk", (*World).StallDisk},
		{"silent zone", func(w *World, leader int) { w.CutZone(leader - 1) }},
		{"pause of all nodes", func(w *World, _ int) { w.PauseAll(defaultTTL / 3) }},
	} {
		for _, c := range []Config{{Gateways: 3, Embedded: true}, {Gateways: 2}, {Gateways: 12}} {
			t.Run(fmt.Sprintf("%s/%d gateways", failure.name, c.Gateways), func(t *testing.T) {
				c.Seed, c.Shards, c.Zones, c.ClockPPM = 1, 3, 3, 10_000
				w := scenario(t, c)
				held := renewedHolds(w, 100)
				failure.inject(w, w.Leader(1))
				w.Run(callTimeout(defaultTTL) + defaultTTL/2)
				expectProtected(t, w, held)
			})
		}
	}
}

// TestShortDelayCausesFewDials checks that at most 5% of the clients of working gateways open a connection because of
// an election or a short pause. In a large fleet, the handshakes would prolong the delay.
func TestShortDelayCausesFewDials(t *testing.T) {
	for name, delay := range map[string]func(w *World){
		"election":           func(w *World) { w.leader(1).crash(true) },
		"pause of all nodes": func(w *World) { w.PauseAll(defaultTTL / 4) },
	} {
		for _, c := range []Config{{Gateways: 3, Embedded: true}, {Gateways: 3}, {Gateways: 30}} {
			t.Run(fmt.Sprintf("%s/%d gateways/embedded=%v", name, c.Gateways, c.Embedded), func(t *testing.T) {
				c.Seed, c.Shards = 1, 3
				w := scenario(t, c)
				held := renewedHolds(w, 100)
				delay(w)
				before := map[*Session]int{}
				for _, g := range held {
					if g.s.gateway().up {
						before[g.s] = g.s.dials
					}
				}
				w.Run(2 * defaultTTL)
				expectProtected(t, w, held)
				dialed := 0
				for s, dials := range before {
					if s.dials > dials {
						dialed++
					}
				}
				t.Logf("%d of %d clients of working gateways dialed", dialed, len(before))
				if dialed*20 > len(before) {
					t.Error("want at most 5%")
				}
			})
		}
	}
}
