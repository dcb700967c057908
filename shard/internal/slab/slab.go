// Package slab provides the compact, copy-on-write storage of a shard: record slabs, a string arena, a hash
// index and an ordered index. Records are addressed by non-zero uint32 handles, which keeps the garbage collector's
// work low.
//
// A snapshot copies only the page tables, and the owner copies a shared page before writing to it. One goroutine
// owns the storage; other goroutines may only read a snapshot's views of the storage, and close the pins that keep the
// snapshot's pages shared.
package slab

import (
	"slices"
	"sync/atomic"
)

// The first pageSize handles are in small pages, because a node may host thousands of nearly empty shards.
const (
	pageSize      = 256
	smallPageSize = 4
	smallPages    = pageSize / smallPageSize
)

// locate returns the page of a handle and its position in the page.
func locate(h uint32) (page, i uint32) {
	if h < pageSize {
		return h / smallPageSize, h % smallPageSize
	}
	return h/pageSize + smallPages - 1, h % pageSize
}

// Slab is a paged array of records. The zero value is empty.
type Slab[T any] struct {
	pages   [][]T
	records int      // total length of the pages
	version []uint64 // per page, the COW version at which it was allocated
	next    uint32   // lowest handle never allocated
	free    []uint32
	zeros   []T // stands in for trimmed pages
}

// COW tracks which pages are shared with open snapshots.
type COW struct {
	now    uint64 // current version, incremented by each snapshot
	shared uint64 // pages with a version up to this may be shared
	open   []*Pin
}

// Pin protects the pages of one snapshot from writes until it is closed.
type Pin struct {
	at     uint64
	closed atomic.Bool
}

// Close releases the pages. It is idempotent and may be called from any goroutine.
func (p *Pin) Close() { p.closed.Store(true) }

// NewCOW returns a tracker with no open snapshots.
func NewCOW() COW { return COW{now: 1} }

// Pin starts a snapshot of all existing pages.
func (c *COW) Pin() *Pin {
	m := &Pin{at: c.now}
	c.shared = c.now
	c.now++
	c.open = append(c.open, m)
	return m
}

// isShared reports whether an open snapshot may reference a page of the given version. It also drops closed
// pins.
func (c *COW) isShared(version uint64) bool {
	if version > c.shared {
		return false
	}
	keep := c.open[:0]
	c.shared = 0
	for _, m := range c.open {
		if !m.closed.Load() {
			keep = append(keep, m)
			c.shared = max(c.shared, m.at)
		}
	}
	clear(c.open[len(keep):])
	c.open = keep
	return version <= c.shared
}

// At returns a record for reading only. The pointer may be stale after a Mut on the same slab, which can
// replace the page.
func (s *Slab[T]) At(h uint32) *T {
	k, i := locate(h)
	return &s.pages[k][i]
}

// Mut returns a record for writing, first copying its page if a snapshot shares it.
func (s *Slab[T]) Mut(c *COW, h uint32) *T {
	k, i := locate(h)
	if version := s.version[k]; version <= c.shared && c.isShared(version) {
		if version == 0 {
			s.records += pageSize // see Trim
		}
		s.pages[k], s.version[k] = slices.Clone(s.pages[k]), c.now
	}
	return &s.pages[k][i]
}

// Add allocates a zero record and returns its handle.
func (s *Slab[T]) Add(c *COW) uint32 {
	if n := len(s.free); n > 0 {
		h := s.free[n-1]
		s.free = s.free[:n-1]
		return h
	}
	if s.next == 0 {
		s.next = 1
	}
	h := s.next
	s.next++
	s.allocatePage(c, h)
	return h
}

// allocatePage allocates the page of a handle, unless it exists.
func (s *Slab[T]) allocatePage(c *COW, h uint32) {
	k, _ := locate(h)
	for int(k) >= len(s.pages) {
		s.pages, s.version = append(s.pages, nil), append(s.version, 0)
	}
	if s.pages[k] != nil {
		return
	}
	size := pageSize
	if k < smallPages {
		size = smallPageSize
	}
	s.pages[k], s.version[k] = make([]T, size), c.now
	s.records += size
}

// Remove zeroes a record and frees its handle for reuse.
func (s *Slab[T]) Remove(c *COW, h uint32) {
	var zero T
	*s.Mut(c, h) = zero
	s.free = append(s.free, h)
}

// View returns a read-only copy that shares the pages. It is stable while a Pin taken with it is open.
func (s *Slab[T]) View() Slab[T] {
	return Slab[T]{pages: slices.Clone(s.pages), records: s.records, next: s.next}
}

// MaxString is the longest string that Strings can store, in bytes.
const MaxString = 512

const (
	sizeStep       = 4
	stringPageSize = 16 << 10
)

// stringPage holds the cells of one size class. The first page of a class grows on demand.
type stringPage struct {
	version uint64
	b       []byte
}

type sizeClass struct {
	pages []*stringPage
	next  uint32
	free  []uint32
}

// Strings is an arena of short strings. Each size class has its own pages and free list, so it never needs
// compaction. The zero value is empty.
type Strings struct {
	class []sizeClass // up to the largest in use
	// These totals make Bytes cheap, because a node calls it for every replica each second.
	pageBytes, freeCells int
}

// At returns a stored string without copying it. The bytes are valid until the cell is removed or, when read
// from a [Strings.View], until its Pin is closed.
func (n *Strings) At(cell uint32, length uint16) []byte {
	k := int(length-1) / sizeStep
	size := (k + 1) * sizeStep
	per := uint32(stringPageSize / size)
	off := int(cell%per) * size
	return n.class[k].pages[cell/per].b[off : off+int(length)]
}

// Add stores a string of 1 to MaxString bytes. The returned cell and the length together identify it.
func (n *Strings) Add(c *COW, s string) uint32 {
	k := (len(s) - 1) / sizeStep
	size := (k + 1) * sizeStep
	per := uint32(stringPageSize / size)
	if k >= len(n.class) {
		n.class = append(n.class, make([]sizeClass, k+1-len(n.class))...)
	}
	cl := &n.class[k]
	var cell uint32
	if f := len(cl.free); f > 0 {
		cell = cl.free[f-1]
		cl.free = cl.free[:f-1]
		n.freeCells--
	} else {
		cell = cl.next
		cl.next++
		if int(cell/per) == len(cl.pages) {
			cl.pages = append(cl.pages, new(stringPage))
		}
	}
	p := cl.pages[cell/per]
	length := len(p.b)
	if int(cell+1)*size > length { // always true beyond the first page
		length = min(2*int(cell+1)*size, stringPageSize)
	}
	if length > len(p.b) || p.version <= c.shared && c.isShared(p.version) {
		b := make([]byte, length)
		copy(b, p.b)
		n.pageBytes += length - len(p.b)
		p = &stringPage{version: c.now, b: b}
		cl.pages[cell/per] = p
	}
	copy(p.b[int(cell%per)*size:], s)
	return cell
}

// Remove frees a cell for reuse.
func (n *Strings) Remove(cell uint32, length uint16) {
	k := int(length-1) / sizeStep
	n.class[k].free = append(n.class[k].free, cell)
	n.freeCells++
}

// View returns a read-only copy that shares the pages, like Slab.View.
func (n *Strings) View() *Strings {
	v := &Strings{class: make([]sizeClass, len(n.class))}
	for k := range n.class {
		v.class[k].pages = append([]*stringPage(nil), n.class[k].pages...)
	}
	return v
}

// Len returns the number of allocated records.
func (s *Slab[T]) Len() int { return max(int(s.next)-1, 0) - len(s.free) }

// End returns an exclusive upper bound of the handles. Free handles below it have zero records.
func (s *Slab[T]) End() uint32 { return s.next }

// Bytes estimates the memory in use, given the size of a record.
func (s *Slab[T]) Bytes(recordSize int) int {
	return s.records*recordSize + 32*len(s.pages) + 4*cap(s.free)
}

// Bytes estimates the memory in use.
func (n *Strings) Bytes() int { return n.pageBytes + 4*n.freeCells }
