package sim

import (
	"fmt"
	"slices"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/sdk/core"
	"github.com/mortise-lock/mortise/shard"
)

// ledger tracks the acquires that the service has not yet reported as completed. A completed acquire must
// never hold a lock, even briefly through a delayed request. This is stricter than package checker, which
// allows an orphaned hold for a bounded time.
type ledger map[ledgerKey]*ledgerEntry

type ledgerKey struct{ session, name string }

// ledgerEntry tracks the acquires of one session for one lock.
type ledgerEntry struct {
	open  map[uint64]bool // acquires that may hold or wait
	last  Time            // time of the latest completion
	first Time            // time of the first acquire
	// forgottenAt, if set, is when the shard may drop the result of a unary acquire of which a copy is in flight. That
	// copy is then granted, and the client cancels it after its next KeepAlive.
	forgottenAt Time
	// resent is set if a gateway may still have a copy of a unary acquire that the client has retried or cancelled.
	resent    bool
	requestID bool // the unary acquires have no seqs
	// leftBy is the session, if it left a gateway that had one of the acquires.
	leftBy *Session
}

// trackAcquire adds an acquire to the ledger. id must be unique within the session.
func (w *World) trackAcquire(session, name string, id uint64) *ledgerEntry {
	k := ledgerKey{session, name}
	entry := w.ledger[k]
	if entry == nil {
		entry = &ledgerEntry{open: map[uint64]bool{}, first: w.now}
		w.ledger[k] = entry
	}
	entry.open[id] = true
	return entry
}

func (a *ledgerEntry) close(id uint64, now Time) {
	if a.open[id] {
		delete(a.open, id)
		a.last = now
	}
}

// trackOp adds an outgoing operation to the ledger if it is an acquire.
func (s *Session) trackOp(op *lockv1.SessionOp) {
	if a := op.GetAcquire(); a != nil && !s.w.cfg.NoHistory {
		if s.openAcquires[a.Seq] != nil {
			s.resent[a.Seq] = true
		}
		s.openAcquires[a.Seq] = s.w.trackAcquire(s.Name, a.Name, a.Seq)
	}
}

// trackEvent updates the ledger from a session event. The end of a registration does not complete an acquire,
// which may be retried in the next one. Nor does BUSY or WAIT_TIMEOUT complete a resent acquire, whose other
// copy may still be in flight.
func (s *Session) trackEvent(e *lockv1.SessionEvent) {
	seq := uint64(0)
	switch e := e.Event.(type) {
	case *lockv1.SessionEvent_Cancelled:
		if e.Cancelled.Failure == nil {
			seq = e.Cancelled.Seq
		}
	case *lockv1.SessionEvent_Released:
		if e.Released.Failure == nil {
			seq = e.Released.Seq
		}
	case *lockv1.SessionEvent_Ended:
		if r := e.Ended.Reason; (r == nodev1.EndReason_END_REASON_BUSY ||
			r == nodev1.EndReason_END_REASON_WAIT_TIMEOUT) && !s.resent[e.Ended.Seq] {
			seq = e.Ended.Seq
		}
	case *lockv1.SessionEvent_Waiting:
		s.waits[e.Waiting.Seq] = core.Registration{Shard: e.Waiting.Shard, Number: e.Waiting.Registration}
	case *lockv1.SessionEvent_Granted:
		s.trackGrant(e.Granted)
	case *lockv1.SessionEvent_RegistrationEnded:
		if len(e.RegistrationEnded.MovedToShards) > 0 {
			s.markRequeued()
		}
	}
	if entry := s.openAcquires[seq]; entry != nil {
		entry.close(seq, s.w.now)
		delete(s.openAcquires, seq)
		delete(s.resent, seq)
		delete(s.waits, seq)
	}
}

// markRequeued exempts the session's waits from the FIFO check. When a registration ends after a migration,
// the SDK retries its waits with the same seq, and a wait that did not migrate loses its queue position.
func (s *Session) markRequeued() {
	for _, g := range s.list {
		if g.Queued {
			g.requeuedBit = requeuedSeqBit
		}
	}
}

// trackGrant exempts the session's waits from the FIFO check if an acquire waited in one registration and was
// granted in another after the first registration's lease ran out. In that case the SDK may have resubmitted
// the acquire with the same seq, at the end of the queue.
func (s *Session) trackGrant(e *nodev1.Granted) {
	was, waited := s.waits[e.Seq]
	delete(s.waits, e.Seq)
	if !waited || was == (core.Registration{Shard: e.Shard, Number: e.Registration}) {
		return
	}
	if c := s.leases[was]; c == nil || e.Seq < c.lapsedBelow || c.deadline <= s.c.p.local() {
		s.markRequeued()
	}
}

// requeuedSeqBit is set in the recorded seq of an acquire that may have lost its queue position, so that the
// checker treats it as a new wait.
const requeuedSeqBit = 1 << 62

// maxMessageAge bounds the time for which faults delay a request.
const maxMessageAge = 120 * second

// markCompleted records in the ledger that the service reported the unary acquire as completed.
func (h *unaryHold) markCompleted() {
	w, entry := h.u.w, h.ledgerEntry
	entry.close(h.call, w.now)
	entry.requestID = !h.u.numbered
	if results := w.cfg.ShardLimits.Retention.Results; results < maxMessageAge && entry.forgottenAt == 0 {
		entry.forgottenAt = entry.first + results*99/100
	}
}

// checkHolders reports a violation if a Describe shows a holder whose acquires had all completed before the
// Describe was sent.
func (w *World) checkHolders(name string, sentAt Time, holders []*lockv1.Holder) {
	for _, h := range holders {
		entry := w.ledger[ledgerKey{h.Client, name}]
		if entry != nil && len(entry.open) == 0 && entry.last < sentAt &&
			(entry.forgottenAt == 0 || w.now < entry.forgottenAt) && !w.restored(name, h.Client) &&
			!w.mayRepeat(entry, name) {
			w.violate("P6", fmt.Sprintf("Describe of %s sent at %v shows holder %s with token %d, but all its "+
				"acquires had completed by %v",
				name, sentAt, h.Client, h.Token, entry.last))
		}
	}
}

// mayRepeat reports whether the exception of P6 applies: a gateway may still have a copy of a completed acquire, and
// the lock's shard may not know of its completion.
func (w *World) mayRepeat(entry *ledgerEntry, name string) bool {
	switch {
	case entry.leftBy != nil:
		return w.migratedSince(name, entry.last) ||
			entry.leftBy.closeCall != 0 && w.hasDiscarded(name, shard.DiscardEvictedTombstone)
	case entry.resent:
		return w.migratedSince(name, entry.last) || w.hasDiscarded(name, shard.DiscardEvictedTombstone) ||
			entry.requestID && w.hasDiscarded(name, shard.DiscardEvictedResult)
	}
	return false
}

// migratedSince reports whether a name has changed shards since t. The new shard does not know which streams of a
// session are outdated, so a gateway that was cut off can repeat an acquire there. Package checker bounds that orphan.
func (w *World) migratedSince(name string, t Time) bool {
	return slices.ContainsFunc(w.availability.since(t), func(e *environment) bool {
		owner, _ := e.owner(name)
		return owner != w.shardOf(name)
	})
}

// hasDiscarded reports whether the shard of a name has discarded any record for the given reason.
func (w *World) hasDiscarded(name string, why shard.Discard) bool {
	id := w.shardOf(name)
	return slices.ContainsFunc(w.replicaNodes(id), func(n *node) bool {
		return n.running() && n.loopOf(id).w.Machine(id) != nil && n.loopOf(id).w.Machine(id).Discards()[why] > 0
	})
}

// checkAbandonedWaits reports a wait that is still queued although the SDK considers it completed. A later inventory
// usually cancels such an orphan before it is granted, so the history rarely shows it.
func (s *Session) checkAbandonedWaits() {
	watermark := s.core.FirstIncompleteSeq()
	abandoned := false
	for seq := range s.waits {
		abandoned = abandoned || s.checkedBelow <= seq && seq < watermark
	}
	if s.checkedBelow = watermark; !abandoned || s.closeCall != 0 || s.out.Closed {
		return
	}
	for _, id := range s.w.lockShards() {
		m := s.w.currentState(id)
		if m == nil {
			continue
		}
		reg, _ := m.Lookup(s.id)
		_, _, waits, _ := m.Inventory(reg.Registration)
		for _, x := range waits {
			if place, _ := m.Locate(x.Name); place == shard.LocationLocal && x.Acquire.Seq < watermark &&
				!s.w.restored(x.Name, s.Name) {
				s.w.violate("P6",
					fmt.Sprintf("%s considers acquire %d completed, but it still waits for %s in shard %d",
						s.Name, x.Acquire.Seq, x.Name, id))
			}
		}
	}
}
