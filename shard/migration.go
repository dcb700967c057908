package shard

import (
	"cmp"
	"fmt"
	"slices"
)

// A span migrates in the snapshot format, so that locks need only one encoding. The cost is that the destination holds
// a temporary copy of the span while it validates the span.
//
// A registration can end at either shard during a migration. Its locks outside the span pass on at once, and its locks
// in the span stay as they are (invariant 13), so that no lease is shortened (W15):
//
//   - After an expiry at the source, the frozen holds end when the span is unfrozen. If the span moves instead, the
//     Activate reports that these holds have no time left, and the destination expires them at once, unless the session
//     has a running lease there.
//   - After an expiry at the destination, the incoming holds pass to a new registration, because the source may still
//     be renewing them.
//   - After a close or a revocation at the destination, the imported holds end at the activation. Their locks stay
//     unavailable, even to the claims of a reservation, for the lease that remained at the source, because the client
//     may be relying on a renewal that the source has acknowledged.

// Migration holds the arguments of a migration command. The package comment describes the protocol.
type Migration struct {
	// ID identifies the migration. IDs increase and are never reused.
	ID uint64
	// CompletedBelow declares that all migrations with lower IDs are complete: no shard has a frozen span for them.
	// The shard drops their records.
	CompletedBelow uint64
	// Span numbers the span within the migration, from 1. A number is never reused for another selector.
	Span uint32
	// Generation must equal the generation of the applying shard. KindBeginMigration ignores it.
	Generation uint64
	// Peer is the destination in commands applied by the source, and vice versa.
	Peer ID
	// Selector is the set of names that KindFreeze freezes.
	Selector Selector
	// Leases lists up to MaxSpanLeases remaining lease times, for KindActivate. A session that is missing gets a
	// full TTL.
	Leases []SpanLease
	// ExportIndex is the source's applied index at the export, Chunk the chunk number from 1, and Data its payload.
	// Export sets them for KindImport.
	ExportIndex uint64
	Chunk       uint32
	Data        string
	// Owns is the shard's complete ownership after KindAssign. If the shard gains names, all fencing tokens
	// that it issues afterwards are greater than Floor.
	Owns  []Selector
	Floor uint64
}

// SpanLease is the time that was left on a session's lease at the source when a span was purged.
type SpanLease struct {
	Session   SessionID
	Remaining int64 // ns
}

// SpanState is the state of a span on one shard. The values are persisted.
type SpanState uint8

// States of a span: at its source it is frozen, then purged or unfrozen; at its
// destination it is either rejected, or imported and then active.
const (
	SpanUnknown   SpanState = 0
	SpanFrozen    SpanState = 1
	SpanPurged    SpanState = 2
	SpanUnfrozen  SpanState = 3
	SpanImported  SpanState = 4
	SpanRejected  SpanState = 5
	SpanActive    SpanState = 6
	numSpanStates SpanState = 7
)

// MigrationResult is returned for every well-formed migration command, including rejected ones.
type MigrationResult struct {
	// Generation of the shard after the command.
	Generation uint64
	// SpanState is the span's state on this shard.
	SpanState SpanState
	// ExportIndex and Chunks give the progress of a partial import: the destination expects chunk Chunks+1 of the
	// export at that index. Both are 0 if nothing is staged.
	ExportIndex uint64
	Chunks      uint32
}

// migrationRec records a migration's progress on this shard until it completes.
type migrationRec struct {
	id       uint64
	peer     ID
	incoming bool        // this shard is the destination
	spans    []SpanState // indexed by span number minus 1
}

// frozenSpan is a span that this shard owns but does not serve. It is outgoing at a migration's source, from the freeze
// to the purge, and incoming at the destination, from the import to the activation.
type frozenSpan struct {
	migration uint64
	span      uint32
	peer      ID
	sel       Selector
	incoming  bool

	// locks and members are derived by collectMembers. Their handles stay valid because the span is
	// immutable.
	locks   []uint32
	members []spanMember
}

// spanMember is a hold or wait in a frozen span. Members are sorted by registration, then holds before waits,
// then by token.
type spanMember struct {
	reg   Registration
	seq   uint64 // 0 for a request ID
	acq   uint32
	waits bool
}

// movedSpan is the redirect that the source keeps for a purged span.
type movedSpan struct {
	to   ID
	sel  Selector
	at   int64
	regs []Registration // sorted registrations that had holds or waits in the span
}

// stagedSpan is a partially imported span.
type stagedSpan struct {
	migration   uint64
	span        uint32
	exportIndex uint64
	bytes       uint64
	chunks      []string
	load        *loader // the chunks, decoded into a staging machine
}

// valid checks the rules that all commands of a migration share.
func (h *Migration) valid(k Kind, self ID) bool {
	if h == nil || h.ID == 0 || h.Peer == self || (h.Span == 0) != (k == KindBeginMigration) {
		return false
	}
	return len(h.Leases) <= MaxSpanLeases && (k != KindFreeze || h.Selector.Validate() == nil)
}

// Validate checks a migration command that the shard localShard received from another shard, and returns a
// *RuleError if it is malformed. Call it before proposing the command: an undecodable entry would stop every
// replica.
func (h *Migration) Validate(k Kind, localShard ID) error {
	if h == nil {
		h = new(Migration)
	}
	switch {
	case !h.valid(k, localShard):
		return &RuleError{Field: "migration",
			Rule: "must have an ID, a peer other than this shard, and a span number except in a begin command",
			Got:  fmt.Sprintf("id %d, shard %d, span %d", h.ID, h.Peer, h.Span)}
	case k == KindImport && (len(h.Data) == 0 || len(h.Data) > MaxImport):
		return &RuleError{
			Field: "data", Rule: fmt.Sprintf("must have 1 to %d bytes", MaxImport), Got: fmt.Sprintf("%d", len(h.Data)),
		}
	case k == KindImport && h.Data[0] != snapshotFormat:
		return &RuleError{
			Field: "data", Rule: fmt.Sprintf("must have format %d", snapshotFormat), Got: fmt.Sprintf("%d", h.Data[0]),
		}
	}
	return nil
}

// spanTransitions gives the state that each command requires of its span, and the state that it leads to.
var spanTransitions = map[Kind]struct{ from, to SpanState }{
	KindFreeze:     {SpanUnknown, SpanFrozen},
	KindPurge:      {SpanFrozen, SpanPurged},
	KindUnfreeze:   {SpanFrozen, SpanUnfrozen},
	KindImport:     {SpanUnknown, SpanImported},
	KindRejectSpan: {SpanUnknown, SpanRejected},
	KindActivate:   {SpanImported, SpanActive},
}

// applyMigration applies a migration command. A duplicate returns the recorded span state regardless of its
// generation. A new transition requires the current generation, which fences delayed commands (invariant 14).
func (m *Machine) applyMigration(c *Command, res *Result) {
	h := c.Migration
	if !h.valid(c.Kind, m.id) {
		res.Status = StatusInvalid
		return
	}
	m.dropMigrationsBelow(h.CompletedBelow)
	defer func() { res.Migration = m.migrationResult(h, c.Kind) }()
	step := spanTransitions[c.Kind]
	rec := m.findMigration(h.ID)
	state := rec.state(h.Span)
	switch {
	case c.Kind == KindBeginMigration:
		m.beginMigration(h, rec, res)
		return
	case state == step.to:
		return
	case state != step.from:
		res.Status = StatusNoEffect
		return
	case rec == nil && h.ID < m.completedBelow && c.Kind == KindRejectSpan:
		return
	case rec == nil && h.ID < m.completedBelow, rec != nil && rec.peer != h.Peer,
		c.Kind == KindImport && (rec == nil || !rec.incoming):
		res.Status = StatusNoMigration
		return
	case h.Generation != m.generation:
		res.Status = StatusWrongGeneration
		return
	case rec == nil && m.exceedsLimit(len(m.migrations)+1, limitMigrations, res),
		m.exceedsLimit(int(h.Span), limitSpansPerMigration, res):
		return
	}
	switch c.Kind {
	case KindFreeze:
		m.freeze(h, res)
	case KindImport:
		m.importChunk(h, res)
	case KindRejectSpan:
		m.unstage(h)
		m.setSpanState(h, SpanRejected)
	case KindPurge:
		m.purge(h)
	case KindUnfreeze, KindActivate:
		m.unfreeze(h)
	}
}

func (m *Machine) migrationResult(h *Migration, k Kind) *MigrationResult {
	out := &MigrationResult{Generation: m.generation, SpanState: m.findMigration(h.ID).state(h.Span)}
	if out.SpanState == SpanUnknown && h.ID < m.completedBelow && (k == KindRejectSpan || k == KindImport) {
		// The migration is complete and its record is gone. The source has purged every imported span, and no
		// other span can be imported now, so reporting a rejection is safe.
		out.SpanState = SpanRejected
	}
	if i := m.stagedIndex(h); i >= 0 {
		out.ExportIndex, out.Chunks = m.staged[i].exportIndex, uint32(len(m.staged[i].chunks))
	}
	return out
}

func (m *Machine) findMigration(id uint64) *migrationRec {
	for i := range m.migrations {
		if m.migrations[i].id == id {
			return &m.migrations[i]
		}
	}
	return nil
}

func (r *migrationRec) state(span uint32) SpanState {
	if r == nil || span == 0 || int(span) > len(r.spans) {
		return SpanUnknown
	}
	return r.spans[span-1]
}

// beginMigration records this shard as a migration's destination. The source repeats the command to check
// that the destination can commit.
func (m *Machine) beginMigration(h *Migration, rec *migrationRec, res *Result) {
	switch {
	case rec == nil && h.ID < m.completedBelow, rec != nil && rec.peer != h.Peer:
		res.Status = StatusNoMigration
		return
	case rec == nil && m.exceedsLimit(len(m.migrations)+1, limitMigrations, res):
		return
	}
	if rec == nil || !rec.incoming {
		m.mutableMigration(h).incoming = true
		m.generation++
	}
}

// mutableMigration finds or creates a migration's record, in a list that no snapshot shares.
func (m *Machine) mutableMigration(h *Migration) *migrationRec {
	m.migrations = slices.Clone(m.migrations)
	if rec := m.findMigration(h.ID); rec != nil {
		return rec
	}
	m.migrations = append(m.migrations, migrationRec{id: h.ID, peer: h.Peer})
	return &m.migrations[len(m.migrations)-1]
}

// setSpanState records a span's transition and increments the generation.
func (m *Machine) setSpanState(h *Migration, to SpanState) {
	rec := m.mutableMigration(h)
	rec.spans = slices.Clone(rec.spans)
	for len(rec.spans) < int(h.Span) {
		rec.spans = append(rec.spans, SpanUnknown)
	}
	rec.spans[h.Span-1] = to
	m.generation++
}

// dropMigrationsBelow drops the records and staged chunks of completed migrations, and unfreezes their spans. An
// outgoing span is left only if the destination was lost.
func (m *Machine) dropMigrationsBelow(below uint64) {
	if below <= m.completedBelow {
		return
	}
	m.completedBelow = below
	for _, f := range m.frozen {
		if f.migration >= below {
			continue
		}
		if !f.incoming {
			m.notifyMembers(&f, EventImported, nil) // a full TTL, because the destination may have renewed the holds
		}
		m.unfreeze(&Migration{ID: f.migration, Span: f.span, Peer: f.peer})
	}
	m.migrations = slices.DeleteFunc(slices.Clone(m.migrations), func(r migrationRec) bool { return r.id < below })
	m.staged = slices.DeleteFunc(slices.Clone(m.staged), func(s stagedSpan) bool { return s.migration < below })
}

// MigrationView describes a migration's progress on one shard.
type MigrationView struct {
	ID       uint64
	Peer     ID
	Incoming bool        // this shard is the destination
	Spans    []SpanState // indexed by span number minus 1; read-only
}

// Migrations returns the migrations that are not known to be complete, oldest first.
func (m *Machine) Migrations() []MigrationView {
	out := make([]MigrationView, len(m.migrations))
	for i, r := range m.migrations {
		out[i] = MigrationView{r.id, r.peer, r.incoming, r.spans}
	}
	return out
}

// FrozenSpan describes a span that the source has yet to purge or unfreeze, or the destination to activate.
type FrozenSpan struct {
	Migration uint64
	Span      uint32
	Peer      ID
	Incoming  bool // this shard is the destination
	Selector  Selector
	Names     int // number of locks
}

// FrozenSpans returns the frozen spans, oldest first.
func (m *Machine) FrozenSpans() []FrozenSpan {
	out := make([]FrozenSpan, len(m.frozen))
	for i, f := range m.frozen {
		out[i] = FrozenSpan{f.migration, f.span, f.peer, f.incoming, f.sel, len(f.locks)}
	}
	return out
}

// memberRange returns the half-open range of f.members that belongs to r.
func (f *frozenSpan) memberRange(r Registration) (first, end int) {
	order := func(x spanMember, r Registration) int { return cmp.Compare(x.reg, r) }
	first, _ = slices.BinarySearchFunc(f.members, r, order)
	end, _ = slices.BinarySearchFunc(f.members, r+1, order)
	return first, end
}

// membersOf returns the span's holds and waits that belong to r.
func (f *frozenSpan) membersOf(r Registration) []spanMember {
	first, end := f.memberRange(r)
	return f.members[first:end]
}

// destination returns the shard to which the span is migrating, or 0 if it is incoming.
func (f *frozenSpan) destination() ID {
	if f.incoming {
		return 0
	}
	return f.peer
}

// CompletedBelow returns the ID below which all migrations and assignments have completed.
func (m *Machine) CompletedBelow() uint64 { return m.completedBelow }
