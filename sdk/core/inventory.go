package core

import (
	"slices"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// scheduleInventory schedules an inventory request as early as the rate limit allows.
func (s *Session) scheduleInventory(now Time) {
	s.inventoryAt = earlier(s.inventoryAt, max(now, s.lastInventoryAt+min(minInventoryInterval, s.cfg.TTL/8), 1))
}

// suspectOrphan requests the inventory of a shard that may have an orphaned hold or wait.
func (s *Session) suspectOrphan(shard uint32, now Time) {
	if shard != 0 {
		s.shard(shard).resync = true
		s.scheduleInventory(now)
	}
}

// diverged records the checksum difference in a renewal ack, and reports whether the client and the shard
// disagree on the registration's holds and waits. Operations in flight cause differences too, but changing
// ones. So a difference counts only if it repeats exactly, or if no checksum has matched for
// checksumMismatchTimeout.
func (r *registration) diverged(diff int64, number uint64, now Time) bool {
	if number <= r.diffNumber {
		return false
	}
	previous := r.diff
	if r.diff, r.diffNumber = diff, number; previous == 0 {
		r.diffSince = now
	}
	return diff != 0 && (diff == previous || now-r.diffSince >= checksumMismatchTimeout)
}

// requestInventories requests the inventories that are needed to apply a deferred ack, find a
// migrated hold or remove an orphan.
func (s *Session) requestInventories(now Time, out *Output) {
	s.inventoryAt = 0
	if s.pruneDetached() {
		s.inventoryAt = now + s.cfg.TTL/8 // poll until the detached holds are found
	}
	op := &lockv1.InventoryOp{}
	for _, id := range s.shardOrder {
		if r := s.shards[id]; r.needsInventory() {
			op.Shards = append(op.Shards, id)
			if !r.resync && r.knownEpoch != 0 {
				op.Since = append(op.Since, &lockv1.KnownEpoch{Shard: id, Registration: r.number, Epoch: r.knownEpoch})
			}
			if r.resync = false; !r.inventoryPending {
				r.requestedAt, r.inventoryPending = now, true
			}
		}
	}
	if len(op.Shards) > 0 {
		s.lastInventoryAt = now
		out.send(&lockv1.SessionOp{Op: &lockv1.SessionOp_Inventory{Inventory: op}})
	}
}

func (r *registration) needsInventory() bool {
	return r.resync || r.mayHaveDetached || len(r.deferredAcks) > 0
}

// handleInventory handles a part of an inventory that the session or the gateway has requested.
func (s *Session) handleInventory(e *lockv1.InventoryEvent, now Time, out *Output) {
	r := s.observeRegistration(e.Shard, e.Registration, now, out)
	if r == nil {
		return
	}
	if e = r.assembleInventory(e); e == nil {
		return
	}
	requestedAt, solicited := s.conn.cur.startedAt, r.inventoryPending
	if solicited {
		requestedAt = r.requestedAt
	}
	r.inventoryPending = false
	s.reconcile(e, r, requestedAt, solicited, now, out)
}

// reconcile updates the local state from a registration's inventory, which the shard read after requestedAt:
//   - Listed holds and waits are attached to the registration, or removed as orphans if unknown.
//   - A missing hold that predates the request is lost, and such a wait is resent under its seq.
//   - If the inventory names migration destinations, missing holds and waits are detached instead.
func (s *Session) reconcile(
	e *lockv1.InventoryEvent, r *registration, requestedAt Time, solicited bool, now Time, out *Output,
) {
	if e.Epoch < r.inventoryEpoch { // K11
		r.resync = r.resync || e.Delta == nil
		s.scheduleInventory(now)
		return
	}
	r.inventoryEpoch, r.diff = e.Epoch, 0
	reg := Registration{e.Shard, e.Registration}
	// An incoming hold or wait stays with the source of its migration until that has dropped it: the destination may be
	// the only one of the two that becomes unreachable.
	checksum := e.GetDelta().GetChecksum()
	atSource := func(seq uint64, incoming bool) bool {
		if a := s.bySeq[seq]; !incoming || a != nil && (a.reg.Number == 0 || a.reg == reg) {
			return false
		}
		checksum -= seq
		return true
	}
	holds := slices.DeleteFunc(slices.Clone(e.Holds),
		func(h *lockv1.InventoryHold) bool { return atSource(h.Seq, h.Incoming) })
	waits := slices.DeleteFunc(slices.Clone(e.Waits),
		func(w *lockv1.InventoryWait) bool { return atSource(w.Seq, w.Incoming) })
	listed := make(map[uint64]uint64, len(holds)+len(waits)) // token by seq; 0 for a wait
	for _, h := range holds {
		listed[h.Seq] = h.Token
		if a := s.bySeq[h.Seq]; a != nil && a.token == h.Token && a.reg != reg {
			// Ignore the entry if another registration listed the hold after this inventory was requested.
			if a.isDetached() || a.reg.Number != 0 && (!solicited || a.observedAt < requestedAt) {
				s.reassign(a, reg, now, out)
				a.observedAt, a.epoch = now, e.Epoch
			}
		}
		if a := s.bySeq[h.Seq]; a != nil && a.token == h.Token && a.reg == reg {
			a.listed = true
		}
	}
	for _, w := range waits {
		listed[w.Seq] = 0
		if a := s.bySeq[w.Seq]; a != nil && a.phase == phaseWaiting {
			s.attachWait(a, reg)
		}
	}
	// A missing hold that was granted after the request may be newer than the inventory, or already lost.
	// Only the epoch events can distinguish the two, so the known epoch must not advance past them (invariant K6).
	complete := true
	for _, a := range s.inScope(r, e.Delta) {
		token, ok := listed[a.seq]
		switch {
		case s.bySeq[a.seq] != a:
		case (a.phase == phaseHeld || a.phase == phaseUndelivered || a.phase == phaseLost) && (!ok || token != a.token):
			switch {
			case len(e.MovedToShards) > 0 && (a.observedAt < requestedAt || a.epoch < e.Epoch):
				s.detach(a, now, out) // an earlier epoch also proves that the hold predates the inventory
			case a.observedAt >= requestedAt:
				complete = false
			default:
				s.handleServerLoss(a, Loss{Reason: LostExpired}, now, out)
			}
		case a.phase == phaseWaiting && !ok && a.observedAt < requestedAt && len(e.MovedToShards) > 0:
			s.detach(a, now, out)
		case a.phase == phaseWaiting && !ok && a.observedAt < requestedAt:
			s.sendAcquire(a, now, out)
		}
	}
	if len(e.MovedToShards) > 0 {
		s.searchShards(append([]uint32{e.Shard}, e.MovedToShards...)) // a later migration may return them
	}
	if complete {
		r.knownEpoch = max(r.knownEpoch, e.Epoch)
	}
	for _, h := range holds {
		switch a := s.bySeq[h.Seq]; {
		case h.Seq == 0 || h.Seq >= s.nextSeq:
			// Not acquired by this stream session, for example by a unary call.
		case a == nil:
			s.removeOrphan(h.Seq, h.Name, h.Token, out)
		case a.phase == phaseSent || a.phase == phaseWaiting:
			// The GrantedEvent was lost. The hold has no lease until a renewal ack provides one.
			s.handleGranted(&lockv1.GrantedEvent{Seq: h.Seq, Token: h.Token, Shard: e.Shard,
				Registration: e.Registration, Epoch: e.Epoch}, now, out)
		}
	}
	for _, w := range waits {
		if w.Seq != 0 && w.Seq < s.nextSeq && s.bySeq[w.Seq] == nil {
			s.removeOrphan(w.Seq, w.Name, 0, out)
		}
	}
	if e.Delta != nil && checksum != r.checksum {
		s.suspectOrphan(e.Shard, now)
	} else if e.Delta != nil {
		for _, a := range s.undelivered {
			_, changed := slices.BinarySearch(e.Delta.Scope, a.seq)
			a.listed = a.listed || a.reg == reg && !changed
		}
	}
	s.applyDeferredAcks(e, r, complete, now, out)
	for _, a := range s.undelivered {
		a.listed = false // valid only while this inventory is handled
	}
}

// inScope returns the registration's holds and waits that an inventory reports on, in seq order: all of them,
// or only those in the scope of a delta.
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

// applyDeferredAcks applies the deferred acks up to the inventory's epoch; newer ones wait for the next
// inventory. If it waited for an inventory that is as new as every ack, leases would expire whenever
// inventories take longer than the renewal interval.
func (s *Session) applyDeferredAcks(e *lockv1.InventoryEvent, r *registration, complete bool, now Time, out *Output) {
	if complete {
		sent, ok := r.renewedAt, r.renewed
		r.deferredAcks = slices.DeleteFunc(r.deferredAcks, func(o deferredAck) bool {
			if o.epoch > e.Epoch {
				return false
			}
			if !ok || o.sent > sent {
				sent, ok = o.sent, true
			}
			return true
		})
		if ok {
			s.extendLease(e.Shard, r, sent, now, out)
		}
	}
	if len(r.deferredAcks) > 0 {
		s.scheduleInventory(now)
	}
}

// assembleInventory buffers the parts of an inventory and returns the whole after the last part, or else nil.
// Part 0 discards the buffer, since a new leader restarts the inventory.
func (r *registration) assembleInventory(e *lockv1.InventoryEvent) *lockv1.InventoryEvent {
	switch {
	case e.Part == 0:
		r.parts = e
	case r.parts == nil || e.Part != r.parts.Part+1 || e.Epoch != r.parts.Epoch:
		r.parts = nil // an earlier part is missing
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

// removeOrphan releases an orphaned hold, or cancels an orphaned wait if token is 0.
func (s *Session) removeOrphan(seq uint64, name string, token uint64, out *Output) {
	a := &acquire{seq: seq, req: Request{Name: name}, token: token, phase: phaseCancelling}
	s.bySeq[seq] = a
	if token != 0 {
		a.phase, a.releaseResent = phaseReleasing, true
		s.sendRelease(a, out)
		return
	}
	s.sendCancel(a, out)
}
