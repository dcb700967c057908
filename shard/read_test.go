package shard

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
)

// TestListingUnderChurn interleaves a listing with acquires and releases. The listing must be sorted and
// distinct, include every continuously held lock, and include no lock that was never held.
func TestListingUnderChurn(t *testing.T) {
	for seed := range uint64(30) {
		rng := rand.New(rand.NewPCG(seed, 1))
		r := newRig(t)
		reg := r.register(1)
		type lock struct {
			seq  uint64
			name string
		}
		var seq uint64
		held, ever := []lock{}, map[string]bool{}
		acquire := func() {
			seq++
			l := lock{seq, fmt.Sprintf("n-%03d", rng.IntN(500))}
			if slices.ContainsFunc(held, func(h lock) bool { return h.name == l.name }) {
				return
			}
			if res := r.apply(Command{Kind: KindAcquire, Registration: reg, Acquire: AcquireID{Seq: l.seq},
				Name: l.name, Mode: Exclusive}); res[0].Status != StatusOK {
				t.Fatalf("%+v", res)
			}
			held, ever[l.name] = append(held, l), true
		}
		release := func() {
			i := rng.IntN(len(held))
			l := held[i]
			held = slices.Delete(held, i, i+1)
			if res := r.apply(Command{Kind: KindRelease, Registration: reg, Acquire: AcquireID{Seq: l.seq},
				Name: l.name}); res[0].Status != StatusOK {
				t.Fatalf("%+v", res)
			}
		}
		for len(held) < 200 {
			acquire()
		}
		prefix, limit := "n-", 1+rng.IntN(300)
		if seed%3 == 0 {
			prefix = "n-1"
		}
		always := map[string]bool{}
		for _, l := range held {
			if strings.HasPrefix(l.name, prefix) {
				always[l.name] = true
			}
		}
		// Read all pages, acquiring and releasing between scan steps.
		var got []string
		after, more := "", true
		for more {
			x := NewListing(prefix, after, limit)
			for x != nil {
				for !r.m.ScanListing(x, 1+rng.IntN(40)) {
					for range rng.IntN(6) {
						if rng.IntN(2) == 0 {
							acquire()
						} else {
							release()
						}
					}
					now := map[string]bool{}
					for _, l := range held {
						now[l.name] = true
					}
					for n := range always {
						if !now[n] {
							delete(always, n)
						}
					}
				}
				var locks []LockView
				var last string
				if locks, last, more = r.m.ListingPage(x); len(locks) == 0 && more {
					x = x.After(last)
				} else {
					x = nil
				}
				for _, l := range locks {
					got, after = append(got, l.Name), l.Name
				}
			}
		}
		if !slices.IsSorted(got) || len(slices.Compact(slices.Clone(got))) != len(got) {
			t.Fatalf("seed %d: listing is unsorted or has duplicates: %v", seed, got)
		}
		for _, n := range got {
			if !ever[n] || !strings.HasPrefix(n, prefix) {
				t.Errorf("seed %d: unexpected lock %s in the listing", seed, n)
			}
		}
		for n := range always {
			if _, ok := slices.BinarySearch(got, n); !ok {
				t.Errorf("seed %d: %s was locked all the time and is not listed", seed, n)
			}
		}
	}
}

// TestHasAcquire checks the lookup of holds, waits and cached results by ID and name.
func TestHasAcquire(t *testing.T) {
	r := newRig(t)
	a, b := r.register(1), r.register(2)
	r.apply(
		Command{Kind: KindAcquire, Registration: a, Acquire: AcquireID{Seq: 1}, Name: "x", Mode: Exclusive},
		Command{Kind: KindAcquire, Registration: b, Acquire: AcquireID{Seq: 1}, Name: "x", Mode: Exclusive, Wait: 5e9},
		Command{Kind: KindAcquire, Registration: b, Acquire: AcquireID{Seq: 2}, Name: "x", Mode: Exclusive},
	)
	for _, c := range []struct {
		reg  Registration
		seq  uint64
		name string
		want bool
	}{
		{a, 1, "x", true}, {b, 1, "x", true}, {b, 2, "x", true}, {a, 2, "x", false}, {a, 1, "y", false},
		{99, 1, "x", false},
	} {
		if got := r.m.HasAcquire(c.reg, AcquireID{Seq: c.seq}, c.name); got != c.want {
			t.Errorf("registration %d, seq %d, %s: %v", c.reg, c.seq, c.name, got)
		}
	}
}
