package core

import (
	"testing"
	"time"

	"github.com/mortise-lock/mortise/gateway/core/internal/route"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
)

// TestMisleadingHints checks that wrong leader hints cause a bounded number of attempts, and that the gateway
// finds the leader once the hints are correct again.
func TestMisleadingHints(t *testing.T) {
	const wrongFor = 20 * time.Second
	for _, c := range []struct {
		name string
		// hint returns the queried node's hint, given the shard's actual term.
		hint func(w *sim, node uint64, term uint64) *nodev1.LeaderHint
	}{
		{"cycle", func(_ *sim, node, term uint64) *nodev1.LeaderHint {
			return &nodev1.LeaderHint{Shard: 1, Term: term, Node: node%3 + 1}
		}},
		{"unknown node", func(_ *sim, _, term uint64) *nodev1.LeaderHint {
			return &nodev1.LeaderHint{Shard: 1, Term: term + 1, Node: 99}
		}},
		{"cycle with decreasing terms", func(w *sim, node, term uint64) *nodev1.LeaderHint {
			return &nodev1.LeaderHint{Shard: 1, Term: term - min(term, uint64(w.now/time.Second)), Node: node%3 + 1}
		}},
		{"self", func(_ *sim, node, term uint64) *nodev1.LeaderHint {
			return &nodev1.LeaderHint{Shard: 1, Term: term, Node: node}
		}},
		{"no leader", func(_ *sim, _, term uint64) *nodev1.LeaderHint {
			return &nodev1.LeaderHint{Shard: 1, Term: term}
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			w := newSim(5, 1, 3)
			w.boot()
			a := w.open(1)
			attempts := 0
			s := w.shards[0]
			w.wrongHint = func(node uint64) *nodev1.LeaderHint {
				attempts++
				return c.hint(w, node, s.term)
			}
			s.leader = 0
			seq := a.acquire("x", 60_000)
			for until := w.now + wrongFor; w.now < until; {
				w.settleFor(time.Second)
				a.send()
			}
			// A fully grown backoff is at least MaxBackoff/2, and up to MaxHops hints are followed between
			// two backoffs.
			if limit := int(wrongFor/(route.MaxBackoff/2)) * (route.MaxHops + 1); attempts == 0 || attempts > limit {
				t.Errorf("%d attempts in %v, want 1 to %d", attempts, wrongFor, limit)
			}
			t.Logf("%d attempts in %v", attempts, wrongFor)
			w.wrongHint = nil
			w.elect(s, 2)
			w.settleFor(2 * time.Second)
			if a.tokens[seq] == 0 {
				t.Error("not granted within 2 s of the election")
			}
		})
	}
}

// TestUnresponsiveNode checks that the gateway drops a connected node that stops responding, and finds the new leader
// through the other nodes.
func TestUnresponsiveNode(t *testing.T) {
	w := newSim(8, 1, 3)
	w.boot()
	a := w.open(1)
	old := w.shards[0].leader
	w.elect(w.shards[0], old%3+1)
	for _, n := range w.nodes {
		n.out = nil // drop the leader hints
	}
	a.acquire("x", 0) // each call times out before its request is overdue
	for range 10 {
		w.nodes[old-1].in = nil // drop requests to the old leader
		w.settleWithBlackhole(old, time.Second)
		a.repeat()
		if len(a.tokens) == 1 {
			return
		}
	}
	t.Fatal("the acquire was not granted within 10 s")
}

// settleWithBlackhole is like settleFor, but drops all requests to and responses from one node.
func (w *sim) settleWithBlackhole(node uint64, d time.Duration) {
	for end := w.now + d; w.now < end; {
		w.nodes[node-1].in, w.nodes[node-1].out = nil, nil
		if !w.deliverOne() {
			at, ok := w.core.Next()
			if !ok || at > end {
				at = end
			}
			w.now = max(w.now, at)
			w.step(Input{Kind: Tick})
		}
	}
}

// TestNotReadyAfterStepDown checks that the gateway becomes unready when a leader reports that it stepped down,
// but not when a follower reports that it knows no leader.
func TestNotReadyAfterStepDown(t *testing.T) {
	w := newSim(1, 2, 3)
	w.boot()
	if ok, _, led := w.core.Ready(); !ok || led != 2 {
		t.Fatalf("not ready at the start: %d of 2 shards are led", led)
	}
	s := w.shards[0]
	none := func(from uint64) {
		w.step(Input{Kind: NodeFrame, Node: from, Response: &nodev1.ExchangeResponse{NodeTimeMs: millis(w.now),
			Leaders: []*nodev1.LeaderHint{{Shard: s.id, Term: s.term}}}})
	}
	none(s.leader%3 + 1)
	if ok, _, _ := w.core.Ready(); !ok {
		t.Error("not ready after a follower reported no leader")
	}
	none(s.leader)
	if ok, _, led := w.core.Ready(); ok || led != 1 {
		t.Errorf("after a step-down: ready=%v with %d leaders, want false with 1", ok, led)
	}
	w.elect(s, s.leader%3+1)
	w.settle()
	if ok, _, _ := w.core.Ready(); !ok {
		t.Error("not ready after the next election")
	}
}
