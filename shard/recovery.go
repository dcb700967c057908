package shard

// RecoveryJump is the increase of a counter in a recovery. It must exceed the number of values
// that the lost log entries can have issued.
const RecoveryJump = 1 << 32

// Ownership states that a shard owns some names.
type Ownership struct {
	Shard ID
	Names []Selector
}

// SkipLostNumbers begins the recovery of a surviving replica. It advances the token and the registration number past
// those that lost entries may have issued. Tokens continue at minCounter, which should exceed them all; if the counter
// has reached it, it jumps by 2^32 instead. Registration numbers always do, and to at least minCounter.
//
// Call it before applying the entries that the survivor does not know to be committed. Other entries may have
// committed in their place, and issued the same numbers to other sessions.
func (m *Machine) SkipLostNumbers(minCounter uint64) {
	if m.nextToken >= minCounter {
		m.nextToken += RecoveryJump
	}
	m.nextToken = min(max(m.nextToken, minCounter), MaxCounter)
	m.nextReg = jump(m.nextReg, minCounter)
}

func jump(counter, minCounter uint64) uint64 {
	return min(max(counter+RecoveryJump, minCounter), MaxCounter)
}

// Recover prepares a surviving replica to restart its shard after permanent quorum loss. It is not a log
// command and must be called after [Machine.SkipLostNumbers] and before the replica starts.
//
// Epochs and generations jump by 2^32, and epochs to at least minCounter. Every tag is then reported as changed, with
// all of its acquires affected.
//
// The replica may also have missed migrations. Those with IDs below completedBelow are ended. The shard then gains the
// names that owners gives to it, and redirects those that it gives to others. Other names keep their local ownership.
func (m *Machine) Recover(minCounter, completedBelow uint64, owners []Ownership) {
	m.firstEpoch = jump(m.firstEpoch, minCounter)
	m.out, m.cmd = new(ApplyResult), new(Command) // events are discarded
	m.dropMigrationsBelow(completedBelow)
	for _, o := range owners {
		if o.Shard == m.id {
			for _, s := range WithoutAll(o.Names, m.owns) {
				m.owns = With(m.owns, s)
			}
			continue
		}
		for _, s := range WithoutAll(m.owns, WithoutAll(m.owns, o.Names)) {
			// The redirect lets a session find the holds that have migrated to a surviving shard.
			f := frozenSpan{migration: completedBelow, span: 1, peer: o.Shard, sel: s}
			m.gcSelector(&f.sel)
			m.collectMembers(&f)
			m.suspendTimers(&f)
			m.disownSpan(&f)
		}
	}
	m.out, m.cmd = nil, nil
	m.generation += RecoveryJump
	m.restoredGen = m.generation
	for slot := m.firstReg; slot != none; slot = m.regs.At(slot).next {
		m.regs.Mut(&m.cow, slot).epoch = m.firstEpoch + 1
	}
}
