//go:build system

package sim

import (
	"fmt"
	"testing"
)

// killLeaders crashes the leader of shard 1 at the given interval, and restarts it after 3 s. It returns the number of
// crashes so far.
func killLeaders(w *World, interval Time) (kills *int) {
	kills = new(int)
	var kill func()
	kill = func() {
		if n := w.Leader(1); n != 0 {
			*kills++
			w.Crash(n)
			w.after(3*second, func() { w.Restart(n) })
		}
		w.after(interval, kill)
	}
	w.after(interval, kill)
	return kills
}

// No term lasts for a TTL. A dead client's lock passes on within the bound of P4, and live clients keep theirs.
func TestExpiryAcrossFailovers(t *testing.T) {
	for _, c := range []struct{ ttl, interval Time }{
		{300 * second, 60 * second}, {45 * second, 37 * second}, {30 * second, 12 * second}, {10 * second, 9 * second},
	} {
		t.Run(fmt.Sprint(c.ttl), func(t *testing.T) {
			w := scenario(t, Config{Seed: 1, Shards: 1, Gateways: 2})
			var live []*Grant
			for i := range 3 {
				live = append(live, w.Lock(w.AddClient().Open(c.ttl), exclusive(fmt.Sprint("live", i), 0), 5*second))
				w.Run(c.ttl / 9)
			}
			unary := curlLock(t, w.AddClient().openCurl(c.ttl), "unary")
			dead := w.AddClient()
			w.Lock(dead.Open(c.ttl), exclusive("x", 0), 5*second)
			standby := w.Lock(w.AddClient().Open(c.ttl), exclusive("x", Wait), second)
			dead.Kill(true)
			diedAt, kills := w.now, killLeaders(w, c.interval)

			w.Until(5*c.ttl, func() bool { return standby.State != Pending })
			took, bound := w.now-diedAt, 2*c.ttl+Time(*kills)*(failoverCost+electionTime)
			if standby.State != Held || took > bound {
				t.Fatalf("the standby is %v after %v, want a grant within %v; %v",
					standby.State, took, bound, w.problems)
			}
			t.Logf("the lock passed on after %v and %d failovers", took, *kills)
			w.Run(c.ttl / 2)
			for _, g := range append(live, standby) {
				if !g.Protected() {
					t.Errorf("a live client lost %s", g.Req.Name)
				}
			}
			if !unary.actsAsHolder || len(w.problems) > 0 {
				t.Errorf("the unary client holds its lock: %v; violations: %v", unary.actsAsHolder, w.problems)
			}
		})
	}
}

// The check of P4 is the only judge here, so that a mutant shows that it rejects a gateway that repeats renewals.
func TestRenewalsEndWithClient(t *testing.T) {
	w := scenario(t, Config{Seed: 1, Shards: 1, Gateways: 1})
	c := w.AddClient()
	w.Lock(c.Open(defaultTTL), exclusive("x", 0), 5*second)
	w.Run(defaultTTL)
	c.Kill(true)
	w.Run(maxTransit + 2*defaultTTL)
	if len(w.problems) > 0 || w.stats.JudgedExpiries != 1 {
		t.Errorf("%d expiries were judged, with the violations %v", w.stats.JudgedExpiries, w.problems)
	}
}
