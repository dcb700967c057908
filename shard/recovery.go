package shard

// RecoveryJump is the minimum increase of each counter in a recovery. It must exceed the number of values
// that the lost log entries can have issued.
const RecoveryJump = 1 << 32

// Ownership states that a shard owns some names.
type Ownership struct {
	Shard ID
	Names []Selector
}

// Recover prepares a surviving replica to restart its shard after permanent quorum loss. It is not a log
// command and must be called before the replica starts.
//
// Lost entries may have issued tokens, registration numbers, epochs and generations. Each of these counters
// therefore jumps by 2^32, and the first three to at least minCounter. Epoch events are discarded, which forces
// sessions to resync.
//
// The replica may also have missed migrations. Those with IDs below completedBelow are ended. The shard then gains the
// names that owners gives to it, and redirects those that it gives to others. Other names keep their local ownership.
func (m *Machine) Recover(minCounter, completedBelow uint64, owners []Ownership) {
	for _, c := range []*uint64{&m.nextToken, &m.nextReg, &m.firstEpoch} {
		*c = min(max(*c+RecoveryJump, minCounter), MaxCounter)
	}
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
		r := m.regs.Mut(&m.cow, slot)
		r.epoch, r.lossEpoch, r.events = m.firstEpoch+1, m.firstEpoch+1, nil
	}
}

// RecoverLinks activates a link from every home registration to each of the shards, because the replica may
// have missed activations. Gateways later deactivate the links that a session does not use. Call it together
// with Recover.
func (m *Machine) RecoverLinks(shards []ID) {
	var updates []LinkUpdate
	for _, id := range shards {
		updates = append(updates, LinkUpdate{Shard: id, Op: LinkActivate})
	}
	for slot := m.firstReg; slot != none; slot = m.regs.At(slot).next {
		if r := m.regs.Mut(&m.cow, slot); r.isHome() {
			r.links = ApplyLinkUpdates(r.links, updates, m.Time())
		}
	}
}
