package shard

import (
	"cmp"
	"slices"
)

// exportChunkSize is the target size of an import chunk. It leaves headroom for the last record within a 256
// KiB log entry.
const chunkBytes = 192 << 10

// Export encodes a frozen span as a sequence of KindImport commands. It reads a snapshot incrementally, so it
// may run between entries or on another goroutine.
//
// Exports at the same index are identical on all replicas. At the destination, an export at a higher index
// replaces a partial earlier one. Only a leader that has applied an entry of its own term should export.
type Export struct {
	s   *Snapshot
	own bool // Close closes s
	f   *frozenRec
	c   coder
	n   endRecord
	cap int // target bytes per chunk

	stage    int
	next     int    // index of the next record within the stage
	scan     uint32 // handle of the next cached result to scan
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

// Export starts an export from a new snapshot, or returns nil if the span is not frozen. The caller must
// close it.
func (m *Machine) Export(migration uint64, slice uint32) *Export {
	if m.findMigration(migration).state(slice) != SliceFrozen {
		return nil
	}
	s := m.Snapshot()
	x := s.Export(migration, slice)
	x.own = true
	return x
}

// Export starts an export from s, or returns nil if the span is not frozen in s.
func (s *Snapshot) Export(migration uint64, slice uint32) *Export {
	i := slices.IndexFunc(s.frozen, func(f frozenRec) bool { return f.migration == migration && f.slice == slice })
	if i < 0 {
		return nil
	}
	x := &Export{s: s, f: &s.frozen[i], known: make(map[uint32]bool), scan: s.outcomes.head, cap: chunkBytes}
	for _, m := range x.f.members {
		x.know(s.acqs.At(m.acq).reg)
	}
	return x
}

// Close releases the snapshot if Machine.Export took it. It is idempotent.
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
	exportScan = iota // find the cached results in the span's hash range
	exportHeader
	exportRegistrations
	exportLocks
	exportOutcomes
	exportEnd
	exportDone
)

// Next processes about limit records and returns the next command, or nil if no chunk is full yet. done is
// true with the last command. The caller must set Migration.Generation, to the destination's, and
// Migration.CompletedBelow.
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
		r := *s.regs.At(x.regs[x.next])
		r.events, r.links, r.lossEpoch = nil, nil, 0 // local to the source shard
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

// scanResult adds the next cached result to the export if it is in the span's hash range. Results store no
// name, so the prefix cannot be checked. Exporting too many is harmless because results are final.
func (x *Export) look() {
	if x.scan == none {
		x.turn(exportHeader)
		return
	}
	a := x.s.acqs.At(x.scan)
	if hash := uint64(a.wall); hash >= x.f.sel.HashFirst && hash <= x.f.sel.HashLast && x.s.remembers(a) {
		x.outcomes = append(x.outcomes, x.scan)
		x.know(a.reg)
	}
	x.scan = a.lnext
}

// sortRecords orders registrations and locks independently of their handles, which differ between replicas.
func (x *Export) arrange() {
	s := x.s
	slices.SortFunc(x.regs, func(a, b uint32) int {
		r, o := s.regs.At(a), s.regs.At(b)
		return cmp.Or(cmp.Compare(r.state, o.state), cmp.Compare(r.number, o.number)) // live ones first
	})
	x.locks = make([]exportLock, len(x.f.locks))
	for i, h := range x.f.locks {
		x.locks[i] = exportLock{HashName(string(s.nameOf(s.locks.At(h)))), h}
	}
	slices.SortFunc(x.locks, func(a, b exportLock) int {
		if a.hash != b.hash {
			return cmp.Compare(a.hash, b.hash)
		}
		return slices.Compare(s.nameOf(s.locks.At(a.lock)), s.nameOf(s.locks.At(b.lock)))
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
