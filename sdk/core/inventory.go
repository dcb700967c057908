package core

import (
	"slices"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// inventorySoon plans a comparison that is needed; not more often than once in
// inventoryGap, or an eighth of the TTL.
func (s *Session) inventorySoon(now Time) {
	s.inventoryAt = earlier(s.inventoryAt, max(now, s.inventoryOn+min(inventoryGap, s.ttl/8), 1))
}

// suspectGhost requests the inventory of a shard that may have an orphaned hold or wait.
func (s *Session) suspectGhost(shard uint32, now Time) {
	if shard != 0 {
		s.shard(shard).resync = true
		s.inventorySoon(now)
	}
}

// diverged takes the checksum difference of a renewal and reports whether it calls
// for an inventory. Operations in flight do not cause the same difference twice.
func (r *registration) diverged(diff int64, number uint64, now Time) bool {
	if number <= r.diffNumber {
		return false
	}
	previous := r.diff
	if r.diff, r.diffNumber = diff, number; previous == 0 {
		r.diffSince = now
	}
	return diff != 0 && (diff == previous || now-r.diffSince >= inventoryEvery)
}

// askInventory requests the inventories that are needed to credit a renewal, find a
// migrated hold or remove an orphan.
func (s *Session) askInventory(now Time, out *Output) {
	s.inventoryAt = 0
	if s.pruneStrays() {
		s.lookAgain(now)
	}
	op := &lockv1.InventoryOp{}
	for _, id := range s.shardOrder {
		if r := s.shards[id]; r.needsInventory() {
			op.Shards = append(op.Shards, id)
			if !r.resync && r.known != 0 {
				op.Since = append(op.Since, &lockv1.KnownEpoch{Shard: id, Registration: r.number, Epoch: r.known})
			}
			if r.resync = false; !r.pending {
				r.asked, r.pending = now, true
			}
		}
	}
	if len(op.Shards) > 0 {
		s.inventoryOn = now
		s.emit(out, &lockv1.SessionOp{Op: &lockv1.SessionOp_Inventory{Inventory: op}})
	}
}

func (r *registration) needsInventory() bool { return r.resync || r.mayHaveStrays || len(r.owed) > 0 }

// inventory compares. What the service lists and nobody here has is cancelled.
// What was believed under another registration belongs to this one now. What was
// held here before the list was asked for and is not in it, is lost, unless
// something of the registration is elsewhere. A wait that is missing is asked for
// again under its seq, which is harmless.
func (s *Session) inventory(e *lockv1.InventoryEvent, now Time, out *Output) {
	r := s.at(e.Shard, e.Registration, now, out)
	if r == nil {
		return
	}
	if e = r.join(e); e == nil {
		return
	}
	asked, answers := s.cur.begunAt, r.pending
	if answers {
		asked = r.asked
	}
	r.pending, r.diff = false, 0

	reg := Registration{e.Shard, e.Registration}
	listed := make(map[uint64]uint64, len(e.Holds)+len(e.Waits)) // seq to token; 0: waits
	for _, h := range e.Holds {
		listed[h.Seq] = h.Token
		if a := s.bySeq[h.Seq]; a != nil && a.token == h.Token && a.reg != reg {
			// One that was found elsewhere since this list was asked for has left.
			if a.isStray() || a.reg.Number != 0 && (!answers || a.at < asked) {
				s.belong(a, reg, now, out)
				a.at, a.epoch = now, e.Epoch
			}
		}
		if a := s.bySeq[h.Seq]; a != nil && a.token == h.Token && a.reg == reg {
			a.listed = true
		}
	}
	for _, w := range e.Waits {
		listed[w.Seq] = 0
		if a := s.bySeq[w.Seq]; a != nil && a.phase == phaseWaiting {
			s.settled(a, reg)
		}
	}
	// complete: the list says nothing of a hold that was granted after it was
	// asked for. Whether that is younger than the list or was lost before it, the
	// events tell, which are therefore not taken for known (K6).
	complete := true
	for _, a := range s.inScope(r, e.Delta) {
		token, ok := listed[a.seq]
		switch {
		case s.bySeq[a.seq] != a:
		case (a.phase == phaseHeld || a.phase == phaseBacked || a.phase == phaseLingering) && (!ok || token != a.token):
			switch {
			case a.at >= asked:
				complete = false
			case len(e.MovedToShards) > 0:
				s.stray(a, now, out)
			default:
				s.lostThere(a, Loss{Reason: LostExpired}, now, out)
			}
		case a.phase == phaseWaiting && !ok && a.at < asked && len(e.MovedToShards) > 0:
			s.stray(a, now, out)
		case a.phase == phaseWaiting && !ok && a.at < asked:
			s.ask(a, now, out)
		}
	}
	if len(e.MovedToShards) > 0 {
		s.expectStrays(append([]uint32{e.Shard}, e.MovedToShards...)) // an aborted slice returns to e.Shard
	}
	if complete {
		r.known = max(r.known, e.Epoch)
	}
	for _, h := range e.Holds {
		switch a := s.bySeq[h.Seq]; {
		case h.Seq == 0 || h.Seq >= s.nextSeq:
			// Of unary calls, or not ours to judge.
		case a == nil:
			s.ghost(h.Seq, h.Name, h.Token, out)
		case a.phase == phaseAsked || a.phase == phaseWaiting:
			// The grant was missed. Its lease needs a cover.
			s.granted(&lockv1.GrantedEvent{Seq: h.Seq, Token: h.Token, Shard: e.Shard, Registration: e.Registration, Epoch: e.Epoch}, now, out)
		}
	}
	for _, w := range e.Waits {
		if w.Seq != 0 && w.Seq < s.nextSeq && s.bySeq[w.Seq] == nil {
			s.ghost(w.Seq, w.Name, 0, out)
		}
	}
	if e.Delta != nil && e.Delta.Checksum != r.checksum {
		s.suspectGhost(e.Shard, now)
	} else if e.Delta != nil {
		for _, a := range s.backed {
			_, changed := slices.BinarySearch(e.Delta.Scope, a.seq)
			a.listed = a.listed || a.reg == reg && !changed
		}
	}
	s.settle(e, r, complete, now, out)
	for _, a := range s.backed {
		a.listed = false // what ended it since would be told by the next list
	}
}

// inScope returns the members of r that an inventory reports on, in seq order.
func (s *Session) inScope(r *registration, delta *lockv1.InventoryDelta) (members []*acquire) {
	if delta == nil {
		return r.sortedMembers()
	}
	for _, seq := range delta.Scope {
		if a := s.bySeq[seq]; a != nil && s.registrationOf(a) == r {
			members = append(members, a)
		}
	}
	return members
}

// settle credits what waited for a list, as far as this one tells enough. What was
// acknowledged since it was asked for waits for the next one: if nothing counted before
// all did, lists that take longer than the time between two renewals would end every lease.
func (s *Session) settle(e *lockv1.InventoryEvent, r *registration, complete bool, now Time, out *Output) {
	if complete {
		sent, ok := r.covered, r.isCov
		r.owed = slices.DeleteFunc(r.owed, func(o owing) bool {
			if o.epoch > e.Epoch {
				return false
			}
			if !ok || o.sent > sent {
				sent, ok = o.sent, true
			}
			return true
		})
		if ok {
			s.credit(e.Shard, r, sent, now, out)
		}
	}
	if len(r.owed) > 0 {
		s.inventorySoon(now)
	}
}

// join gathers the parts of a list, and returns it when the last is there. What
// came of a list that was begun anew, at another node, says nothing any more.
func (r *registration) join(e *lockv1.InventoryEvent) *lockv1.InventoryEvent {
	switch {
	case e.Part == 0:
		r.parts = e
	case r.parts == nil || e.Part != r.parts.Part+1 || e.Epoch != r.parts.Epoch:
		r.parts = nil // its beginning went to an earlier stream
		return nil
	default:
		e.Holds, e.Waits = append(r.parts.Holds, e.Holds...), append(r.parts.Waits, e.Waits...)
		e.MovedToShards = append(r.parts.MovedToShards, e.MovedToShards...)
		r.parts = e
	}
	if e.More {
		return nil
	}
	r.parts = nil
	return e
}

// ghost gives back what the service holds (token) or queues for an acquire
// that is over here.
func (s *Session) ghost(seq uint64, name string, token uint64, out *Output) {
	a := &acquire{seq: seq, req: Request{Name: name}, token: token, idx: -1, phase: phaseCancelling}
	s.bySeq[seq] = a
	if token != 0 {
		a.phase, a.resent = phaseReleasing, true
		s.emitRelease(a, out)
		return
	}
	s.emitCancel(a, out)
}

// Stale reports that no renewal sent within d was acknowledged.
func (s *Session) Stale(now Time, d time.Duration) bool {
	return s.cur == nil || !s.acked || now-s.ackedAt > d
}
