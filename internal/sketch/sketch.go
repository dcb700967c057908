// Package sketch finds the most frequent names in a stream in bounded memory. Its types are not safe for
// concurrent use.
//
// It implements Space-Saving (Metwally, Agrawal and El Abbadi, 2005): a fixed number of names is counted, and
// a new name evicts the name with the lowest count and inherits that count as its error bound.
//
//   - SK1. Count-Error <= true count <= Count for every listed name.
//   - SK2. An unlisted name has a true count of at most Missing.
//   - SK3. For a single stream, Missing <= Total/size, so every name that occurs more than Total/size times is listed.
//
// SK1 and SK2 also hold for merged sketches.
package sketch

import (
	"cmp"
	"container/heap"
	"slices"
	"strings"
)

// Item is a name with its count.
type Item struct {
	Name string
	// Count is at least the true count, and at most Error above it.
	Count, Error uint64
}

// Sketch counts names approximately. Create it with New.
type Sketch struct {
	size    int
	total   uint64
	missing uint64
	items   []item
	index   map[string]int32 // index of an item by name
	// heap is a min-heap, by count, of indexes into items. The indirection avoids map updates when the heap
	// is reordered.
	heap []int32
}

type item struct {
	Item
	heapIndex int // position in the heap
}

// New returns a sketch that tracks size names. It panics if size is less than 1.
func New(size int) *Sketch {
	if size < 1 {
		panic("sketch: size must be at least 1")
	}
	return &Sketch{size: size, index: make(map[string]int32)}
}

// Total returns the sum of all counts added.
func (s *Sketch) Total() uint64 { return s.total }

// Missing returns an upper bound on the count of any unlisted name.
func (s *Sketch) Missing() uint64 { return s.missing }

// Add increases the count of name by n.
func (s *Sketch) Add(name string, n uint64) {
	s.total += n
	if i, ok := s.index[name]; ok {
		s.items[i].Count += n
		heap.Fix((*byCount)(s), s.items[i].heapIndex)
		return
	}
	if len(s.items) < s.size {
		s.push(Item{name, s.missing + n, s.missing})
		heap.Fix((*byCount)(s), len(s.heap)-1)
		return
	}
	i := s.heap[0]
	least := &s.items[i]
	s.missing = max(s.missing, least.Count)
	delete(s.index, least.Name)
	s.index[name] = i
	least.Item = Item{name, s.missing + n, s.missing}
	heap.Fix((*byCount)(s), 0)
}

// push adds an item at the end of the heap.
func (s *Sketch) push(it Item) {
	i := int32(len(s.items))
	s.index[it.Name] = i
	s.items = append(s.items, item{it, len(s.heap)})
	s.heap = append(s.heap, i)
}

// Top returns at most n names, the largest count first.
func (s *Sketch) Top(n int) []Item {
	top := make([]Item, len(s.items))
	for i := range s.items {
		top[i] = s.items[i].Item
	}
	slices.SortFunc(top, compare)
	return top[:min(n, len(top))]
}

func compare(a, b Item) int {
	return cmp.Or(cmp.Compare(b.Count, a.Count), cmp.Compare(a.Error, b.Error), strings.Compare(a.Name, b.Name))
}

// Merge adds the counts of o, which is not modified.
func (s *Sketch) Merge(o *Sketch) {
	items := make([]Item, 0, len(s.items)+len(o.items))
	for _, a := range s.items {
		// A name that o does not list may have occurred there up to o.missing times.
		b := Item{Count: o.missing, Error: o.missing}
		if i, ok := o.index[a.Name]; ok {
			b = o.items[i].Item
		}
		items = append(items, Item{a.Name, a.Count + b.Count, a.Error + b.Error})
	}
	for _, b := range o.items {
		if _, ok := s.index[b.Name]; !ok {
			items = append(items, Item{b.Name, b.Count + s.missing, b.Error + s.missing})
		}
	}
	slices.SortFunc(items, compare)
	s.total += o.total
	s.missing += o.missing
	if len(items) > s.size {
		s.missing = max(s.missing, items[s.size].Count)
		items = items[:s.size]
	}
	s.items, s.heap = s.items[:0], s.heap[:0]
	clear(s.index)
	for _, it := range slices.Backward(items) { // ascending order is a valid min-heap
		s.push(it)
	}
}

// byCount adapts a Sketch to heap.Fix. Push and Pop are unused, because boxing an item would allocate.
type byCount Sketch

func (s *byCount) Len() int           { return len(s.heap) }
func (s *byCount) Less(i, j int) bool { return s.items[s.heap[i]].Count < s.items[s.heap[j]].Count }
func (s *byCount) Push(any)           { panic("sketch: unexpected heap.Push") }
func (s *byCount) Pop() any           { panic("sketch: unexpected heap.Pop") }

func (s *byCount) Swap(i, j int) {
	s.heap[i], s.heap[j] = s.heap[j], s.heap[i]
	s.items[s.heap[i]].heapIndex, s.items[s.heap[j]].heapIndex = i, j
}
