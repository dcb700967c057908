package shard

import (
	"cmp"
	"errors"
	"slices"
	"strings"
)

// A snapshot stores migration state in this order: migrations, frozen spans with their remaining leases,
// moved spans, and staged spans with their chunks.

func (c *coder) migrationRecord(r *migrationRec) {
	c.uvarint(&r.id)
	c.uvarint32((*uint32)(&r.peer))
	c.flag(&r.begun)
	c.varint(&r.alive)
	for i := range listLen(c, &r.slices) {
		c.small((*uint8)(&r.slices[i]))
	}
}

// span encodes or decodes the fields common to frozen and moved spans.
func (c *coder) slice(migration *uint64, slice *uint32, to *ID, sel *Selector) {
	c.uvarint(migration)
	c.uvarint32(slice)
	c.uvarint32((*uint32)(to))
	c.selector(sel)
}

func (c *coder) movedRecord(r *movedRec) {
	c.slice(&r.migration, &r.slice, &r.to, &r.sel)
	c.varint(&r.at)
	for i := range listLen(c, &r.regs) {
		c.uvarint((*uint64)(&r.regs[i]))
	}
}

func (c *coder) stagedRecord(r *stagedRec) {
	c.uvarint(&r.migration)
	c.uvarint32(&r.slice)
	c.uvarint(&r.read)
}

func (c *coder) marked(r *regRec) {
	c.registration(r)
	c.varint(&r.endedAt)
	c.small((*uint8)(&r.reason))
}

func (s *state) writeFrozen(c *coder, f *frozenRec, n *endRecord, flush func()) {
	c.kind(recFrozen)
	c.slice(&f.migration, &f.slice, &f.to, &f.sel)
	n.migrations++
	flush()
	for _, l := range f.left {
		c.kind(recLeft)
		c.uvarint((*uint64)(&l.Registration))
		c.varint(&l.Left)
		flush()
	}
}

func (s *state) writeMigrations(c *coder, n *endRecord, flush func()) {
	for i := range s.migrations {
		c.kind(recMigration)
		c.migrationRecord(&s.migrations[i])
		n.migrations++
		flush()
	}
	for i := range s.frozen {
		s.writeFrozen(c, &s.frozen[i], n, flush)
	}
	for _, v := range s.moved {
		if !s.remembersMoved(&v) {
			v.regs = nil
		}
		c.kind(recMoved)
		c.movedRecord(&v)
		n.migrations++
		flush()
	}
	for i := range s.staged {
		c.kind(recStaged)
		c.stagedRecord(&s.staged[i])
		n.migrations++
		flush()
		for _, data := range s.staged[i].chunks {
			c.kind(recChunk)
			c.text(&data)
			flush()
		}
	}
}

// writeRetained encodes the ended registrations that have holds or waits in frozen spans.
func (s *state) writeMarked(c *coder, n *endRecord, flush func()) {
	if len(s.frozen) == 0 {
		return
	}
	var slots []uint32
	for slot := uint32(1); slot < s.regs.End(); slot++ {
		if r := s.regs.At(slot); r.state == regEnded && r.kept > 0 {
			slots = append(slots, slot)
		}
	}
	slices.SortFunc(slots, func(a, b uint32) int { return cmp.Compare(s.regs.At(a).number, s.regs.At(b).number) })
	for _, slot := range slots {
		c.kind(recMarked)
		c.marked(s.regs.At(slot))
		n.registrations++
		flush()
	}
}

var errMigrations = errors.New("inconsistent migration records")

// migrationRecord decodes, validates and restores one record of migration state.
func (l *loader) migrations(k recordKind, c *coder) error {
	m := l.m
	if l.slice && k != recFrozen && k != recLeft && k != recMarked {
		return errors.New("unexpected migration record in an imported span")
	}
	var err error
	switch k {
	case recMigration:
		var r migrationRec
		c.migrationRecord(&r)
		for _, s := range r.slices {
			if s >= sliceStates {
				err = errMigrations
			}
		}
		if r.id == 0 || m.findMigration(r.id) != nil || r.alive < 0 || r.alive > m.time ||
			len(m.migrations) >= int(m.limits.Migrations) || len(r.slices) > int(m.limits.SlicesPerMigration) {
			err = errMigrations
		}
		m.migrations = append(m.migrations, r)
		l.n.migrations++
	case recFrozen:
		var f frozenRec
		c.slice(&f.migration, &f.slice, &f.to, &f.sel)
		if c.err == nil {
			err = l.frozen(&f)
		}
	case recLeft:
		var r Remaining
		c.uvarint((*uint64)(&r.Registration))
		c.varint(&r.Left)
		f := &m.frozen[len(m.frozen)-1]
		if n := len(f.left); n >= MaxLeft || n > 0 && f.left[n-1].Registration >= r.Registration || r.Left < 0 || r.Left > MaxTTL {
			err = errMigrations
		}
		f.left = append(f.left, r)
	case recMoved:
		var v movedRec
		c.movedRecord(&v)
		if c.err == nil && (!v.sel.isNormal() || v.at < 0 || v.at > m.time || len(m.moved) > 0 && m.moved[len(m.moved)-1].at > v.at ||
			len(m.moved) >= int(m.limits.MovedSlices) || !slices.IsSorted(v.regs)) {
			err = errMigrations
		}
		v.sel = v.sel.clone()
		m.moved = append(m.moved, v)
		l.n.migrations++
	case recStaged:
		var s stagedRec
		c.stagedRecord(&s)
		if h := (Migration{ID: s.migration, Slice: s.slice}); m.stagedAt(&h) >= 0 || m.findMigration(h.ID).state(h.Slice) != SliceUnknown {
			err = errMigrations
		}
		s.load = newSliceLoader()
		m.staged = append(m.staged, s)
		l.n.migrations++
	case recChunk:
		var data string
		c.text(&data)
		s := &m.staged[len(m.staged)-1]
		if c.err == nil && (s.load.chunk(data) != nil || s.load.done) {
			err = errors.New("invalid chunk of a staged span")
		}
		s.chunks = append(s.chunks, strings.Clone(data))
		s.bytes += uint64(len(data))
	case recMarked:
		var r regRec
		c.marked(&r)
		if c.err == nil {
			err = l.markedRegistration(&r)
		}
	}
	return cmp.Or(c.err, err)
}

func (l *loader) frozen(f *frozenRec) error {
	m := l.m
	if !f.sel.isNormal() || f.slice == 0 || !Covers(m.owns, f.sel) || len(m.frozen) >= int(m.limits.FrozenSlices) ||
		!l.slice && m.findMigration(f.migration).state(f.slice) != SliceFrozen ||
		slices.ContainsFunc(m.frozen, func(o frozenRec) bool {
			return o.sel.Overlaps(f.sel) || o.migration == f.migration && o.slice == f.slice
		}) {
		return errMigrations
	}
	f.sel = f.sel.clone()
	m.frozen = append(m.frozen, *f)
	l.n.migrations++
	return nil
}

func (l *loader) markedRegistration(r *regRec) error {
	m := l.m
	if _, twice := l.marked[r.number]; twice || m.numbers[r.number] != none || r.number < 1 || uint64(r.number) >= m.nextReg ||
		validateText("client", r.client, MaxClient) != nil || r.endedAt < -maxTime || r.endedAt > m.time || r.reason == ReasonNone || r.reason > ReasonLeft ||
		len(r.events) > 0 || r.dormant {
		return errors.New("invalid retained registration")
	}
	r.client = strings.Clone(r.client)
	r.state = regEnded
	slot := m.regs.Add(&m.cow)
	*m.regs.Mut(&m.cow, slot) = *r
	if l.marked == nil {
		l.marked = make(map[Registration]uint32)
	}
	l.marked[r.number] = slot
	l.n.registrations++
	return nil
}

// finishMigrations cross-checks the restored migration records, rebuilds the members of frozen spans and
// stops their timers.
func (l *loader) finishMigrations() error {
	m := l.m
	frozen := 0
	for i := range m.migrations {
		for _, s := range m.migrations[i].slices {
			if s == SliceFrozen {
				frozen++
			}
		}
	}
	if !l.slice && frozen != len(m.frozen) {
		return errMigrations
	}
	for _, slot := range l.marked {
		if m.regs.At(slot).kept == 0 {
			return errors.New("retained registration has no frozen hold or wait")
		}
	}
	for i := range m.frozen {
		m.collect(&m.frozen[i])
		m.suspend(&m.frozen[i])
	}
	return nil
}
