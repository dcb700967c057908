//go:build system

package sim

import (
	"fmt"
	"testing"
)

// holdAndDie lets a client take one lock in each shard, and kills it.
func (w *World) holdAndDie() (names []string) {
	c := w.AddClient()
	s := c.Open(10 * second)
	for _, id := range w.lockShards() {
		names = append(names, w.NameIn(id, 0))
		w.Lock(s, exclusive(w.NameIn(id, 0), 0), 5*second)
	}
	c.Kill(true)
	return names
}

// TestStutteringNode pauses one node for most of every period. It must give up its leaders, while a dead client's
// holds end in time (P4) and a running client keeps its own.
func TestStutteringNode(t *testing.T) {
	for seed, pause := range []Time{300 * ms, 600 * ms, 850 * ms, 1500 * ms} {
		t.Run(pause.String(), func(t *testing.T) {
			w := leaderPerNode(t, Config{Seed: uint64(seed), Nodes: 3})
			kept := w.Lock(w.AddClient().Open(10*second), exclusive(w.NameIn(1, 1), 0), 5*second)
			w.holdAndDie()
			stop := w.Stutter(1, pause, 100*ms)
			w.Run(10 * second)
			for _, id := range w.allShards() {
				if w.Leader(id) <= 1 { // 0 if the leader is paused
					t.Errorf("no other node leads shard %d", id)
				}
			}
			before := w.terms()
			w.Run(30 * second)
			if w.terms() != before || !kept.Protected() {
				t.Errorf("%d further leader changes; hold kept: %v", w.terms()-before, kept.Protected())
			}
			if w.stats.JudgedExpiries == 0 {
				t.Error("no expiry was judged")
			}
			stop()
			end(t, w)
		})
	}
}

// TestPausesNearElectionTimeout checks P12 for a node whose pauses are too short for many followers to start an
// election. It leads more shards than it could transfer at once, and resumes in the middle of some of their elections.
func TestPausesNearElectionTimeout(t *testing.T) {
	for _, c := range []struct{ rtt, run Time }{{ms, 10 * ms}, {30 * ms, 20 * ms}, {150 * ms, 310 * ms}} {
		for _, pause := range []Time{950 * ms, 1100 * ms, 1500 * ms} {
			t.Run(fmt.Sprintf("RTT %v/pause %v", c.rtt, pause), func(t *testing.T) {
				w := scenario(t, Config{Seed: 1, Shards: 48, Latency: c.rtt / 2})
				held := renewedHolds(w, 50)
				slow := w.Leader(1)
				w.Stutter(slow, pause, c.run)
				w.Run(2 * defaultTTL)
				expectProtected(t, w, held)
				for _, id := range w.allShards() {
					if leader := w.Leader(id); leader == 0 || leader == slow {
						t.Errorf("no other node leads shard %d", id)
					}
				}
			})
		}
	}
}

// TestShortPauses checks P12 for pauses that cause no election timeout, and cost only some probes.
func TestShortPauses(t *testing.T) {
	for _, rtt := range []Time{ms, 60 * ms, 150 * ms} {
		for seed, pause := range []Time{400 * ms, 490 * ms, 520 * ms, 600 * ms, 700 * ms, 800 * ms} {
			t.Run(fmt.Sprintf("RTT %v/pause %v", rtt, pause), func(t *testing.T) {
				w := scenario(t, Config{Seed: uint64(seed), Shards: 12, Latency: rtt / 2, Embedded: true})
				held := renewedHolds(w, 30)
				w.Stutter(w.Leader(1), pause, 10*ms)
				w.Run(2 * defaultTTL)
				expectProtected(t, w, held)
			})
		}
	}
}

// TestStaggeredPauses lets all nodes pause repeatedly, at different times. None would be a better leader, and each
// election would restart the leases.
func TestStaggeredPauses(t *testing.T) {
	w := scenario(t, Config{Seed: 1, Nodes: 3, Shards: 12})
	names, before := w.holdAndDie(), w.terms()
	for n := range 3 {
		w.Stutter(n+1, 600*ms, 200*ms)
		w.Run(250 * ms)
	}
	w.Run(15 * second)
	if w.terms() != before || w.Expired() < uint64(len(names)) {
		t.Errorf("%d leader changes; %d of %d registrations have expired", w.terms()-before, w.Expired(), len(names))
	}
}

// TestStutterWithoutSuccessor covers the leaders that stay: the pauses must not add up to a longer lease.
func TestStutterWithoutSuccessor(t *testing.T) {
	for _, nodes := range []int{1, 3} {
		t.Run(fmt.Sprint(nodes, " nodes"), func(t *testing.T) {
			w := scenario(t, Config{Seed: 1, Nodes: nodes, Shards: 3})
			names, before := w.holdAndDie(), w.terms()
			for n := range nodes {
				w.Stutter(n+1, 600*ms, 100*ms)
			}
			w.Run(13 * second)
			if w.Expired() < uint64(len(names)) {
				t.Errorf("%d of %d registrations have expired", w.Expired(), len(names))
			}
			w.Run(20 * second)
			if w.terms() != before {
				t.Errorf("%d leader changes", w.terms()-before)
			}
		})
	}
}

// TestLongPauseAfterStutter pauses all nodes for three TTLs, directly after shorter pauses.
func TestLongPauseAfterStutter(t *testing.T) {
	w := scenario(t, Config{Seed: 1, Nodes: 3, Shards: 3})
	w.holdAndDie()
	for _, pause := range []Time{600 * ms, 600 * ms, 30 * second} {
		for n := range 3 {
			w.Pause(n + 1)
		}
		w.Run(pause)
		for n := range 3 {
			w.Resume(n + 1)
		}
		w.Run(200 * ms)
	}
	w.Run(5 * second)
	if w.Expired() != 0 {
		t.Errorf("%d registrations have expired", w.Expired())
	}
}

// TestStutteringDisk stalls a leader's disk repeatedly, each time for less than the threshold of a stall.
func TestStutteringDisk(t *testing.T) {
	w := leaderPerNode(t, Config{Seed: 1, Nodes: 3})
	s := w.AddClient().Open(10 * second)
	for i := range 8 {
		w.StallDisk(1)
		s.Acquire(exclusive(w.NameIn(1, i), 0))
		w.Run(1700 * ms)
		w.UnstallDisk(1)
		w.Run(200 * ms)
	}
	if w.leads(1) {
		t.Error("the node still leads")
	}
	end(t, w)
}
