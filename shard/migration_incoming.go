package shard

import "slices"

// This file has the leases of an incoming span. The source renews the span's holds and waits until it has purged them,
// so the destination must not expire them before KindActivate has delivered the time that was left there.

// spanLeases is Migration.Leases, indexed by session.
type spanLeases map[SessionID]int64

func newSpanLeases(list []SpanLease) spanLeases {
	out := make(spanLeases, len(list))
	for _, l := range list {
		out[l.Session] = l.Remaining
	}
	return out
}

// remaining returns the longest time for which the source can have promised the holds of r's session.
func (l spanLeases) remaining(r *regRec) int64 {
	if left, ok := l[r.session]; ok {
		return min(max(left, 0), r.ttl)
	}
	return r.ttl
}

// incoming returns a registration's holds and waits in incoming spans.
func (s *state) incoming(r Registration) (members []spanMember) {
	for i := range s.frozen {
		if f := &s.frozen[i]; f.incoming {
			members = append(members, f.membersOf(r)...)
		}
	}
	return members
}

// numIncoming is len(s.incoming(r)), without the copy.
func (s *state) numIncoming(r Registration) (n int) {
	for i := range s.frozen {
		if f := &s.frozen[i]; f.incoming {
			n += len(f.membersOf(r))
		}
	}
	return n
}

// expireRegistration ends a registration whose lease has expired, and returns the number of holds that ended. Its
// incoming holds and waits pass to a new registration of the session, so that a stalled migration neither ends them nor
// keeps the session's other locks held.
func (m *Machine) expireRegistration(slot uint32) int {
	old := *m.regs.At(slot)
	spared := m.incoming(old.number)
	if len(spared) == 0 {
		return m.endRegistration(slot, ReasonExpired)
	}
	for _, x := range spared {
		m.unlinkFromRegistration(x.acq)
		m.byID.Remove(m.idHash(slot, m.acquireID(m.acqs.At(x.acq))), x.acq)
	}
	var source ID
	m.frozen = slices.Clone(m.frozen)
	for i := range m.frozen {
		f := &m.frozen[i]
		if first, end := f.memberRange(old.number); f.incoming && first < end {
			// The new registration has the highest number, so its members sort last.
			source, f.members = f.peer, slices.Concat(f.members[:first], f.members[end:], f.members[first:end])
			for j := len(f.members) - (end - first); j < len(f.members); j++ {
				f.members[j].reg = Registration(m.nextReg)
			}
		}
	}
	ended := m.endRegistration(slot, ReasonExpired)
	slot = m.addRegistration(regRec{
		session: old.session, client: old.client, ttl: old.ttl, firstIncompleteSeq: old.firstIncompleteSeq,
	})
	m.emitRegistered(slot, source)
	for _, x := range spared {
		a := m.acqs.Mut(&m.cow, x.acq)
		a.reg = slot
		m.byID.Insert(m.idHash(slot, m.acquireID(a)), x.acq)
		m.linkToRegistration(x.acq)
		m.uncollected.drop(x.acq) // the span's timers stay suspended
	}
	return ended
}
