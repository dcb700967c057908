package shard

import (
	"cmp"
	"fmt"
	"slices"
)

// Migration holds the arguments of a migration command. The package comment describes the protocol.
type Migration struct {
	// ID identifies the migration. IDs increase and are never reused.
	ID uint64
	// Below declares that all migrations with lower IDs are complete: no shard has a frozen span for them.
	// The shard drops their records.
	Below uint64
	// Slice numbers the span within the migration, from 1. A number is never reused for another selector.
	Slice uint32
	// Generation must equal the generation of the applying shard. KindBeginMigration ignores it.
	Generation uint64
	// Peer is the destination in commands applied by the source, and vice versa.
	Peer ID
	// Selector is the set of names that KindFreeze freezes.
	Selector Selector
	// Left lists up to MaxFreezeLeases remaining lease times, for KindFreeze. A registration that is missing,
	// or listed with a stale epoch, gets a full TTL at the destination.
	Left []Remaining
	// Read is the source's applied index at the export, Chunk the chunk number from 1, and Data its payload.
	// Export sets them for KindImport.
	Read  uint64
	Chunk uint32
	Data  string
	// Owns is the shard's complete ownership after KindAssign. If the shard gains names, its later tokens
	// exceed Floor.
	Owns  []Selector
	Floor uint64
}

// SliceState is the state of a span on one shard. The values are persisted.
type SliceState uint8

// States of a span: at its source it is frozen, then purged or unfrozen; at its
// destination it is imported or rejected.
const (
	SliceUnknown  SliceState = 0
	SliceFrozen   SliceState = 1
	SlicePurged   SliceState = 2
	SliceUnfrozen SliceState = 3
	SliceImported SliceState = 4
	SliceRejected SliceState = 5
	numSpanStates SliceState = 6
)

// MigrationResult is returned for every well-formed migration command, including rejected ones.
type MigrationResult struct {
	// Generation of the shard after the command.
	Generation uint64
	// Slice is the span's state on this shard.
	Slice SliceState
	// Read and Chunks give the progress of a partial import: the destination expects chunk Chunks+1 of the
	// export at that index. Both are 0 if nothing is staged.
	Read   uint64
	Chunks uint32
}

// Change is the kind of an EpochEvent.
type Change uint8

// Except for ChangeLost, a change applies to all of a registration's holds and waits in a selector.
const (
	ChangeLost     Change = 0 // a hold ended
	ChangeFrozen   Change = 1 // frozen for a migration
	ChangeUnfrozen Change = 2 // the span's migration was aborted
	ChangeMoved    Change = 3 // migrated to another shard
	ChangeImported Change = 4 // migrated from another shard
	numChanges     Change = 5
)

// migrationRec records a migration's progress on this shard until it completes.
type migrationRec struct {
	id         uint64
	peer       ID
	incoming   bool         // this shard is the destination
	lastActive int64        // leader time of the last Begin or Import
	spans      []SliceState // indexed by span number minus 1
}

// frozenSpan is a span that this shard has frozen as the source of a migration.
type frozenSpan struct {
	migration uint64
	span      uint32
	to        ID
	sel       Selector
	leases    []Remaining // in order of registration

	// locks and members are derived by collectMembers. Their handles stay valid because the span is
	// immutable.
	locks   []uint32
	members []spanMember
}

// spanMember is a hold or wait in a frozen span. Members are sorted by registration, then holds before waits,
// then by token.
type spanMember struct {
	reg   Registration
	token uint64 // for a wait, its arrival number
	seq   uint64 // 0 for a unary acquire
	acq   uint32
	waits bool
}

// movedSpan is the redirect that the source keeps for a purged span.
type movedSpan struct {
	migration uint64
	span      uint32
	to        ID
	sel       Selector
	at        int64
	regs      []Registration // sorted registrations that had holds or waits in the span
}

// stagedSpan is a partially imported span.
type stagedSpan struct {
	migration   uint64
	span        uint32
	exportIndex uint64
	bytes       uint64
	chunks      []string
	load        *loader // derived from chunks
}

// valid checks the rules that all commands of a migration share.
func (h *Migration) valid(k Kind, self ID) bool {
	if h == nil || h.ID == 0 || h.Peer == self || (h.Slice == 0) != (k == KindBegin) {
		return false
	}
	return k != KindFreeze || len(h.Left) <= MaxLeft && h.Selector.Validate() == nil
}

// Validate returns a *RuleError if shard self must not propose a migration command received from another
// shard. An undecodable entry would stop every replica.
func (h *Migration) Validate(k Kind, self ID) error {
	if h == nil {
		h = new(Migration)
	}
	switch {
	case !h.valid(k, self):
		return &RuleError{Field: "migration", Rule: "must have an ID, a peer other than this shard, and a span number except in a begin command",
			Got: fmt.Sprintf("id %d, shard %d, span %d", h.ID, h.Peer, h.Slice)}
	case k == KindImport && (len(h.Data) == 0 || len(h.Data) > MaxImport):
		return &RuleError{Field: "data", Rule: fmt.Sprintf("must have 1 to %d bytes", MaxImport), Got: fmt.Sprintf("%d", len(h.Data))}
	case k == KindImport && h.Data[0] != snapshotFormat:
		return &RuleError{Field: "data", Rule: fmt.Sprintf("must have format %d", snapshotFormat), Got: fmt.Sprintf("%d", h.Data[0])}
	}
	return nil
}

// applyMigration applies a migration command. A duplicate returns the recorded span state regardless of its
// generation. A new transition requires the current generation, which fences delayed commands (invariant 14).
func (m *Machine) applyMigration(c *Command, res *Result) {
	h := c.Migration
	if !h.valid(c.Kind, m.id) {
		res.Status = StatusInvalid
		return
	}
	m.dropMigrationsBelow(h.Below)
	defer func() { res.Migration = m.migrationResult(h, c.Kind) }()
	want := [...]SliceState{
		KindFreeze: SliceFrozen, KindPurge: SlicePurged, KindUnfreeze: SliceUnfrozen, KindImport: SliceImported, KindReject: SliceRejected,
	}[c.Kind]
	rec := m.findMigration(h.ID)
	state := rec.state(h.Slice)
	endsFreeze := c.Kind == KindPurge || c.Kind == KindUnfreeze
	switch {
	case c.Kind == KindBegin:
		m.beginMigration(h, rec, res)
		return
	case mutantLatePurge && c.Kind == KindPurge && m.purgeAgain(h), state == want:
		return
	case state != SliceUnknown && !(endsFreeze && state == SliceFrozen), endsFreeze && state == SliceUnknown:
		res.Status = StatusNoEffect
		return
	case rec == nil && h.ID < m.completedBelow && c.Kind == KindReject:
		return
	case rec == nil && h.ID < m.completedBelow, rec != nil && rec.peer != h.Peer, c.Kind == KindImport && (rec == nil || !rec.incoming):
		res.Status = StatusNoMigration
		return
	case h.Generation != m.generation:
		res.Status = StatusGeneration
		return
	case rec == nil && m.exceedsLimit(len(m.migrations)+1, limitMigrations, res), m.exceedsLimit(int(h.Slice), limitSpansPerMigration, res):
		return
	}
	switch c.Kind {
	case KindFreeze:
		m.freeze(h, res)
	case KindImport:
		m.importChunk(h, res)
	case KindReject:
		m.unstage(h)
		m.setSpanState(h, SliceRejected)
	case KindPurge:
		m.purge(h)
	case KindUnfreeze:
		m.unfreeze(h)
	}
}

func (m *Machine) migrationResult(h *Migration, k Kind) *MigrationResult {
	out := &MigrationResult{Generation: m.generation, Slice: m.findMigration(h.ID).state(h.Slice)}
	if out.Slice == SliceUnknown && h.ID < m.completedBelow && (k == KindReject || k == KindImport) {
		// The migration is complete and its record is gone. The source has purged every imported span, and no
		// other span can be imported now, so reporting a rejection is safe.
		out.Slice = SliceRejected
	}
	if i := m.stagedIndex(h); i >= 0 {
		out.Read, out.Chunks = m.staged[i].exportIndex, uint32(len(m.staged[i].chunks))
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

func (r *migrationRec) state(span uint32) SliceState {
	if r == nil || span == 0 || int(span) > len(r.spans) {
		return SliceUnknown
	}
	return r.spans[span-1]
}

// beginMigration records this shard as a migration's destination. The source repeats the command to probe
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
		m.generation++
	}
	rec = m.mutableMigration(h)
	rec.incoming, rec.lastActive = true, m.time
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
func (m *Machine) setSpanState(h *Migration, to SliceState) {
	rec := m.mutableMigration(h)
	rec.spans = slices.Clone(rec.spans)
	for len(rec.spans) < int(h.Slice) {
		rec.spans = append(rec.spans, SliceUnknown)
	}
	rec.spans[h.Slice-1] = to
	m.generation++
}

// dropMigrationsBelow drops the records and staged chunks of completed migrations. As a safeguard, it keeps
// the record of a migration that still has a frozen span here.
func (m *Machine) dropMigrationsBelow(below uint64) {
	if below <= m.completedBelow {
		return
	}
	m.completedBelow = below
	m.migrations = slices.DeleteFunc(slices.Clone(m.migrations), func(r migrationRec) bool {
		return r.id < below && !slices.ContainsFunc(m.frozen, func(f frozenSpan) bool { return f.migration == r.id })
	})
	m.staged = slices.DeleteFunc(slices.Clone(m.staged), func(s stagedSpan) bool { return s.migration < below })
}

// MigrationView describes a migration's progress on one shard.
type MigrationView struct {
	ID   uint64
	Peer ID
	// Incoming is set at the destination. LastActive is the leader time of the last begin or import command
	// there.
	Incoming bool
	Alive    LeaderTime
	Slices   []SliceState // indexed by span number minus 1; read-only
}

// Migrations returns the migrations that are not known to be complete, oldest first.
func (m *Machine) Migrations() []MigrationView {
	out := make([]MigrationView, len(m.migrations))
	for i, r := range m.migrations {
		out[i] = MigrationView{r.id, r.peer, r.incoming, LeaderTime(r.lastActive), r.spans}
	}
	return out
}

// FrozenSlice describes a span that the source has yet to purge or unfreeze.
type FrozenSlice struct {
	Migration uint64
	Slice     uint32
	To        ID
	Selector  Selector
	Names     int // number of locks
}

// FrozenSlices returns the frozen spans, oldest first.
func (m *Machine) FrozenSlices() []FrozenSlice {
	out := make([]FrozenSlice, len(m.frozen))
	for i, f := range m.frozen {
		out[i] = FrozenSlice{f.migration, f.span, f.to, f.sel, len(f.locks)}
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

// OverBelow returns the ID below which all migrations and assignments have completed.
func (m *Machine) OverBelow() uint64 { return m.completedBelow }
