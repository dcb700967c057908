//go:build system

package sim

import (
	"testing"
)

// TestIdleRegistrations checks that empty registrations are neither renewed nor
// expired, that an acquire arms their expiry again, and that they are collected.
func TestIdleRegistrations(t *testing.T) {
	const shards, ttl = 4, 3 * second
	w := scenario(t, Config{Seed: 1, Shards: shards})
	renewals := func() (sum uint64) {
		for _, n := range w.nodes {
			for _, l := range n.loops {
				sum += l.w.Counters().Renewals
			}
		}
		return sum
	}
	registrations := func() (sum uint64) {
		for _, id := range w.lockShards() {
			sum += w.leader(id).loopOf(id).w.Machine(id).Stats().Registrations
		}
		return sum
	}
	a, b := w.AddClient(), w.AddClient()
	a.Open(ttl)
	for _, id := range w.lockShards() {
		w.Lock(a.Session, exclusive(w.nameIn("x", id, 0), 0), 5*second).Release()
	}
	w.Run(ttl)
	before := renewals()
	w.Run(10 * ttl)
	if n := renewals() - before; n > 40 || registrations() != shards || w.Expired() != 0 {
		t.Fatalf("%d renewals in ten TTLs, %d registrations, %d expired", n, registrations(), w.Expired())
	}

	name := w.nameIn("x", 1, 0)
	if g := w.Lock(a.Session, exclusive(name, 0), 50*ms); g.State != Held {
		t.Fatal("the grant in an idle registration had to wait for a renewal")
	}
	a.Kill(false)
	next := b.Open(ttl).Acquire(exclusive(name, Wait))
	if !w.Until(ttl+second/2, func() bool { return next.State == Held }) {
		t.Fatal("the dead client's hold did not expire")
	}
	b.Session.Close()
	w.Run(w.cfg.ShardLimits.Retention.Idle + 10*second)
	if registrations() != 0 {
		t.Errorf("%d registrations were not collected", registrations())
	}
	end(t, w)
}
