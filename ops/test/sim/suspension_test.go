//go:build system

package sim

import (
	"fmt"
	"slices"
	"testing"

	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/sdk/core"
)

func suspendable(name string, limit Time) Request { return Request{Name: name, MaxSuspend: limit} }

// TestHoldsResumeAfterAnOutage checks that all holds outlast an outage of four TTLs, ahead of their waiters and without
// a log entry each.
func TestHoldsResumeAfterAnOutage(t *testing.T) {
	const holds = 60
	for name, outage := range map[string]struct {
		nodes       int
		stop, start func(*World, int)
	}{
		"all nodes killed": {3, (*World).Crash, (*World).Restart},
		"lost quorum":      {2, (*World).Crash, (*World).Restart},
		"all nodes paused": {3, (*World).Pause, (*World).Resume},
	} {
		for _, embedded := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s/embedded=%v", name, embedded), func(t *testing.T) {
				w := scenario(t, Config{Seed: 1, Shards: 2, Gateways: 3, Embedded: embedded})
				s := w.AddClient().Open(10 * second)
				var held []*Grant
				for i := range holds {
					held = append(held, w.Lock(s, suspendable(fmt.Sprint(i), 60*second), 5*second))
				}
				waiter := w.Lock(w.AddClient().Open(10*second), exclusive("0", Wait), second)
				entries := func() uint64 { return w.ownership.get(1).applied + w.ownership.get(2).applied }
				before := entries()
				for n := range outage.nodes {
					outage.stop(w, n+1)
				}
				w.Run(40 * second)
				if slices.ContainsFunc(held, (*Grant).Protected) {
					t.Fatal("a hold is in use after its deadline")
				}
				for n := range outage.nodes {
					outage.start(w, n+1)
				}
				w.Run(30 * second)
				if i := slices.IndexFunc(held, func(g *Grant) bool { return !g.Protected() }); i >= 0 {
					t.Fatalf("%s did not resume: %v; %v", held[i].Req.Name, held[i].Lost, w.problems)
				}
				if n := entries() - before; n >= holds/2 || waiter.State != Pending {
					t.Errorf("%d log entries; the waiter is in state %d", n, waiter.State)
				}
				end(t, w)
				w.final.checkHistory()
				if len(w.problems) > 0 {
					t.Error(w.problems[0])
				}
			})
		}
	}
}

// TestRecoveryEndsSuspension recovers a shard from a survivor that has missed the expiry of a suspended hold and the
// next holder, so that the hold exists again.
func TestRecoveryEndsSuspension(t *testing.T) {
	w := newRecoveryScenario(t)
	c, name := w.AddClient(), w.NameIn(w.a, 0)
	g := w.Lock(c.Open(60*second), suspendable(name, 600*second), 5*second)
	w.Run(second)
	victims, heal := w.doom(w.a, true), w.CutLink(c.Host(), w.Gateway(1))
	if w.Lock(w.AddClient().Open(10*second), exclusive(name, Wait), 90*second).State != Held {
		t.Fatal("the lock did not pass on", w.problems)
	}
	w.recover(victims)
	if h := w.currentState(w.a).Describe(name).Holders; len(h) != 1 || uint64(h[0].Token) != g.Token || !g.suspended {
		t.Fatalf("the recovery did not revive the suspended hold: %+v", h)
	}
	heal()
	w.Run(30 * second)
	if len(w.problems) > 0 || g.Lost != core.LostUnconfirmed {
		t.Errorf("the hold was lost with %q; %v", g.Lost, w.problems)
	}
}

// TestPromotionAwaitsSuspensions restarts a promoted region in isolation, where it confirms the tags of its old holds.
// Only the whole wait of docs/operate/recovery.md keeps them from resuming.
func TestPromotionAwaitsSuspensions(t *testing.T) {
	const ttl, limit = 10 * second, 120 * second
	for _, wait := range []Time{ttl, ttl + limit} {
		t.Run(fmt.Sprint(wait), func(t *testing.T) {
			w := scenario(t, Config{Seed: 400, Regions: 2, Driver: true})
			w.pin(t, "us/", 1)
			w.awaitRehomed(t, 20*second)
			w.Run(3 * second) // the gateways fetch the new map
			g := w.Lock(w.AddClientIn(1).Open(ttl), suspendable("us/job", limit), 5*second)
			rival := w.AddClientIn(0).Open(ttl)
			d := &disaster{w: w, at: w.now, region: regionNames[1]}
			w.CutRegion(1, true, true)
			for _, n := range w.nodes[3:] {
				n.crash(false)
				n.dead = true
			}
			w.Run(wait)
			for range 20 {
				if m := w.maps.newest; len(placement.PinsIn(m, d.region)) > 0 {
					d.promote(m)
					w.Run(second)
				}
			}
			if w.Lock(rival, exclusive("us/job", Wait), 20*second).State != Held {
				t.Fatal("the promoted name was not granted", w.problems)
			}
			w.Run(ttl) // the renewals that were sent before that grant become too old
			for _, n := range w.nodes[3:] {
				n.dead = false
				n.restart()
			}
			w.Run(20 * second)
			resumed := slices.ContainsFunc(w.problems, func(p Problem) bool { return p.Promise == "resumption" })
			if resumed != (wait == ttl) || !resumed && g.Lost != core.LostDeadline {
				t.Errorf("the hold was lost with %q; %v", g.Lost, w.problems)
			}
			if resumed {
				w.problems = nil // they were expected
			}
		})
	}
}
