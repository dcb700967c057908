package shard

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
)

// TestAssign applies random assignments to a shard with holds, waits and frozen spans. It checks ownership,
// token monotonicity, idempotence and the snapshot round trip.
func TestAssign(t *testing.T) {
	eighth := func(i int) Selector {
		return Selector{
			Prefix: []string{"", "a/"}[i%2], Excluded: [][]string{{"a/"}, nil}[i%2], HashFirst: uint64(i/2) << 62,
			HashLast: uint64(i/2)<<62 + 1<<62 - 1,
		}
	}
	for seed := range uint64(60) {
		rng := rand.New(rand.NewPCG(seed, 3))
		draw := func() (list []Selector) {
			for i := range 8 {
				if rng.IntN(2) == 0 {
					list = With(list, eighth(i))
				}
			}
			return list
		}
		p := newPair(t, Limits{})
		r := p.src
		regs := []Registration{r.register(1), r.register(2), r.register(3)}
		names := map[string]uint64{}
		for i := range 60 {
			name := fmt.Sprintf("%s%d", []string{"a/", "b"}[i%2], i/2)
			id := AcquireID{Seq: uint64(i + 1)}
			for range 1 + rng.IntN(3) {
				r.apply(Command{
					Kind: KindAcquire, Registration: regs[rng.IntN(3)], Acquire: id, Name: name, Mode: Exclusive,
					Wait: 60e9,
				})
			}
			names[name] = uint64(r.m.Describe(name).Holders[0].Token)
		}
		for i := range uint32(2) {
			r.step(KindFreeze, Migration{ID: 1, Span: i + 1, Peer: 2, Selector: eighth(rng.IntN(8))})
		}
		closed := rng.IntN(3)
		r.apply(Command{Kind: KindClose, Registration: regs[closed]})
		was := slices.Clone(r.m.Selectors())

		owns, floor := draw(), uint64(seed)<<45
		h := Migration{ID: 5, CompletedBelow: 5, Peer: 3, Owns: owns, Floor: floor}
		before := r.m.nextToken
		if res := r.apply(Command{Kind: KindAssign, Migration: &h})[0]; res.Status != StatusOK {
			t.Fatalf("seed %d: %+v", seed, res)
		}
		if err := r.m.Check(); err != nil {
			t.Fatalf("seed %d: %v", seed, err)
		}
		if len(r.m.FrozenSpans()) > 0 || r.m.CompletedBelow() != 6 {
			t.Errorf("seed %d: got frozen spans %v, completed below %d; want none, 6",
				seed, r.m.FrozenSpans(), r.m.CompletedBelow())
		}
		for name, token := range names {
			wanted := slices.ContainsFunc(owns, func(s Selector) bool { return s.Contains(name) })
			d := r.m.Describe(name)
			if r.m.Owns(name) != wanted || !wanted && len(d.Holders)+d.Waiters > 0 {
				t.Errorf("seed %d: %s is owned: %v, wanted: %v, %+v", seed, name, r.m.Owns(name), wanted, d)
			}
			if wanted && len(d.Holders) > 0 && uint64(d.Holders[0].Token) < token {
				t.Errorf("seed %d: %s had token %d, and has %+v", seed, name, token, d)
			}
		}
		if gained := len(WithoutAll(owns, was)) > 0; gained && r.m.nextToken < max(before, floor) {
			t.Errorf("seed %d: next token %d after %d, with floor %d; gained names: %v",
				seed, r.m.nextToken, before, floor, gained)
		}
		got := slices.Clone(r.m.Selectors())
		h.Owns = nil
		if res := r.apply(Command{Kind: KindAssign, Migration: &h})[0]; res.Status != StatusNoEffect ||
			len(r.m.Selectors()) != len(got) {
			t.Errorf("seed %d: duplicate assignment took effect: %+v", seed, res)
		}
		r.reload(t)
	}
}

func TestAssignRestartsListings(t *testing.T) {
	r := newPair(t, Limits{}).src
	start := r.m.generation
	r.apply(Command{Kind: KindAssign, Migration: &Migration{ID: 5, CompletedBelow: 5, Peer: 3}})
	if r.m.Listable("", start) {
		t.Error("a listing that spans an assignment was reported complete")
	}
}
