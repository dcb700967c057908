package shard

import (
	"cmp"
	"slices"
)

// chunkBytes is about the size of an Import's data: an entry of 256 KiB has room
// for it with all that may follow the record that fills it.
const chunkBytes = 192 << 10

// Export reads a frozen slice in chunks, as the Import commands that take them to
// the destination. It reads a snapshot, a bounded number of records at a time, so
// that it may run beside the machine or between its entries. Two exports of one
// index are equal, whoever makes them; a later one replaces what arrived of an
// earlier one. Only a leader that has applied an entry of its own term should
// export.
type Export struct {
	s   *Snapshot
	own bool // the snapshot was taken for this export
	f   *frozenRec
	c   coder
	n   endRecord
	cap int // bytes of a chunk, about

	stage    int    // what to write next
	next     int    // of that
	scan     uint32 // next outcome to look at
	regs     []uint32
	locks    []exportLock
	outcomes []uint32
	known    map[uint32]bool // registrations in regs
	ready    []string
	chunk    uint32
}

type exportLock struct {
	hash uint64
	lock uint32
}

// Export begins to read a slice that is frozen now. Close it; until then the
// machine copies what it changes, as with a snapshot. It is nil if the slice is
// not frozen.
func (m *Machine) Export(migration uint64, slice uint32) *Export {
	if m.findMigration(migration).state(slice) != SliceFrozen {
		return nil
	}
	s := m.Snapshot()
	x := s.Export(migration, slice)
	x.own = true
	return x
}

// Export begins to read a slice that was frozen when the snapshot was taken, or
// returns nil.
func (s *Snapshot) Export(migration uint64, slice uint32) *Export {
	i := slices.IndexFunc(s.frozen, func(f frozenRec) bool { return f.migration == migration && f.slice == slice })
	if i < 0 {
		return nil
	}
	x := &Export{s: s, f: &s.frozen[i], known: make(map[uint32]bool), scan: s.outcomes.head, c: coder{format: snapshotFormat}, cap: chunkBytes}
	for _, m := range x.f.members {
		x.know(s.acqs.at(m.acq).reg)
	}
	return x
}

// Close ends the use of the state that the export reads, unless that is the
// caller's snapshot. It may be called more than once.
func (x *Export) Close() {
	if x.own {
		x.s.Close()
	}
}

func (x *Export) know(slot uint32) {
	if !x.known[slot] {
		x.known[slot] = true
		x.regs = append(x.regs, slot)
	}
}

// Stages of an export.
const (
	exportScan = iota // outcomes of names that may be in the slice
	exportHeader
	exportRegistrations
	exportLocks
	exportOutcomes
	exportEnd
	exportDone
)

// Next reads on, at most about most records, and returns the next command if one
// is complete. Its Migration.Generation, of the destination, and Migration.Below are
// the caller's to set. done says that nothing follows.
func (x *Export) Next(most int) (c *Command, done bool) {
	for ; most > 0 && len(x.ready) == 0 && x.stage != exportDone; most-- {
		x.step()
	}
	if len(x.ready) > 0 {
		x.chunk++
		c = &Command{Kind: KindImport, Migration: &Migration{
			ID: x.f.migration, Slice: x.f.slice, Peer: x.s.id, Read: x.s.index, Chunk: x.chunk, Data: x.ready[0],
		}}
		x.ready = x.ready[1:]
	}
	return c, len(x.ready) == 0 && x.stage == exportDone
}

func (x *Export) step() {
	s, c := x.s, &x.c
	switch x.stage {
	case exportScan:
		x.look()
	case exportHeader:
		x.arrange()
		c.kind(recHeader)
		h := s.headerRecord()
		h.owns = []Selector{x.f.sel}
		c.header(&h)
		s.writeFrozen(c, x.f, &x.n, x.mayCut)
		x.turn(exportRegistrations)
	case exportRegistrations:
		if x.next == len(x.regs) {
			x.turn(exportLocks)
			return
		}
		r := *s.regs.at(x.regs[x.next])
		r.events, r.links, r.lossEpoch = nil, nil, 0 // they are about this shard
		if r.state == regLive {
			c.kind(recRegistration)
			c.registration(&r)
		} else {
			c.kind(recMarked)
			c.marked(&r)
		}
		x.n.registrations++
		x.next++
	case exportLocks:
		if x.next == len(x.locks) {
			x.turn(exportOutcomes)
			return
		}
		s.writeLock(c, x.locks[x.next].lock, &x.n, x.mayCut)
		x.next++
	case exportOutcomes:
		if x.next == len(x.outcomes) {
			x.turn(exportEnd)
			return
		}
		if s.writeOutcome(c, x.outcomes[x.next]) {
			x.n.outcomes++
		}
		x.next++
	case exportEnd:
		c.kind(recEnd)
		c.end(&x.n)
		x.cut()
		x.turn(exportDone)
		return
	}
	x.mayCut()
}

func (x *Export) turn(stage int) { x.stage, x.next = stage, 0 }

// look finds outcomes that belong to the slice. Of their names only the hashes
// are known: with a selector that has a prefix some go along that need not, which
// harms nobody, since an outcome is final.
func (x *Export) look() {
	if x.scan == none {
		x.turn(exportHeader)
		return
	}
	a := x.s.acqs.at(x.scan)
	if hash := uint64(a.wall); hash >= x.f.sel.HashFirst && hash <= x.f.sel.HashLast && x.s.remembers(a) {
		x.outcomes = append(x.outcomes, x.scan)
		x.know(a.reg)
	}
	x.scan = a.lnext
}

// arrange puts everything in an order that doesn't depend on where it lies in
// memory.
func (x *Export) arrange() {
	s := x.s
	slices.SortFunc(x.regs, func(a, b uint32) int {
		r, o := s.regs.at(a), s.regs.at(b)
		return cmp.Or(cmp.Compare(r.state, o.state), cmp.Compare(r.number, o.number)) // live ones first
	})
	x.locks = make([]exportLock, len(x.f.locks))
	for i, h := range x.f.locks {
		x.locks[i] = exportLock{HashName(string(s.nameOf(s.locks.at(h)))), h}
	}
	slices.SortFunc(x.locks, func(a, b exportLock) int {
		if a.hash != b.hash {
			return cmp.Compare(a.hash, b.hash)
		}
		return slices.Compare(s.nameOf(s.locks.at(a.lock)), s.nameOf(s.locks.at(b.lock)))
	})
}

func (x *Export) mayCut() {
	if len(x.c.out) >= x.cap {
		x.cut()
	}
}

func (x *Export) cut() {
	if len(x.c.out) > 0 {
		x.ready = append(x.ready, string(append([]byte{snapshotFormat}, x.c.out...)))
		x.c.out = x.c.out[:0]
	}
}
