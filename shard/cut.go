package shard

import "github.com/cespare/xxhash/v2"

// cutParts is into how many parts of equal width a Cutting divides its hashes.
const cutParts = 1 << 16

// Cutting divides a selector into slices for a migration. It counts the names in use
// by parts of the hash range, some of the shard's records at a time.
type Cutting struct {
	sel    Selector
	width  uint64 // hashes of a part
	counts []uint32
	names  int
	next   uint32 // handle of the lock to look at
}

// NewCutting begins to divide a selector.
func NewCutting(sel Selector) *Cutting {
	return &Cutting{sel: sel, width: (sel.HashLast-sel.HashFirst)/cutParts + 1, counts: make([]uint32, cutParts), next: 1}
}

// Count looks at the next most records of locks and reports whether it has seen
// them all. The cutting must only ever be given to the same machine.
func (m *Machine) Count(x *Cutting, most int) (done bool) {
	for ; x.next < m.locks.next && most > 0; most-- {
		l := m.locks.at(x.next)
		x.next++
		if l.length == 0 {
			continue
		}
		name := m.nameOf(l)
		if hash := xxhash.Sum64(name); hash >= x.sel.HashFirst && hash <= x.sel.HashLast && selects(&x.sel, name) {
			x.counts[(hash-x.sel.HashFirst)/x.width]++
			x.names++
		}
	}
	return x.next >= m.locks.next
}

// Names is how many names in use were found.
func (x *Cutting) Names() int { return x.names }

// Slices returns selectors that are the whole one together, in order of hash, with
// about most names in use each. most must be 1 or more.
func (x *Cutting) Slices(most int) []Selector {
	var out []Selector
	rest, n := x.sel, 0
	for i, c := range x.counts {
		if n += int(c); c == 0 || n <= most || n == int(c) {
			continue
		}
		part := rest
		rest.HashFirst = x.sel.HashFirst + uint64(i)*x.width
		part.HashLast = rest.HashFirst - 1
		out = append(out, part)
		n = int(c)
	}
	return append(out, rest)
}
