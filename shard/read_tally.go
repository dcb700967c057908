package shard

import "github.com/cespare/xxhash/v2"

// Tally incrementally counts the locks, holds and waits in a set of selectors. It may miss changes made
// during the scan.
type Tally struct {
	sels []Selector
	next uint32 // handle of the next lock record to scan
	// Names counts the locks, including those in a lock-delay. Holds and Waits are summed over them.
	Names, Holds, Waits uint64
}

// NewTally returns an empty tally for disjoint selectors.
func NewTally(names []Selector) *Tally { return &Tally{sels: names, next: 1} }

// ScanTally adds up to limit more lock records to x and reports whether the scan is complete. All calls for x
// must use the same machine.
func (m *Machine) ScanTally(x *Tally, limit int) (done bool) {
	for ; x.next < m.locks.End() && limit > 0; limit-- {
		l := m.locks.At(x.next)
		x.next++
		if l.length == 0 {
			continue
		}
		name := m.nameOf(l)
		hash := xxhash.Sum64(name)
		for i := range x.sels {
			s := &x.sels[i]
			if hash < s.HashFirst || hash > s.HashLast || !matchesPrefixes(s, name) {
				continue
			}
			if v, inUse := m.logicalLock(l); inUse {
				x.Names++
				x.Waits += uint64(v.waiters)
				if v.holder != none {
					x.Holds += uint64(v.holders)
				}
			}
			break
		}
	}
	return x.next >= m.locks.End()
}
