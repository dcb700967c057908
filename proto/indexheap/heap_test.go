package indexheap

import (
	"math/rand/v2"
	"testing"
)

type item struct {
	Slot
	key int
}

func (x *item) Before(y *item) bool { return x.key < y.key }

func TestRandomOperations(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	items, want := make([]item, 40), map[*item]bool{}
	var h Heap[*item]
	for step := range 10_000 {
		if x := &items[rng.IntN(len(items))]; rng.IntN(3) == 0 {
			h.Remove(x)
			delete(want, x)
		} else {
			x.key, want[x] = rng.IntN(30), true
			h.Set(x)
		}
		for i, x := range h {
			if !want[x] || x.pos != i+1 || x.Before(h[(i-1)/2]) {
				t.Fatalf("step %d: item %+v is misplaced at index %d", step, x, i)
			}
		}
		for i := range items {
			if x := &items[i]; x.InHeap() != want[x] || len(h) != len(want) {
				t.Fatalf("step %d: got %d items and InHeap %v, want %d and %v", step, len(h), x.InHeap(), len(want),
					want[x])
			}
		}
	}
}
