package slab

import (
	"bytes"
	"iter"
	"slices"
	"sort"
)

const (
	// leafSize is the capacity of a leaf. A removal merges adjacent leaves that have at most minPair handles together.
	leafSize = 256
	minPair  = leafSize * 3 / 4
	// MaxPending is the largest number of handles whose positions an Ordered has not determined yet.
	MaxPending = 1024
	// pendingFlag marks an element of Ordered.places as an index into Ordered.pending.
	pendingFlag = 1 << 31
)

// Ordered lists slab records in the order of their distinct keys, at 8 to 15 bytes per record. It is a B+ tree of two
// levels that stores only handles. It is not safe for concurrent use.
//
// A comparison reads a record and its key, which are two cache misses in a large slab. Unlike a general B-tree, Ordered
// therefore compares no keys to remove a handle, and postpones an insertion until the order is read or MaxPending other
// insertions are waiting. A short-lived record is usually removed before then.
type Ordered struct {
	key     func(h uint32) []byte
	cow     COW // never pinned
	leaves  Slab[leaf]
	root    []uint32       // the leaves, in order
	places  Sparse[uint32] // by handle: its leaf, or pendingFlag and an index
	pending []uint32
	victim  int // rotates over pending
	n       int
	loading bool
}

// leaf is a run of consecutive handles. It is never empty.
type leaf struct {
	handles    []uint32
	prev, next uint32
}

// NewOrdered returns an empty index. key must return the same bytes from the Insert of a handle until its Remove has
// returned.
func NewOrdered(key func(h uint32) []byte) Ordered { return Ordered{key: key, cow: NewCOW()} }

// Insert adds handle h, which must not be in the index.
func (x *Ordered) Insert(h uint32) {
	if len(x.pending) == MaxPending && !x.loading {
		x.victim = (x.victim + 1) % MaxPending
		x.place(x.takePending(x.victim))
	}
	x.places.Set(&x.cow, h, pendingFlag|uint32(len(x.pending)))
	x.pending = append(x.pending, h)
	x.n++
}

func (x *Ordered) takePending(i int) uint32 {
	h, last := x.pending[i], x.pending[len(x.pending)-1]
	x.pending[i] = last
	x.places.Set(&x.cow, last, pendingFlag|uint32(i))
	x.pending = x.pending[:len(x.pending)-1]
	return h
}

// Flush determines the positions of the pending handles, and returns their number.
func (x *Ordered) Flush() int {
	n := len(x.pending)
	for _, h := range x.pending {
		x.place(h)
	}
	x.pending = x.pending[:0]
	return n
}

// BeginLoad lets an index without handles postpone any number of insertions, until EndLoad.
func (x *Ordered) BeginLoad() { x.loading = true }

// EndLoad sorts all handles at once, which is several times faster than placing each.
func (x *Ordered) EndLoad() {
	x.loading = false
	sortByKey(x.pending, x.key)
	for run := range slices.Chunk(x.pending, leafSize*7/8) {
		x.addLeaf(len(x.root), run)
	}
	x.pending = nil
}

func (x *Ordered) leaf(id uint32) *leaf { return x.leaves.Mut(&x.cow, id) }

// search returns the position of the first handle whose key is not less than key. The position can be the end of a
// leaf. There must be a leaf.
func (x *Ordered) search(key []byte) (inRoot, inLeaf int) {
	inRoot = sort.Search(len(x.root)-1, func(i int) bool {
		return bytes.Compare(x.key(x.leaves.At(x.root[i+1]).handles[0]), key) > 0
	})
	handles := x.leaves.At(x.root[inRoot]).handles
	return inRoot, sort.Search(len(handles), func(i int) bool { return bytes.Compare(x.key(handles[i]), key) >= 0 })
}

// place inserts a handle into its leaf.
func (x *Ordered) place(h uint32) {
	if len(x.root) == 0 {
		x.addLeaf(0, []uint32{h})
		return
	}
	r, i := x.search(x.key(h))
	if full := x.leaf(x.root[r]); len(full.handles) == leafSize {
		const half = leafSize / 2
		x.addLeaf(r+1, full.handles[half:])
		full.handles = full.handles[:half]
		if i > half {
			r, i = r+1, i-half
		}
	}
	l := x.leaf(x.root[r])
	l.handles = slices.Insert(l.handles, i, h)
	x.places.Set(&x.cow, h, x.root[r])
}

// addLeaf inserts a leaf at index r of the root. Only the first leaf may be inserted at index 0.
func (x *Ordered) addLeaf(r int, handles []uint32) {
	id := x.leaves.Add(&x.cow)
	l := x.leaf(id)
	l.handles = make([]uint32, 0, leafSize)
	if r > 0 {
		l.prev = x.root[r-1]
		l.next, x.leaf(l.prev).next = x.leaf(l.prev).next, id
	}
	if l.next != 0 {
		x.leaf(l.next).prev = id
	}
	x.root = slices.Insert(x.root, r, id)
	x.extend(id, handles)
}

func (x *Ordered) extend(id uint32, handles []uint32) {
	l := x.leaf(id)
	l.handles = append(l.handles, handles...)
	for _, h := range handles {
		x.places.Set(&x.cow, h, id)
	}
}

// removeLeaf unlinks a leaf, which must still have its first handle.
func (x *Ordered) removeLeaf(id uint32) {
	l := x.leaf(id)
	r, _ := x.search(x.key(l.handles[0]))
	x.root = slices.Delete(x.root, r, r+1)
	if l.prev != 0 {
		x.leaf(l.prev).next = l.next
	}
	if l.next != 0 {
		x.leaf(l.next).prev = l.prev
	}
	x.leaves.Remove(&x.cow, id)
}

// Remove deletes handle h, which must be in the index.
func (x *Ordered) Remove(h uint32) {
	x.n--
	id := *x.places.At(h)
	if id&pendingFlag != 0 {
		x.takePending(int(id &^ pendingFlag))
		return
	}
	l := x.leaf(id)
	prev, next := l.prev, l.next
	if len(l.handles) == 1 {
		x.removeLeaf(id)
		x.merge(prev, next)
		return
	}
	i := slices.Index(l.handles, h)
	l.handles = slices.Delete(l.handles, i, i+1)
	x.merge(id, next)
	x.merge(prev, id)
}

// merge moves the handles of a leaf to its predecessor, if both exist and have few handles.
func (x *Ordered) merge(left, right uint32) {
	if left == 0 || right == 0 {
		return
	}
	if handles := x.leaf(right).handles; len(x.leaf(left).handles)+len(handles) <= minPair {
		x.removeLeaf(right)
		x.extend(left, handles)
	}
}

// From yields in order the handles whose keys are not less than key. It may omit the handles that were inserted since
// the last Flush. The index must not change during the iteration.
func (x *Ordered) From(key []byte) iter.Seq[uint32] {
	return func(yield func(uint32) bool) {
		if len(x.root) == 0 {
			return
		}
		for r, i := x.search(key); r < len(x.root); r, i = r+1, 0 {
			for _, h := range x.leaves.At(x.root[r]).handles[i:] {
				if !yield(h) {
					return
				}
			}
		}
	}
}

// Share returns the percentage of the leaves that can have keys with a prefix, or 100 if there is no leaf. The keys
// must be UTF-8.
func (x *Ordered) Share(prefix []byte) (percent int) {
	if len(x.root) == 0 {
		return 100
	}
	first, _ := x.search(prefix)
	last, _ := x.search(append(slices.Clip(prefix), 0xff))
	return 100 * (last - first + 1) / len(x.root)
}

// Len returns the number of handles.
func (x *Ordered) Len() int { return x.n }

// Bytes estimates the memory in use. Like Index.Bytes, it does not depend on the layout.
func (x *Ordered) Bytes() int { return x.n * 10 }
