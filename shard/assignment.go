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
		m.reportDiscarded(&f)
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

// reportDiscarded records the unary holds of a span as lost. Unlike a stream session, a unary session has no inventory
// from which to learn that a hold never reached the destination.
func (m *Machine) reportDiscarded(f *frozenSpan) {
	for _, x := range f.members {
		if a := m.acqs.At(x.acq); !x.waits && a.bits&flagRequestID != 0 {
			m.addEpochEvent(a.reg, nil, EpochEvent{Name: string(m.nameOf(m.locks.At(a.lock))), Token: Token(a.token),
				Acquire: m.acquireID(a), Reason: ReasonForced, Actor: "admin",
				Comment: "promoted to another region"}, 0)
		}
	}
}
