package core

import "slices"

// This file tracks holds and waits that migrate between shards. The section "Migration" of the package
// comment explains why their leases remain safe.

// isDetached reports whether the acquire is a hold whose shard is unknown: it left its registration and has
// not appeared in an inventory since.
func (a *acquire) isDetached() bool {
	return a.token != 0 && a.reg.Number == 0 &&
		(a.phase == phaseHeld || a.phase == phaseUndelivered || a.phase == phaseLost)
}

// detach removes an acquire that may have migrated from its registration. A hold keeps its current lease. A
// wait is resent under the same seq, which locates it without losing its queue position; if no response
// arrives within its lease, it is retried under a new seq.
func (s *Session) detach(a *acquire, now Time, out *Output) {
	if a.phase == phaseWaiting {
		a.ownLease = max(a.ownLease, a.firstSent+s.cfg.TTL)
	}
	s.reassign(a, Registration{}, now, out)
	switch {
	case a.isDetached():
		s.detached = append(s.detached, a)
		// The destination may have acknowledged the same renewal before the import. Its next ack is a renewal
		// interval later, which under load leaves too little of the lease.
		s.scheduleInventory(now)
	case a.phase == phaseWaiting:
		s.timers.set(a, max(a.ownLease-s.Margin(), now+1))
		s.sendAcquire(a, now, out)
	case a.phase == phaseReleasing:
		a.releaseResent = true
		s.sendRelease(a, out)
	}
}

// searchShards marks shards for renewals and inventory requests until every detached hold is found.
func (s *Session) searchShards(shards []uint32) {
	if len(s.detached) > 0 {
		for _, id := range shards {
			s.shard(id).mayHaveDetached = true
		}
	}
}

// pruneDetached drops the holds that were found or have ended, and reports whether any remain.
func (s *Session) pruneDetached() bool {
	if len(s.detached) == 0 {
		return false
	}
	s.detached = slices.DeleteFunc(s.detached, func(a *acquire) bool {
		return !a.isDetached() || a.id == 0 || s.bySeq[a.seq] != a
	})
	if len(s.detached) > 0 {
		return true
	}
	for _, r := range s.shards {
		r.mayHaveDetached = false
	}
	s.detached = nil
	return false
}

// attachWait records the registration in which a wait is queued, and stops the timer that Session.detach set.
func (s *Session) attachWait(a *acquire, reg Registration) {
	s.setRegistration(a, reg)
	a.ownLease = 0
	s.timers.set(a, 0)
}

// reassign moves an acquire to reg, preserving its lease. If the grant was already delivered, it reports the
// change in Output.Moves.
func (s *Session) reassign(a *acquire, reg Registration, now Time, out *Output) {
	a.ownLease = s.leaseEnd(a)
	s.setRegistration(a, reg)
	if a.phase != phaseHeld {
		return
	}
	s.scheduleHoldTimer(a)
	m := Move{ID: a.id, Owner: a.req.Owner, Registration: reg, Deadline: a.ownLease - s.Margin()}
	if a.deliveredAt == now {
		// The caller applies Moves before Results, so it would ignore a Move for a grant in the same Output.
		// Update that grant instead.
		for i := range out.Results {
			if r := &out.Results[i]; r.ID == a.id && r.Kind == ResultGranted {
				r.Registration, r.Deadline = m.Registration, m.Deadline
				return
			}
		}
	}
	out.Moves = append(out.Moves, m)
}
