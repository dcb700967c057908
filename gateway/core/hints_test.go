package core

import (
	"testing"
	"time"

	"github.com/mortise-lock/mortise/gateway/core/internal/route"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
)

// TestMisleadingHints checks that wrong leader hints cause a bounded number of attempts, and that the gateway
// finds the leader once the hints are correct again (T21).
func TestMisleadingHints(t *testing.T) {
	const wrongFor = 20 * time.Second
	for _, c := range []struct {
		name string
		// hint returns the queried node's hint, given the shard's actual term.
		hint func(w *sim, asked uint64, term uint64) *nodev1.LeaderHint
	}{
		{"cycle", func(_ *sim, asked, term uint64) *nodev1.LeaderHint {
			return &nodev1.LeaderHint{Shard: 1, Term: term, Node: asked%3 + 1}
		}},
		{"unknown node", func(_ *sim, _, term uint64) *nodev1.LeaderHint {
			return &nodev1.LeaderHint{Shard: 1, Term: term + 1, Node: 99}
		}},
		{"cycle with decreasing terms", func(w *sim, asked, term uint64) *nodev1.LeaderHint {
			return &nodev1.LeaderHint{Shard: 1, Term: term - min(term, uint64(w.now/time.Second)), Node: asked%3 + 1}
		}},
		{"self", func(_ *sim, asked, term uint64) *nodev1.LeaderHint {
			return &nodev1.LeaderHint{Shard: 1, Term: term, Node: asked}
		}},
		{"no leader", func(_ *sim, _, term uint64) *nodev1.LeaderHint {
			return &nodev1.LeaderHint{Shard: 1, Term: term}
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			w := newSim(5, 1, 3)
			w.boot()
			a := w.open(1)
			a.acquire("first", 0) // register before the fault
			w.settle()
			a.poll()
			attempts := 0
			s := w.shards[0]
			w.astray = func(asked uint64) *nodev1.LeaderHint {
				attempts++
				return c.hint(w, asked, s.term)
			}
			s.leader = 0
			seq := a.acquire("second", 60_000)
			for until := w.now + wrongFor; w.now < until; {
				w.settleFor(time.Second)
				a.send()
			}
			// A fully grown backoff is at least MaxBackoff/2, and up to MaxHops hints are followed between
			// two backoffs.
			if most := int(wrongFor/(route.MaxBackoff/2)) * (route.MaxHops + 1); attempts == 0 || attempts > most {
				t.Errorf("%d attempts in %v, want 1 to %d", attempts, wrongFor, most)
			}
			t.Logf("%d attempts in %v", attempts, wrongFor)
			w.astray = nil
			w.lead(s, 2)
			w.settleFor(2 * time.Second)
			a.poll()
			if a.tokens[seq] == 0 {
				t.Error("not granted within 2 s of the election")
			}
		})
	}
}
