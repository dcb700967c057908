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
