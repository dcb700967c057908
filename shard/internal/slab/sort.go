package slab

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"math/bits"
	"slices"
)

// minRadixSort is the number of items below which comparisons are faster than a pass over 256 counters.
const minRadixSort = 48

// sortItem is a handle with eight bytes of its key, so that most steps of a sort read no record.
type sortItem struct {
	digits uint64
	handle uint32
}

// keySorter is a most-significant-digit radix sort.
type keySorter struct {
	key     func(h uint32) []byte
	scratch []sortItem
}

// sortByKey sorts handles by their distinct keys.
func sortByKey(handles []uint32, key func(h uint32) []byte) {
	items := make([]sortItem, len(handles))
	for i, h := range handles {
		items[i].handle = h
	}
	s := keySorter{key, make([]sortItem, len(items))}
	s.byKeys(items, 0)
	for i, item := range items {
		handles[i] = item.handle
	}
}

// byKeys sorts items whose keys agree in the first depth bytes, if they are padded with zeros.
func (s *keySorter) byKeys(items []sortItem, depth int) {
	if len(items) < 2 {
		return
	}
	depth += s.commonPrefix(items, depth)
	longest := 0
	for i := range items {
		var b [8]byte
		longest = max(longest, copy(b[:], s.suffix(items[i], depth)))
		items[i].digits = binary.BigEndian.Uint64(b[:])
	}
	if longest == 0 { // the keys differ only in their trailing zeros
		slices.SortFunc(items, func(a, b sortItem) int { return bytes.Compare(s.key(a.handle), s.key(b.handle)) })
		return
	}
	s.byDigits(items)
	for len(items) > 0 {
		n := 1
		for n < len(items) && items[n].digits == items[0].digits {
			n++
		}
		s.byKeys(items[:n], depth+8)
		items = items[n:]
	}
}

func (s *keySorter) suffix(item sortItem, depth int) []byte {
	key := s.key(item.handle)
	return key[min(depth, len(key)):]
}

// commonPrefix returns the number of bytes from depth on in which all keys agree.
func (s *keySorter) commonPrefix(items []sortItem, depth int) int {
	common := s.suffix(items[0], depth)
	for i := 1; i < len(items) && len(common) > 0; i++ {
		for other := s.suffix(items[i], depth); !bytes.HasPrefix(other, common); {
			common = common[:min(len(common)-1, len(other))]
		}
	}
	return len(common)
}

func (s *keySorter) byDigits(items []sortItem) {
	if len(items) < minRadixSort {
		slices.SortFunc(items, func(a, b sortItem) int { return cmp.Compare(a.digits, b.digits) })
		return
	}
	var differing uint64
	for _, item := range items {
		differing |= item.digits ^ items[0].digits
	}
	if differing == 0 {
		return
	}
	shift := max(bits.Len64(differing)-8, 0)
	var next [256]int
	for _, item := range items {
		next[byte(item.digits>>shift)]++
	}
	start := 0
	for b, n := range next {
		next[b], start = start, start+n
	}
	for _, item := range items {
		b := byte(item.digits >> shift)
		s.scratch[next[b]] = item
		next[b]++
	}
	copy(items, s.scratch)
	start = 0
	for _, end := range next {
		if end-start > 1 {
			s.byDigits(items[start:end])
		}
		start = end
	}
}
