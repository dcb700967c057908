package shard

// RecoveryJump is the minimum increase of each counter in a recovery. It must exceed the number of values
// that the lost log entries can have issued.
const RecoveryJump = 1 << 32

// Recover prepares a surviving replica to restart its shard after permanent quorum loss. It is not a log
// command and must be called before the replica starts.
//
// Lost entries may have issued tokens, registration numbers, epochs and generations. Each of these counters
// therefore jumps by 2^32, and the first three to at least minCounter. Epoch events are discarded, which forces
// sessions to resync.
//
// The replica may also have missed migrations, so its ownership is reset to mapOwned, taken from the placement
// map. Names in mapMigrating, which the map shows as migrating, keep their local ownership.
func (m *Machine) Recover(minCounter uint64, mapOwned, mapMigrating []Selector) {
	for _, c := range []*uint64{&m.nextToken, &m.nextReg, &m.firstEpoch} {
		*c = min(max(*c+RecoveryJump, minCounter), MaxCounter)
	}
	m.out, m.cmd = new(ApplyResult), new(Command) // events are discarded
	for _, f := range m.frozen {
		// If the migration has completed, a purge would redirect clients to a destination that may no longer
		// exist. Unfreeze the span instead; the next loop drops the names that the map gives to other shards.
		if !Covers(mapMigrating, f.sel) {
			m.unfreeze(&Migration{ID: f.migration, Span: f.span, Peer: f.peer})
		}
	}
	for _, s := range withoutAll(withoutAll(m.owns, mapOwned), mapMigrating) {
		m.disown(s)
	}
	m.out, m.cmd = nil, nil
	for _, s := range withoutAll(withoutAll(mapOwned, m.owns), mapMigrating) {
		m.owns = With(m.owns, s)
	}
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

// disown deletes the locks in sel and gives up its ownership, without a redirect or events.
func (m *Machine) disown(sel Selector) {
	gone := frozenSpan{sel: sel}
	m.gcSelector(&sel)
	m.collectMembers(&gone)
	m.suspendTimers(&gone)
	m.removeAll(&gone)
	m.owns = Without(m.owns, sel)
}
