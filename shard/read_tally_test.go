package shard

import (
	"fmt"
	"math/rand/v2"
	"testing"
)

// TestTally checks that a tally agrees with List for random states and scan step sizes.
func TestTally(t *testing.T) {
	for seed := range uint64(20) {
		rng := rand.New(rand.NewPCG(seed, 1))
		r := newRig(t)
		regs := []Registration{r.register(1), r.register(2), r.register(3)}
		for seq := range uint64(300) {
			name := fmt.Sprintf("%s%d", []string{"pay/", "pay/x/", "other"}[rng.IntN(3)], rng.IntN(40))
			r.apply(Command{Kind: KindAcquire, Registration: regs[rng.IntN(3)], Acquire: AcquireID{Seq: seq + 1},
				Name: name,
				Mode: []Mode{Exclusive, Shared}[rng.IntN(2)], Wait: 1 << 40})
		}
		r.apply(Command{Kind: KindClose, Registration: regs[0]})
		names := []Selector{
			{Prefix: "pay/", Excluded: []string{"pay/x/"}, HashLast: maxHash / 2}, {
				Prefix: "other", HashFirst: maxHash / 4, HashLast: maxHash,
			},
		}
		locks, _ := r.m.List("", "", 1000)
		var want Tally
		for _, l := range locks {
			if names[0].Contains(l.Name) || names[1].Contains(l.Name) {
				want.Names, want.Holds, want.Waits = want.Names+1, want.Holds+uint64(len(l.Holders)),
					want.Waits+uint64(l.Waiters)
			}
		}
		x := NewTally(names)
		for !r.m.ScanTally(x, 1+rng.IntN(20)) {
		}
		if x.Names != want.Names || x.Holds != want.Holds || x.Waits != want.Waits || x.Waits == 0 {
			t.Fatalf("seed %d: got %+v, want %+v", seed, x, want)
		}
	}
}
