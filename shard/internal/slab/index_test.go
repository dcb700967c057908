package slab

import (
	"math/rand/v2"
	"testing"
)

// Lookups and removals must not read the records of other keys, at any load factor: each read is a cache miss.
func TestIndexReadsFewRecords(t *testing.T) {
	const n = 100_000
	rng := rand.New(rand.NewPCG(1, 2))
	hashes := make([]uint32, n+1)
	reads := 0
	x := NewIndex()
	find := func(h uint32) uint32 {
		return x.Find(hashes[h], func(other uint32) bool { reads++; return other == h })
	}
	for h := uint32(1); h <= n; h++ {
		hashes[h] = rng.Uint32()
		if find(h) != 0 {
			t.Fatalf("found handle %d before its insertion", h)
		}
		x.Insert(hashes[h], h)
	}
	for h := uint32(1); h <= n; h++ {
		if find(h) != h {
			t.Fatalf("handle %d is missing", h)
		}
		x.Remove(hashes[h], h)
		if find(h) != 0 {
			t.Fatalf("found handle %d after its removal", h)
		}
	}
	// One read for the match, and a few for equal hashes.
	if x.Len() != 0 || reads > n+n/100 {
		t.Errorf("%d handles left after %.2f reads per handle, want 0 after one", x.Len(), float64(reads)/n)
	}
}
