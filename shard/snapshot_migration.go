package shard

import (
	"cmp"
	"errors"
	"slices"
	"strings"
)

// A snapshot stores migration state in this order: migrations, frozen spans, moved spans, and staged spans with their
// chunks.

func (c *coder) migrationRecord(r *migrationRec) {
	c.uvarint(&r.id)
	c.uvarint32((*uint32)(&r.peer))
	c.flag(&r.incoming)
	for i := range listLen(c, &r.spans) {
		c.uint8((*uint8)(&r.spans[i]))
	}
}

func (c *coder) frozenRecord(r *frozenSpan) {
	c.uvarint(&r.migration)
	c.uvarint32(&r.span)
	c.uvarint32((*uint32)(&r.peer))
	c.selector(&r.sel)
}

func (c *coder) movedRecord(r *movedSpan) {
	c.uvarint32((*uint32)(&r.to))
	c.selector(&r.sel)
	c.varint(&r.at)
	for i := range listLen(c, &r.regs) {
		c.uvarint((*uint64)(&r.regs[i]))
	}
}

func (c *coder) stagedRecord(r *stagedSpan) {
	c.uvarint(&r.migration)
	c.uvarint32(&r.span)
	c.uvarint(&r.exportIndex)
}

func (c *coder) retainedRegistration(r *regRec) {
	c.registration(r)
	c.varint(&r.endedAt)
	c.uint8((*uint8)(&r.reason))
}

func writeFrozen(c *coder, f *frozenSpan, n *endRecord) {
	c.kind(recFrozen)
	c.frozenRecord(f)
	n.migrations++
}

func (s *state) writeMigrations(c *coder, n *endRecord, flush func()) {
	for i := range s.migrations {
		c.kind(recMigration)
		c.migrationRecord(&s.migrations[i])
		n.migrations++
		flush()
	}
	for i := range s.frozen {
		writeFrozen(c, &s.frozen[i], n)
		flush()
	}
	for _, v := range s.moved {
		if !s.movedRecently(&v) {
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
func (s *state) writeRetained(c *coder, n *endRecord, flush func()) {
	if len(s.frozen) == 0 {
		return
	}
	var slots []uint32
	for slot := uint32(1); slot < s.regs.End(); slot++ {
		if r := s.regs.At(slot); r.state == regEnded && r.numRetained > 0 {
			slots = append(slots, slot)
		}
	}
	slices.SortFunc(slots, func(a, b uint32) int { return cmp.Compare(s.regs.At(a).number, s.regs.At(b).number) })
	for _, slot := range slots {
		c.kind(recRetained)
		c.retainedRegistration(s.regs.At(slot))
		n.registrations++
		flush()
	}
}

var errMigrations = errors.New("inconsistent migration records")

// migrationRecord decodes, validates and restores one record of migration state.
func (l *loader) migrationRecord(k recordKind, c *coder) error {
	m := l.m
	if l.span && k != recFrozen && k != recRetained {
		return errors.New("unexpected migration record in an imported span")
	}
	var err error
	switch k {
	case recMigration:
		var r migrationRec
		c.migrationRecord(&r)
		for _, s := range r.spans {
			if s >= numSpanStates {
				err = errMigrations
			}
		}
		if r.id == 0 || m.findMigration(r.id) != nil || len(m.migrations) >= int(m.limits.Migrations) ||
			len(r.spans) > int(m.limits.SpansPerMigration) {
			err = errMigrations
		}
		m.migrations = append(m.migrations, r)
		l.n.migrations++
	case recFrozen:
		var f frozenSpan
		c.frozenRecord(&f)
		if c.err == nil {
			err = l.frozen(&f)
		}
	case recMoved:
		var v movedSpan
		c.movedRecord(&v)
		if c.err == nil && (!v.sel.isCanonical() || v.at < 0 || v.at > m.time ||
			len(m.moved) > 0 && m.moved[len(m.moved)-1].at > v.at || !slices.IsSorted(v.regs)) {
			err = errMigrations
		}
		v.sel = v.sel.clone()
		m.moved = append(m.moved, v)
		l.n.migrations++
	case recStaged:
		var s stagedSpan
		c.stagedRecord(&s)
		if h := (Migration{ID: s.migration, Span: s.span}); m.stagedIndex(&h) >= 0 ||
			m.findMigration(h.ID).state(h.Span) != SpanUnknown {
			err = errMigrations
		}
		s.load = newSpanLoader()
		m.staged = append(m.staged, s)
		l.n.migrations++
	case recChunk:
		var data string
		c.text(&data)
		s := &m.staged[len(m.staged)-1]
		if c.err == nil {
			err = s.load.chunk(data)
		}
		if s.load.done {
			err = errors.New("a staged span is complete")
		}
		s.chunks = append(s.chunks, strings.Clone(data))
		s.bytes += uint64(len(data))
	case recRetained:
		var r regRec
		c.retainedRegistration(&r)
		if c.err == nil {
			err = l.retainedRegistration(&r)
		}
	}
	return cmp.Or(c.err, err)
}

func (l *loader) frozen(f *frozenSpan) error {
	m := l.m
	state := m.findMigration(f.migration).state(f.span)
	f.incoming = state == SpanImported
	if !f.sel.isCanonical() || f.span == 0 || !Covers(m.owns, f.sel) || len(m.frozen) >= int(m.limits.FrozenSpans) ||
		!l.span && state != SpanFrozen && !f.incoming ||
		slices.ContainsFunc(m.frozen, func(o frozenSpan) bool {
			return o.sel.Overlaps(f.sel) || o.migration == f.migration && o.span == f.span
		}) {
		return errMigrations
	}
	f.sel = f.sel.clone()
	m.frozen = append(m.frozen, *f)
	l.n.migrations++
	return nil
}

func (l *loader) retainedRegistration(r *regRec) error {
	m := l.m
	if _, twice := l.retained[r.number]; twice || m.regByNumber[r.number] != none ||
		r.number < 1 || uint64(r.number) >= m.nextReg ||
		validateText("client", r.client, MaxClient) != nil || r.endedAt < -maxTime || r.endedAt > m.time ||
		r.reason == ReasonNone || r.reason > ReasonIdle || len(r.losses) > 0 || r.dormant ||
		r.ttl < 0 || r.ttl > MaxTTL {
		return errors.New("invalid retained registration")
	}
	r.client = strings.Clone(r.client)
	r.state = regEnded
	slot := m.regs.Add(&m.cow)
	*m.regs.Mut(&m.cow, slot) = *r
	if l.retained == nil {
		l.retained = make(map[Registration]uint32)
	}
	l.retained[r.number] = slot
	l.n.registrations++
	return nil
}

// finishMigrations cross-checks the restored migration records, rebuilds the members of frozen spans and
// stops their timers.
func (l *loader) finishMigrations() error {
	m := l.m
	frozen := 0
	for i := range m.migrations {
		for _, s := range m.migrations[i].spans {
			if s == SpanFrozen || s == SpanImported {
				frozen++
			}
		}
	}
	if !l.span && frozen != len(m.frozen) {
		return errMigrations
	}
	for _, slot := range l.retained {
		if m.regs.At(slot).numRetained == 0 {
			return errors.New("retained registration has no frozen hold or wait")
		}
	}
	for i := range m.frozen {
		m.collectMembers(&m.frozen[i])
		m.suspendTimers(&m.frozen[i])
	}
	return nil
}
