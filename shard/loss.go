package shard

// Loss describes the holds that a session lost by one expiry, forced release or revocation. It is for reports only:
// Unlisted depends on the prefixes that the replica tracks.
type Loss struct {
	Session        SessionID
	Client         string
	Reason         Reason
	Actor, Comment string
	// Holds is positive. Listed has them in token order, unless there are more than MaxLostListed; Unlisted then counts
	// them by tracked prefix. The caller must not modify Listed.
	Holds    int
	Listed   []LostHold
	Unlisted []PrefixHolds
}

// PrefixHolds is a number of holds whose names have a prefix.
type PrefixHolds struct {
	Prefix string
	Holds  int
}

// reportLoss adds a loss of a live registration to the output.
func (m *Machine) reportLoss(slot uint32, l Loss) {
	r := m.regs.At(slot)
	l.Session, l.Client = r.session, r.client
	if len(l.Listed) == 0 {
		for _, p := range m.usage.regs[slot].prefixes {
			l.Unlisted = append(l.Unlisted, PrefixHolds{m.usage.prefixes[p.index], p.Holds})
		}
	}
	m.out.Losses = append(m.out.Losses, l)
}
