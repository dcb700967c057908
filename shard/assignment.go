package shard

// assign sets the shard's ownership to h.Owns without a migration, after the permanent loss of a region.
//
// Earlier migrations end first, which unfreezes their spans. Holds and waits on names that the shard loses are
// discarded, and their sessions are redirected to h.Peer. Names that it gains start out free, with tokens from
// h.Floor. An assignment with an ID below CompletedBelow has no effect, which makes the command idempotent.
func (m *Machine) assign(h *Migration, res *Result) {
	defer func() { res.Migration = &MigrationResult{Generation: m.generation} }()
	switch {
	case h.ID < m.completedBelow, h.Peer == m.id:
		res.Status = StatusNoEffect
		return
	case m.exceedsLimit(len(h.Owns), limitSelectors, res):
		return
	}
	m.dropMigrationsBelow(h.ID + 1)
	m.generation++ // first, so that a listing that began in the old generation sees the ownership changes
	for i, s := range WithoutAll(m.owns, h.Owns) {
		f := frozenSpan{migration: h.ID, span: uint32(i + 1), peer: h.Peer, sel: s}
		m.gcSelector(&f.sel)
		m.collectMembers(&f)
		m.suspendTimers(&f)
		m.disownSpan(&f)
	}
	if gained := WithoutAll(h.Owns, m.owns); len(gained) > 0 {
		for _, s := range gained {
			m.owns = With(m.owns, s)
			m.recordOwnershipChange(s)
		}
		m.nextToken = min(max(m.nextToken, h.Floor), MaxCounter)
	}
}
