package shard

import (
	"cmp"
	"slices"
)

// firstChunkBytes is about what an idle TCP connection delivers in four round trips. Chunks double from this size up to
// Limits.ChunkBytes, as the congestion window does, so that a distant destination acknowledges each in time.
const firstChunkBytes = 192 << 10

// Export encodes a frozen span as a sequence of KindImport commands. It reads a snapshot incrementally, so it
// may run between entries or on another goroutine.
//
// Exports at the same index are identical on all replicas. At the destination, an export at a higher index
// replaces a partial earlier one. Only a leader that has applied an entry of its own term should export.
type Export struct {
	s         *Snapshot
	f         *frozenSpan
	c         coder
	n         endRecord
	chunkSize int // target bytes of the next chunk

	stage   int
	next    int    // index of the next record within the stage
	scan    uint32 // handle of the next cached result to scan
	regs    []uint32
	locks   []exportLock
	results []uint32
	known   map[uint32]bool // registrations in regs
	ready   []string
	chunk   uint32
}

type exportLock struct {
	hash uint64
	lock uint32
}

// Export starts an export from a new snapshot, or returns nil if the span is not frozen. The caller must
// close it.
func (m *Machine) Export(migration uint64, span uint32) *Export {
	if m.findMigration(migration).state(span) != SpanFrozen {
		return nil
	}
	s := m.Snapshot()
	x := &Export{
		s: s, f: &s.frozen[s.frozenIndex(migration, span)],
		known: make(map[uint32]bool), scan: s.results.head, chunkSize: min(firstChunkBytes, int(s.limits.ChunkBytes)),
	}
	for _, m := range x.f.members {
		x.addRegistration(s.acqs.At(m.acq).reg)
	}
	return x
}

// Close releases the snapshot of the export. It is idempotent.
func (x *Export) Close() { x.s.Close() }

func (x *Export) addRegistration(slot uint32) {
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
	exportResults
	exportEnd
	exportDone
)

// Next encodes about maxRecords records and returns the next command, or nil if no chunk is full yet. The
// second result is true with the last command. In each command, the caller must set Migration.CompletedBelow,
// and set Migration.Generation to the destination's generation.
func (x *Export) Next(maxRecords int) (c *Command, done bool) {
	for ; maxRecords > 0 && len(x.ready) == 0 && x.stage != exportDone; maxRecords-- {
		x.step()
	}
	if len(x.ready) > 0 {
		x.chunk++
		c = &Command{Kind: KindImport, Migration: &Migration{
			ID: x.f.migration, Span: x.f.span, Peer: x.s.id, ExportIndex: x.s.index, Chunk: x.chunk, Data: x.ready[0],
		}}
		x.ready = x.ready[1:]
	}
	return c, len(x.ready) == 0 && x.stage == exportDone
}

func (x *Export) step() {
	s, c := x.s, &x.c
	switch x.stage {
	case exportScan:
		x.scanResult()
	case exportHeader:
		x.sortRecords()
		c.kind(recHeader)
		h := s.headerRecord
		h.owns = []Selector{x.f.sel}
		c.header(&h)
		c.writeLimitsGeneration(s.limitsGeneration)
		writeFrozen(c, x.f, &x.n)
		x.enterStage(exportRegistrations)
	case exportRegistrations:
		if x.next == len(x.regs) {
			x.enterStage(exportLocks)
			return
		}
		r := *s.regs.At(x.regs[x.next])
		r.losses = nil // local to the source shard
		if r.state == regLive {
			c.writeRegistration(&r)
		} else {
			c.kind(recRetained)
			c.retainedRegistration(&r)
		}
		x.n.registrations++
		x.next++
	case exportLocks:
		if x.next == len(x.locks) {
			x.enterStage(exportResults)
			return
		}
		s.writeLock(c, x.locks[x.next].lock, &x.n, x.maybeFlush)
		x.next++
	case exportResults:
		if x.next == len(x.results) {
			x.enterStage(exportEnd)
			return
		}
		if s.writeResult(c, x.results[x.next]) {
			x.n.results++
		}
		x.next++
	case exportEnd:
		c.kind(recEnd)
		c.end(&x.n)
		x.flush()
		x.enterStage(exportDone)
		return
	}
	x.maybeFlush()
}

func (x *Export) enterStage(stage int) { x.stage, x.next = stage, 0 }

// scanResult adds the next cached result to the export if it is in the span's hash range. Results store no
// name, so the prefix cannot be checked. Exporting too many is harmless because results are final.
func (x *Export) scanResult() {
	if x.scan == none {
		x.enterStage(exportHeader)
		return
	}
	a := x.s.acqs.At(x.scan)
	if hash := uint64(a.aux); hash >= x.f.sel.HashFirst && hash <= x.f.sel.HashLast && x.s.resultLive(a) {
		x.results = append(x.results, x.scan)
		x.addRegistration(a.reg)
	}
	x.scan = a.lnext
}

// sortRecords orders registrations and locks independently of their handles, which differ between replicas.
func (x *Export) sortRecords() {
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

func (x *Export) maybeFlush() {
	if len(x.c.out) >= x.chunkSize {
		x.flush()
	}
}

func (x *Export) flush() {
	if len(x.c.out) > 0 {
		x.ready = append(x.ready, string(append([]byte{snapshotFormat}, x.c.out...)))
		x.c.out = x.c.out[:0]
		x.chunkSize = min(2*x.chunkSize, int(x.s.limits.ChunkBytes))
	}
}
