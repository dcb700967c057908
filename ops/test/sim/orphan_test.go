package sim

import "testing"

// TestCancelOutlastedByOutage cancels a wait during an outage that lasts until the SDK has given up (H9). The wait is
// then granted, and renewed with another hold of its session, so only the checksum can end it.
func TestCancelOutlastedByOutage(t *testing.T) {
	const ttl = 10 * second
	w := scenario(t, Config{Seed: 1, Nodes: 3, Shards: 1})
	first := w.Lock(w.AddClient().Open(120*second), exclusive("x", 0), 5*second)
	s := w.AddClient().Open(ttl)
	abandoned := s.Acquire(exclusive("x", Wait))
	w.Run(second)
	for node := range 3 {
		w.Crash(node + 1)
	}
	abandoned.Cancel()
	w.Run(4 * ttl)
	for node := range 3 {
		w.Restart(node + 1)
	}
	other := w.Lock(s, exclusive("y", 0), ttl)
	if !s.gaveUpCancel("x") {
		t.Fatal("the wait did not outlast the outage")
	}
	first.Release()
	if next := w.Lock(w.AddClient().Open(ttl), exclusive("x", Wait), ttl+second); next.State != Held {
		t.Error("the orphan still holds the lock")
	}
	if !other.Protected() || w.stats.Paths[pathOrphanReported] == 0 {
		t.Error("the orphan did not end through a report to its session")
	}
	end(t, w)
}
