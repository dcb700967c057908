package shard

// recoverLeap is by how much counters rise at least when a majority was lost: more
// than any shard gives out between two looks at its replicas.
const recoverLeap = 1 << 32

// Recover prepares the state of a replica that goes on alone, after a majority of its
// group was lost with entries that nobody else has. Tokens, registration numbers,
// epochs and steps of migrations that were given out in those must not come again, so
// every counter rises by 2^32, and at least to floor. Sessions are told that news was
// dropped, and compare what they hold with what is held here.
//
// A replica that was behind may have missed that names came or went. So the shard owns
// from now on what the placement map says: owns. Only undecided names, which are on
// their way by the map, stay where this state has them: the map follows the shards.
//
// It is no command: call it before the replica begins.
func (m *Machine) Recover(floor uint64, owns, undecided []Selector) {
	for _, c := range []*uint64{&m.nextTok, &m.nextReg, &m.epoch0} {
		*c = min(max(*c+recoverLeap, floor), MaxCounter)
	}
	m.out, m.now = new(Outcome), new(Command) // nobody hears of what ends here
	for _, f := range m.frozen {
		if !Covers(undecided, f.sel) { // it was settled, and its destination may be gone
			m.unfreeze(&Migration{ID: f.migration, Slice: f.slice, Peer: f.to})
		}
	}
	for _, s := range withoutAll(withoutAll(m.owns, owns), undecided) {
		m.disown(s)
	}
	m.out, m.now = nil, nil
	for _, s := range withoutAll(withoutAll(owns, m.owns), undecided) {
		m.owns = With(m.owns, s)
	}
	m.generation += recoverLeap
	m.restored = m.generation
	for slot := m.firstReg; slot != none; slot = m.regs.at(slot).next {
		r := m.regs.mut(&m.cow, slot)
		r.epoch, r.lossEpoch, r.events = m.epoch0+1, m.epoch0+1, nil
	}
}

// RecoverLinks activates a link from every home registration to each of the shards, because the replica may have missed
// activations. The session's next sweep deactivates the unused ones. Call it together with Recover.
func (m *Machine) RecoverLinks(shards []ID) {
	var updates []LinkUpdate
	for _, id := range shards {
		updates = append(updates, LinkUpdate{Shard: id, Op: LinkActivate})
	}
	for slot := m.firstReg; slot != none; slot = m.regs.at(slot).next {
		if r := m.regs.mut(&m.cow, slot); r.isHome() {
			r.links = ApplyLinkUpdates(r.links, updates, m.Time())
		}
	}
}

// disown forgets names that another shard has.
func (m *Machine) disown(sel Selector) {
	gone := frozenRec{sel: sel}
	m.clearLeftovers(&sel)
	m.collect(&gone)
	m.suspend(&gone)
	m.removeAll(&gone)
	m.owns = Without(m.owns, sel)
}

func withoutAll(list, less []Selector) []Selector {
	for _, s := range less {
		list = Without(list, s)
	}
	return list
}
