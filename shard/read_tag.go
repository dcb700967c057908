package shard

import "slices"

// This file has the queries that renew sessions (docs/internals/sessions.md).

// AffectedSince returns the sorted seqs of the holds and waits that may have left a live registration after an epoch.
// It returns false if any of them may have: the epoch is ahead or too old, an affected acquire has no seq, or there are
// more than limit.
func (m *Machine) AffectedSince(r Registration, epoch uint64, limit int) (seqs []uint64, ok bool) {
	v, live := m.Get(r)
	if !live || epoch == 0 || epoch > v.Epoch {
		return nil, false
	}
	for e := v.Epoch; e > epoch; e-- {
		affected, cached := m.changes.get(changeKey{r, e})
		if !cached || len(seqs)+len(affected) > limit || slices.Contains(affected, 0) {
			return nil, false
		}
		seqs = append(seqs, affected...)
	}
	slices.Sort(seqs)
	return slices.Compact(seqs), true
}

// ChecksumBelow is like RegistrationView.Checksum for the seqs below a bound. It visits all holds and waits.
func (m *Machine) ChecksumBelow(r Registration, bound uint64) (sum uint64) {
	m.eachSeqBelow(r, bound, func(a *acqRec) { sum += a.id })
	return sum
}

// EachSeqBelow calls f for the holds and waits that ChecksumBelow sums, in no particular order.
func (m *Machine) EachSeqBelow(r Registration, bound uint64, f func(seq uint64, name []byte)) {
	m.eachSeqBelow(r, bound, func(a *acqRec) { f(a.id, m.nameOf(m.locks.At(a.lock))) })
}

func (m *Machine) eachSeqBelow(r Registration, bound uint64, f func(*acqRec)) {
	slot, live := m.regByNumber[r]
	if !live {
		return
	}
	m.eachHoldAndWait(m.regs.At(slot), func(a *acqRec) {
		if a.bits&flagRequestID == 0 && a.id < bound {
			f(a)
		}
	})
}

// CauseOfLoss explains why a session no longer has a hold. The reason is ReasonNone if the shard does not know. Without
// a record of the loss, it assumes that the hold ended with the session's last ended registration.
func (m *Machine) CauseOfLoss(s SessionID, name string, token Token) (reason Reason, actor, comment string) {
	if slot, live := m.regBySession[s]; live {
		for _, l := range m.regs.At(slot).losses {
			if l.token == token && l.name == name {
				return l.reason, l.actor, l.comment
			}
		}
	}
	if e, ended := m.Ended(s); ended && e.Reason != ReasonIdle {
		return e.Reason, e.Actor, e.Comment
	}
	return ReasonNone, "", ""
}
