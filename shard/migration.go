package shard

import (
	"fmt"
	"slices"
)

// Migration is the part of a command that belongs to a migration: names go from a
// source shard to a destination shard, slice by slice. doc.go says who proposes
// what when.
type Migration struct {
	// ID names the migration. IDs are issued in rising order and never reused.
	ID uint64
	// Below: every migration under it is over, which means that no shard has
	// anything frozen for it. What was recorded of those is forgotten.
	Below uint64
	// Slice counts from 1 within the migration; a number is never used for other
	// names.
	Slice uint32
	// Generation of the shard that the command expects. KindBegin needs none.
	Generation uint64
	// Peer is the other shard: of Freeze, Purge and Unfreeze the destination, of
	// Begin, Import and Reject the source.
	Peer ID
	// Selector of the slice, for Freeze.
	Selector Selector
	// Left is what remains of deadlines, for Freeze: at most MaxLeft of them.
	// Whom it doesn't name, or names with another epoch, has a full TTL.
	Left []Remaining
	// Import: the index at which the source was read, the number of the chunk,
	// from 1, and its bytes, as Export returns them.
	Read  uint64
	Chunk uint32
	Data  string
	// Assign: all that the shard is to own, and what its tokens are above from then on
	// if some of that is new to it.
	Owns  []Selector
	Floor uint64
}

// SliceState is what a shard knows of a slice. The numbers are stored.
type SliceState uint8

// States of a slice: at its source it is frozen, then purged or unfrozen; at its
// destination it is imported or rejected.
const (
	SliceUnknown  SliceState = 0
	SliceFrozen   SliceState = 1
	SlicePurged   SliceState = 2
	SliceUnfrozen SliceState = 3
	SliceImported SliceState = 4
	SliceRejected SliceState = 5
	sliceStates   SliceState = 6
)

// MigrationResult answers each command of a migration, whatever its status.
type MigrationResult struct {
	// Generation of the shard after the command.
	Generation uint64
	// Slice is what is recorded of it.
	Slice SliceState
	// Read and Chunks say how much of the slice has arrived: the next chunk to
	// send is Chunks+1 of Read. 0 when nothing is under way.
	Read   uint64
	Chunks uint32
}

// Change says what an EpochEvent is about.
type Change uint8

// Changes. All but the first concern all that the registration has in a
// selector.
const (
	ChangeLost     Change = 0 // a hold ended
	ChangeFrozen   Change = 1 // about to move to another shard, or to come back
	ChangeUnfrozen Change = 2 // it stayed
	ChangeMoved    Change = 3 // it is at another shard now
	ChangeImported Change = 4 // it came from another shard
	changes        Change = 5
)

// migrationRec is what a shard remembers of a migration until it is over.
type migrationRec struct {
	id     uint64
	peer   ID
	begun  bool         // at the destination
	alive  int64        // leader time of the last Begin or Import
	slices []SliceState // of slice 1, 2, ...
}

// frozenRec is a slice that is frozen here.
type frozenRec struct {
	migration uint64
	slice     uint32
	to        ID
	sel       Selector
	left      []Remaining // in order of registration

	// Derived: the names in use and their holds and waits when it was frozen.
	// Both stay valid, since nothing touches them.
	locks   []uint32
	members []member
}

// member is a hold or wait in a frozen slice. They are in order of
// registration, then holds before waits, each in their order.
type member struct {
	reg   Registration
	token uint64 // or place among all waits
	seq   uint64 // 0 for a unary acquire
	acq   uint32
	waits bool
}

// movedRec is a slice that has gone to another shard.
type movedRec struct {
	migration uint64
	slice     uint32
	to        ID
	sel       Selector
	at        int64
	regs      []Registration // whose holds and waits moved, in order
}

// stagedRec is a slice that is arriving.
type stagedRec struct {
	migration uint64
	slice     uint32
	read      uint64
	bytes     uint64
	chunks    []string
	load      *loader // derived from chunks
}

// The lists of these records are shared with snapshots: whoever changes one
// replaces it.

// valid checks the rules that all commands of a migration share.
func (h *Migration) valid(k Kind, self ID) bool {
	if h == nil || h.ID == 0 || h.Peer == self || (h.Slice == 0) != (k == KindBegin) {
		return false
	}
	return k != KindFreeze || len(h.Left) <= MaxLeft && h.Selector.Validate() == nil
}

// Validate says why a command of a migration that came from another shard's leader
// must not be proposed at shard self; nil if it may. What can't be decoded here
// would stop every replica.
func (h *Migration) Validate(k Kind, self ID) error {
	if h == nil {
		h = new(Migration)
	}
	switch {
	case !h.valid(k, self):
		return &RuleError{Field: "migration", Rule: "must have an id, another shard, and a slice unless it begins",
			Got: fmt.Sprintf("id %d, shard %d, slice %d", h.ID, h.Peer, h.Slice)}
	case k == KindImport && (len(h.Data) == 0 || len(h.Data) > MaxImport):
		return &RuleError{Field: "data", Rule: fmt.Sprintf("must have 1 to %d bytes", MaxImport), Got: fmt.Sprintf("%d", len(h.Data))}
	case k == KindImport && (h.Data[0] == 0 || h.Data[0] > snapshotFormat):
		return &RuleError{Field: "data", Rule: fmt.Sprintf("must have format 1 to %d, which this build knows", snapshotFormat), Got: fmt.Sprintf("%d", h.Data[0])}
	}
	return nil
}

// migration applies a command of a migration. What was done before is answered from
// the record, whatever generation the command expects; what is new needs the
// present one, so that nothing delayed acts on a state that it does not know.
func (m *Machine) migration(c *Command, res *Result) {
	h := c.Migration
	if !h.valid(c.Kind, m.id) {
		res.Status = StatusInvalid
		return
	}
	m.forgetMigrations(h.Below)
	defer func() { res.Migration = m.migrationResult(h, c.Kind) }()
	want := [...]SliceState{
		KindFreeze: SliceFrozen, KindPurge: SlicePurged, KindUnfreeze: SliceUnfrozen, KindImport: SliceImported, KindReject: SliceRejected,
	}[c.Kind]
	rec := m.findMigration(h.ID)
	state := rec.state(h.Slice)
	leaves := c.Kind == KindPurge || c.Kind == KindUnfreeze
	switch {
	case c.Kind == KindBegin:
		m.begin(h, rec, res)
		return
	case mutantLatePurge && c.Kind == KindPurge && m.purgeAgain(h), state == want:
		return
	case state != SliceUnknown && !(leaves && state == SliceFrozen), leaves && state == SliceUnknown:
		res.Status = StatusNoEffect
		return
	case rec == nil && h.ID < m.migrationsBelow && c.Kind == KindReject:
		return
	case rec == nil && h.ID < m.migrationsBelow, rec != nil && rec.peer != h.Peer, c.Kind == KindImport && (rec == nil || !rec.begun):
		res.Status = StatusNoMigration
		return
	case h.Generation != m.generation:
		res.Status = StatusGeneration
		return
	case rec == nil && m.tooMany(len(m.migrations)+1, limitMigrations, res), m.tooMany(int(h.Slice), limitSlicesPerMigration, res):
		return
	}
	switch c.Kind {
	case KindFreeze:
		m.freeze(h, res)
	case KindImport:
		m.importChunk(h, res)
	case KindReject:
		m.unstage(h)
		m.settleSlice(h, SliceRejected)
	case KindPurge:
		m.purge(h)
	case KindUnfreeze:
		m.unfreeze(h)
	}
}

// tooMany rejects what would exceed a limit.
func (m *Machine) tooMany(n int, code limitCode, res *Result) bool {
	name, most := m.limits.name(code)
	if uint64(n) <= most {
		return false
	}
	res.Status, res.LimitName, res.LimitValue = StatusLimit, name, most
	return true
}

func (m *Machine) migrationResult(h *Migration, k Kind) *MigrationResult {
	out := &MigrationResult{Generation: m.generation, Slice: m.findMigration(h.ID).state(h.Slice)}
	if out.Slice == SliceUnknown && h.ID < m.migrationsBelow && (k == KindReject || k == KindImport) {
		// The migration is over and forgotten. What was imported has been purged at
		// its source; nothing else of it will ever be imported.
		out.Slice = SliceRejected
	}
	if i := m.stagedAt(h); i >= 0 {
		out.Read, out.Chunks = m.staged[i].read, uint32(len(m.staged[i].chunks))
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

func (r *migrationRec) state(slice uint32) SliceState {
	if r == nil || slice == 0 || int(slice) > len(r.slices) {
		return SliceUnknown
	}
	return r.slices[slice-1]
}

// begin makes this shard the destination of a migration, or notes that it still
// is: its leader can commit.
func (m *Machine) begin(h *Migration, rec *migrationRec, res *Result) {
	switch {
	case rec == nil && h.ID < m.migrationsBelow, rec != nil && rec.peer != h.Peer:
		res.Status = StatusNoMigration
		return
	case rec == nil && m.tooMany(len(m.migrations)+1, limitMigrations, res):
		return
	}
	if rec == nil || !rec.begun {
		m.generation++
	}
	rec = m.changeMigration(h)
	rec.begun, rec.alive = true, m.time
}

// changeMigration returns the record for writing, after making one if there is
// none.
func (m *Machine) changeMigration(h *Migration) *migrationRec {
	m.migrations = slices.Clone(m.migrations)
	if rec := m.findMigration(h.ID); rec != nil {
		return rec
	}
	m.migrations = append(m.migrations, migrationRec{id: h.ID, peer: h.Peer})
	return &m.migrations[len(m.migrations)-1]
}

// settleSlice records what became of a slice and raises the generation.
func (m *Machine) settleSlice(h *Migration, to SliceState) {
	rec := m.changeMigration(h)
	rec.slices = slices.Clone(rec.slices)
	for len(rec.slices) < int(h.Slice) {
		rec.slices = append(rec.slices, SliceUnknown)
	}
	rec.slices[h.Slice-1] = to
	m.generation++
}

// forgetMigrations forgets what is over everywhere. One that has something frozen
// here is not, whatever the command says.
func (m *Machine) forgetMigrations(below uint64) {
	if below <= m.migrationsBelow {
		return
	}
	m.migrationsBelow = below
	m.migrations = slices.DeleteFunc(slices.Clone(m.migrations), func(r migrationRec) bool {
		return r.id < below && !slices.ContainsFunc(m.frozen, func(f frozenRec) bool { return f.migration == r.id })
	})
	m.staged = slices.DeleteFunc(slices.Clone(m.staged), func(s stagedRec) bool { return s.migration < below })
}

// MigrationView is a migration as its source or its destination remembers it.
type MigrationView struct {
	ID   uint64
	Peer ID
	// Incoming: this shard is the destination, and Alive the leader time of the
	// last Begin or Import that applied here.
	Incoming bool
	Alive    LeaderTime
	Slices   []SliceState // of slice 1, 2, ...; not to be changed
}

// Migrations lists the migrations that are not known to be over, in the order in
// which they began here.
func (m *Machine) Migrations() []MigrationView {
	out := make([]MigrationView, len(m.migrations))
	for i, r := range m.migrations {
		out[i] = MigrationView{r.id, r.peer, r.begun, LeaderTime(r.alive), r.slices}
	}
	return out
}

// FrozenSlice is a slice that is frozen here: something is owed for it.
type FrozenSlice struct {
	Migration uint64
	Slice     uint32
	To        ID
	Selector  Selector
	Names     int // in use
}

// FrozenSlices lists them, oldest first.
func (m *Machine) FrozenSlices() []FrozenSlice {
	out := make([]FrozenSlice, len(m.frozen))
	for i, f := range m.frozen {
		out[i] = FrozenSlice{f.migration, f.slice, f.to, f.sel, len(f.locks)}
	}
	return out
}

// of returns which of the slice's members belong to a registration.
func (f *frozenRec) of(r Registration) (first, end int) {
	order := func(x member, r Registration) int {
		if x.reg < r {
			return -1
		}
		if x.reg > r {
			return 1
		}
		return 0
	}
	first, _ = slices.BinarySearchFunc(f.members, r, order)
	end, _ = slices.BinarySearchFunc(f.members, r+1, order)
	return first, end
}
