package shard

// Checkpoint is a time beyond which no leader has promised a registration's lease. A new leader may expire the
// registration then, instead of waiting a full TTL (invariant 17).
type Checkpoint struct {
	Registration Registration
	// Epoch must be the registration's, because an import may have brought a longer lease since the leader's decision.
	Epoch uint64
	// Deadline is positive, or 0 to clear the registration's checkpoint in any epoch.
	Deadline LeaderTime
}

// checkpoint applies a KindCheckpoint. It reports StatusNoEffect if it has skipped a live registration.
func (m *Machine) checkpoint(c *Command, res *Result) {
	for _, x := range c.Checkpoints {
		switch slot, live := m.regByNumber[x.Registration]; {
		case !live:
		case x.Deadline <= 0:
			m.setCheckpoint(slot, 0)
		case x.Epoch == m.regs.At(slot).epoch:
			m.setCheckpoint(slot, x.Deadline)
		default:
			res.Status = StatusNoEffect
		}
	}
}

func (m *Machine) setCheckpoint(slot uint32, deadline LeaderTime) {
	r := m.regs.Mut(&m.cow, slot)
	if r.checkpoint != 0 {
		m.numCheckpoints--
	}
	if deadline != 0 {
		m.numCheckpoints++
	}
	r.checkpoint = deadline
}

// CheckpointOf returns the deadline of a live registration's checkpoint, or 0 if it has none.
func (m *Machine) CheckpointOf(r Registration) LeaderTime {
	if m.numCheckpoints == 0 { // saves a lookup for almost every renewal and grant
		return 0
	}
	slot, live := m.regByNumber[r]
	if !live {
		return 0
	}
	return m.regs.At(slot).checkpoint
}
