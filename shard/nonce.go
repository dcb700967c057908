package shard

// A copy of a process, such as a clone of a virtual machine, has the session and the next seq of its original. A client
// therefore draws a nonce whenever it starts an acquire while it has no other, and sends that nonce until it has no
// acquire again. Two copies of an idle client draw different nonces. A registration serves one nonce at a time
// (invariant 19), so no copy takes the other's acquire for its own, or ends that acquire as an orphan or by a close.

// MaxNonce is the highest nonce of a command. JSON numbers represent it exactly.
const MaxNonce = 1<<53 - 1

// mixedNonce marks a registration in which a migration has merged the holds and waits of different nonces.
const mixedNonce = MaxNonce + 1

func (r *regRec) inUse() bool { return r.numHolds+r.numWaits > 0 }

// hasOtherNonce reports whether the registration's nonce differs from the given nonce. The nonce 0 matches all others,
// because simple callers, and all clients before cluster version 2, have no nonce.
func (r *regRec) hasOtherNonce(nonce uint64) bool {
	return nonce != 0 && r.nonce != 0 && r.nonce != nonce
}

// fromCopy reports whether the command must not touch its registration, because the holds and waits there have another
// nonce. A mixed registration accepts cancels, because a client's renewals could otherwise preserve an orphan for ever.
func (m *Machine) fromCopy(c *Command) bool {
	if c.Nonce == 0 {
		return false
	}
	slot, ok := m.regByNumber[c.Registration]
	if c.NamesSession() {
		slot, ok = m.regBySession[c.Session]
	}
	if !ok {
		return false
	}
	r := m.regs.At(slot)
	return r.inUse() && r.hasOtherNonce(c.Nonce) && (r.nonce != mixedNonce || c.Kind != KindCancel)
}

// adoptNonce gives a registration without holds and waits the nonce of a new acquire.
func (m *Machine) adoptNonce(slot uint32, nonce uint64) {
	if r := m.regs.At(slot); r.nonce != nonce && !r.inUse() {
		m.regs.Mut(&m.cow, slot).nonce = nonce
	}
}

// mergedNonce returns the nonce of registration to once it has imported the acquires of registration from.
func mergedNonce(to, from *regRec) uint64 {
	switch {
	case !to.inUse() && (from.inUse() || from.highestSeq > to.highestSeq):
		return from.nonce
	case !from.inUse() || to.nonce == from.nonce:
		return to.nonce
	case to.nonce == 0 || from.nonce == 0:
		return 0
	}
	return mixedNonce
}

// cancelMixed ends a hold of a mixed registration. The cancel may come from a copy that takes the hold for an orphan,
// so the lock stays unavailable as if the hold expired at the end of its lease. The second TTL covers a renewal that
// the leader has acknowledged while the cancel was being committed.
func (m *Machine) cancelMixed(h uint32, hash uint64) {
	a := m.acqs.At(h)
	lock, d := a.lock, m.delayAfter(h, m.time+min(2*m.regs.At(a.reg).ttl, MaxTTL), ReasonExpired)
	m.retireHold(h, hash, ReasonCancelled)
	m.extendDelay(lock, d)
	m.settle(lock)
}
