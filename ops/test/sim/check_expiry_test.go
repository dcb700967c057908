//go:build system

package sim

import "testing"

// TestExpiryCheck tells the check of P4 that a client has died, although it keeps renewing. The hold that remains is a
// violation as long as a quorum works.
func TestExpiryCheck(t *testing.T) {
	for crashed, violates := range []bool{true, true, false} {
		w := scenario(t, Config{Seed: 1, Shards: 1})
		s := w.AddClient().Open(10 * second)
		w.Lock(s, exclusive("x", 0), 5*second)
		w.progress.watchExpiry(s)
		leader := w.Leader(1)
		for i := range crashed {
			w.Crash((leader+i)%3 + 1)
		}
		w.Run(maxTransit + 20*second)
		if got := len(w.problems) > 0; got != violates || got && w.problems[0].Promise != "P4" {
			t.Errorf("%d followers are down: got the violations %v", crashed, w.problems)
		}
		w.problems = nil // they were expected
	}
}

// TestExpiryCheckSpansFailovers is like TestExpiryCheck, with terms that are shorter than the TTL.
func TestExpiryCheckSpansFailovers(t *testing.T) {
	w := scenario(t, Config{Seed: 1, Shards: 1})
	s := w.AddClient().Open(30 * second)
	w.Lock(s, exclusive("x", 0), 5*second)
	w.progress.watchExpiry(s)
	killLeaders(w, 20*second)
	w.Run(maxTransit + 120*second)
	if len(w.problems) == 0 || w.problems[0].Promise != "P4" {
		t.Errorf("got the violations %v, want one of P4", w.problems)
	}
	w.problems = nil
}
