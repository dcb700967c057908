package shard

import "github.com/cespare/xxhash/v2"

// splitBuckets is the number of equal-width buckets in a Splitter's histogram.
const splitBuckets = 1 << 16

// Splitter divides a selector into spans with similar lock counts. Machine.ScanSplitter builds its histogram
// of name hashes incrementally.
type Splitter struct {
	sel    Selector
	width  uint64 // hashes per bucket
	counts []uint32
	names  int
	next   uint32 // handle of the next lock record to scan
}

// NewSplitter returns a Splitter for sel with an empty histogram.
func NewSplitter(sel Selector) *Splitter {
	return &Splitter{
		sel: sel, width: (sel.HashLast-sel.HashFirst)/splitBuckets + 1, counts: make([]uint32, splitBuckets), next: 1,
	}
}

// ScanSplitter adds up to limit more lock records to x and reports whether the scan is complete. All calls for x
// must use the same machine.
func (m *Machine) ScanSplitter(x *Splitter, limit int) (done bool) {
	for ; x.next < m.locks.End() && limit > 0; limit-- {
		l := m.locks.At(x.next)
		x.next++
		if l.length == 0 {
			continue
		}
		name := m.nameOf(l)
		if hash := xxhash.Sum64(name); hash >= x.sel.HashFirst && hash <= x.sel.HashLast &&
			matchesPrefixes(&x.sel, name) {
			x.counts[(hash-x.sel.HashFirst)/x.width]++
			x.names++
		}
	}
	return x.next >= m.locks.End()
}

// Names returns the number of matching locks scanned so far.
func (x *Splitter) Names() int { return x.names }

// Spans partitions the selector, in hash order, into spans whose lock count is within the limit, which must
// be positive. A span exceeds the limit only if one histogram bucket alone does.
func (x *Splitter) Spans(limit int) []Selector {
	var out []Selector
	rest, n := x.sel, 0
	for i, c := range x.counts {
		n += int(c)
		if c == 0 || n <= limit || n == int(c) {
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
