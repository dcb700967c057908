// Package indexheap provides a binary min-heap whose items know their positions, so that any item can be moved or
// removed in logarithmic time. It is for the use of this project only.
package indexheap

// Slot holds an item's position. Items embed it. The zero value is in no heap.
type Slot struct{ pos int } // index plus 1

func (s *Slot) slot() *Slot { return s }

// InHeap reports whether the item is in a heap.
func (s *Slot) InHeap() bool { return s.pos != 0 }

// Item is a pointer to a struct that embeds a Slot. It can be in one heap at a time.
type Item[T any] interface {
	// Before reports whether the item precedes another.
	Before(T) bool
	slot() *Slot
}

// Heap has its first item at index 0. Callers may read the slice, but not modify it.
type Heap[T Item[T]] []T

// Set inserts x, or restores the order after the key of x has changed.
func (h *Heap[T]) Set(x T) {
	if s := x.slot(); s.pos != 0 {
		h.settle(x, s.pos-1)
		return
	}
	*h = append(*h, x)
	h.settle(x, len(*h)-1)
}

// Remove removes x if it is in the heap.
func (h *Heap[T]) Remove(x T) {
	i, n := x.slot().pos-1, len(*h)-1
	if i < 0 {
		return
	}
	last := (*h)[n]
	clear((*h)[n:])
	*h, x.slot().pos = (*h)[:n], 0
	if i < n {
		h.settle(last, i)
	}
}

// settle moves x from index i to its place.
func (h Heap[T]) settle(x T, i int) {
	for ; i > 0 && x.Before(h[(i-1)/2]); i = (i - 1) / 2 {
		h.put(h[(i-1)/2], i)
	}
	for child := 2*i + 1; child < len(h); i, child = child, 2*child+1 {
		if child+1 < len(h) && h[child+1].Before(h[child]) {
			child++
		}
		if !h[child].Before(x) {
			break
		}
		h.put(h[child], i)
	}
	h.put(x, i)
}

func (h Heap[T]) put(x T, i int) { h[i], x.slot().pos = x, i+1 }
