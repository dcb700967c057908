package shard

// A recovery restarts a shard from a replica that may have missed acknowledged entries. For example, X releases a lock
// that it holds with token 1001, and Y acquires the lock with token 1002. If the survivor has missed both entries, the
// recovery loses Y's hold and revives X's hold. These rules keep the lock's tokens increasing nevertheless (P2):
//
//   - The counters for tokens, registrations, epochs and generations jump past any value that the lost entries can have
//     issued. Clients and stores still have those values, and must not confuse them with new values.
//   - Every hold is marked as recovered, and keeps that mark if it migrates. A marked hold can be renewed and released,
//     but a repetition of its acquire fails, and the client then cancels it. In the example, no acquire may return 1001
//     after 1002 has been granted. X does not renew the hold that it has released, so the hold expires or is canceled
//     as an orphan.
//   - The shard takes from the map which names it owns, redirects the names that it gives up, and rejects delayed
//     commands of earlier migrations, because the survivor may have missed a migration.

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
// all of its acquires affected. Holds remain, but no acquire returns them any more (invariant 16).
//
// The replica may also have missed migrations. Those with IDs below completedBelow are ended. The shard then gains the
// names that owners gives to it, and redirects those that it gives to others. Other names keep their local ownership.
func (m *Machine) Recover(minCounter, completedBelow uint64, owners []Ownership) {
	m.markRecovered()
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
		m.setCheckpoint(slot, 0) // a lost entry may have cleared it (invariant 17)
	}
}

// markRecovered flags all holds, because the survivor cannot tell which of them the lost entries have ended.
func (m *Machine) markRecovered() {
	for h := uint32(1); h < m.acqs.End(); h++ {
		if m.acqs.At(h).state() == acqGranted {
			m.acqs.Mut(&m.cow, h).bits |= flagRecovered
		}
	}
}

// withholdRecovered reports whether acquire h is a hold from before a recovery, and if so fills res as if it had ended.
// The hold remains until its client cancels it, because the command may be a delayed copy from a client that has
// received the grant and relies on it.
func (m *Machine) withholdRecovered(h uint32, res *Result) bool {
	if a := m.acqs.At(h); a.state() != acqGranted || a.bits&flagRecovered == 0 {
		return false
	}
	res.State, res.Reason = AcquireEnded, ReasonRecovered
	return true
}

// Recovered reports whether a hold predates a recovery of this shard, or of one from which it has migrated. The result
// is defined only for a hold that [Machine.Holds] reports.
func (m *Machine) Recovered(name string, t Token) bool {
	return m.acqs.At(m.holdByToken(m.findLock(name), t)).bits&flagRecovered != 0
}
