package shard

// newcomersLeap is by how much tokens rise where names come whose former shard is lost
// with all that it had given out: more than a shard grants in years, whatever floor the
// cluster began with.
const newcomersLeap = 1 << 40

// assign lets the shard own what the placement map says, after names were taken from a
// region that was lost for good. What it owned beside that is forgotten, and whoever had
// something there is sent to the other shard, which does not know of it. What is new is
// free, with tokens above all former ones. What was on its way stays where the map has
// it. An assignment is taken once, and not after a later migration began.
func (m *Machine) assign(h *Migration, res *Result) {
	defer func() { res.Migration = &MigrationResult{Generation: m.generation} }()
	switch {
	case h.ID < m.migrationsBelow, h.Peer == m.id:
		res.Status = StatusNoEffect
		return
	case m.tooMany(len(h.Owns), limitSelectors, res):
		return
	}
	for len(m.frozen) > 0 {
		f := &m.frozen[0]
		m.unfreeze(&Migration{ID: f.migration, Slice: f.slice, Peer: f.to})
	}
	for i, s := range withoutAll(m.owns, h.Owns) {
		f := frozenRec{migration: h.ID, slice: uint32(i + 1), to: h.Peer, sel: s}
		m.clearLeftovers(&f.sel)
		m.collect(&f)
		m.suspend(&f)
		m.reportDiscarded(&f)
		m.sendOff(&f)
	}
	if come := withoutAll(h.Owns, m.owns); len(come) > 0 {
		for _, s := range come {
			m.owns = With(m.owns, s)
			m.crossed(s)
		}
		m.nextTok = min(max(m.nextTok, h.Floor)+newcomersLeap, MaxCounter)
	}
	m.generation++
	m.forgetMigrations(h.ID + 1)
}

// reportDiscarded records the unary holds of a slice as lost. Unlike a stream session, a unary session has no inventory
// from which to learn that a hold never reached the destination.
func (m *Machine) reportDiscarded(f *frozenRec) {
	for _, x := range f.members {
		if a := m.acqs.at(x.acq); !x.waits && a.bits&byRequest != 0 {
			m.news(a.reg, nil, EpochEvent{Name: string(m.nameOf(m.locks.at(a.lock))), Token: Token(a.token),
				Acquire: m.acquireID(a), Reason: ReasonForced, By: "operator", Why: "promoted to another region"}, 0)
		}
	}
}

// OverBelow: migrations and assignments with lower ids are over.
func (m *Machine) OverBelow() uint64 { return m.migrationsBelow }
