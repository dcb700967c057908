package slab

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"testing"
)

// orderedRig has an index over the keys of handles 1 to n, and counts the reads of keys.
type orderedRig struct {
	Ordered
	keys  [][]byte
	reads int
}

func newOrderedRig(n int, key func(h int) []byte) *orderedRig {
	r := &orderedRig{keys: make([][]byte, n+1)}
	for h := 1; h <= n; h++ {
		r.keys[h] = key(h)
	}
	r.Ordered = NewOrdered(func(h uint32) []byte { r.reads++; return r.keys[h] })
	return r
}

// keyShapes returns functions that give each handle a distinct key.
func keyShapes(rng *rand.Rand) map[string]func(h int) []byte {
	return map[string]func(h int) []byte{
		"ascending":  func(h int) []byte { return fmt.Appendf(nil, "job/%08d", h) },
		"descending": func(h int) []byte { return fmt.Appendf(nil, "job/%08d", 1e7-h) },
		"random":     func(h int) []byte { return fmt.Appendf(nil, "%x/%d", rng.Uint64(), h) },
		"nested": func(h int) []byte {
			return fmt.Appendf(nil, "tenant-%d/a/long/shared/path/%d/another/shared/path/%d", h%7, h%300, h)
		},
		"trailing zeros": func(h int) []byte { return append(fmt.Appendf(nil, "%d", h/20), make([]byte, h%20)...) },
	}
}

func TestOrderedAgainstSortedSlice(t *testing.T) {
	const n = 6000
	for shape := range keyShapes(nil) {
		rng := rand.New(rand.NewPCG(1, 2))
		r, present := newOrderedRig(n, keyShapes(rng)[shape]), make([]bool, n+1)
		set := func(h int, want bool) {
			if want && !present[h] {
				r.Insert(uint32(h))
			} else if !want && present[h] {
				r.Remove(uint32(h))
			}
			present[h] = want
		}
		r.BeginLoad()
		for h := 1; h <= n; h++ {
			set(h, h%5 > 0)
		}
		r.EndLoad()
		for _, percent := range []int{80, 100, 30, 2, 0, 60, 100, 0, 100} {
			for _, from := range [][]byte{nil, r.keys[1+rng.IntN(n)], append(r.keys[1+rng.IntN(n)], '!'), {0xff}} {
				var want []uint32
				for h := 1; h <= n; h++ {
					if present[h] && bytes.Compare(r.keys[h], from) >= 0 {
						want = append(want, uint32(h))
					}
				}
				slices.SortFunc(want, func(a, b uint32) int { return bytes.Compare(r.keys[a], r.keys[b]) })
				if flushed := r.Flush(); flushed > MaxPending || from == nil && r.Len() != len(want) {
					t.Fatalf("%s: flushed %d of %d handles, want %d handles", shape, flushed, r.Len(), len(want))
				}
				if got := slices.Collect(r.From(from)); !slices.Equal(got, want) {
					t.Fatalf("%s, from %q: got %d handles, want %d in order", shape, from, len(got), len(want))
				}
			}
			order := rng.Perm(n)
			if percent%20 == 0 {
				slices.Sort(order)
			}
			for _, i := range order {
				set(i+1, rng.IntN(100) < percent)
			}
		}
	}
}

// Each read of a key is a cache miss in a large slab.
func TestOrderedReadsFewKeys(t *testing.T) {
	const n, inFlight = 50_000, 500
	for shape, key := range keyShapes(rand.New(rand.NewPCG(1, 2))) {
		r := newOrderedRig(2*n, key)
		check := func(what string, limit int) {
			if r.reads > limit {
				t.Errorf("%s: %s read %d keys, want at most %d", shape, what, r.reads, limit)
			}
			r.reads = 0
		}
		r.BeginLoad()
		for h := range uint32(n) {
			r.Insert(h + 1)
		}
		r.EndLoad()
		check("loading", 10*n)
		for range r.From(r.keys[n/2]) {
			break
		}
		check("a search", 20)
		for h := uint32(n + 1); h <= 2*n; h++ {
			r.Insert(h)
			if h > n+inFlight {
				r.Remove(h - inFlight)
			}
		}
		check("short-lived records", 0)
		for h := range uint32(n) {
			r.Remove(h + 1)
		}
		check("removing all records", n/4)
	}
}

func TestOrderedMemory(t *testing.T) {
	const n = 50_000
	heap := func() int {
		var s runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&s)
		return int(s.HeapAlloc)
	}
	for shape, key := range keyShapes(rand.New(rand.NewPCG(1, 2))) {
		r := newOrderedRig(n, key)
		before := heap()
		for h := range uint32(n) {
			r.Insert(h + 1)
		}
		if got := (heap() - before) / n; got >= 16 {
			t.Errorf("%s: %d bytes per record, want less than 16", shape, got)
		}
		for h := range uint32(n) {
			if h%10 > 0 {
				r.Remove(h + 1)
			}
		}
		if got := len(r.root) * leafSize * 4 / r.Len(); got > 11 {
			t.Errorf("%s: after removals, the leaves take %d bytes per record, want at most 11", shape, got)
		}
	}
}
