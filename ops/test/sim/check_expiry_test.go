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

// TestExpiryCheckAllowsForEachFailover crashes two leaders of five voters in turn. Each successor grants a full TTL.
func TestExpiryCheckAllowsForEachFailover(t *testing.T) {
	const ttl = 30 * second
	w := scenario(t, Config{Seed: 1, Shards: 1, Nodes: 5, Replicas: 5})
	s := w.AddClient().Open(ttl)
	w.Lock(s, exclusive("x", 0), 5*second)
	s.c.Kill(false)
	for range 2 {
		w.Run(ttl - 3*second)
		w.Crash(w.Leader(1))
	}
	w.Run(2 * ttl)
	if len(w.problems) > 0 || w.stats.JudgedExpiries != 1 {
		t.Errorf("%d expiries were judged, with the violations %v", w.stats.JudgedExpiries, w.problems)
	}
}
