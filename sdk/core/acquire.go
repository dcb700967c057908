package core

import (
	"slices"
	"time"

	"github.com/mortise-lock/mortise/proto/indexheap"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/sdk/internal/compat"
)

// phase is the state of an acquire.
type phase uint8

const (
	phaseUnsent      phase = iota // not sent under this seq
	phaseSent                     // sent; awaiting a response
	phaseWaiting                  // queued at the shard
	phaseBackoff                  // unsent; waiting for its timer or in the retryQueue
	phaseUndelivered              // granted; withheld from the application until a renewal ack or inventory confirms it
	phaseHeld                     // delivered to the application
	phaseLost                     // lost locally; cancelled after its lock-delay, or by the cancelQueue
	phaseReleasing                // awaiting the ack of its release
	phaseCancelling               // awaiting the ack of its cancel
)

// acquire tracks one request from its start until the server confirms its end. Its id is 0 if the application
// expects no further Results, as after a cancel.
type acquire struct {
	req           Request
	id            ID
	seq           uint64
	firstSent     Time
	observedAt    Time // when it was first queued, granted, or found in reg after a migration
	deliveredAt   Time // when ResultGranted was reported
	ownLease      Time // lease end, ignoring the current registration's renewals and Session.Margin
	maxHoldAt     Time
	reg           Registration // zero until queued or granted, and while detached
	token         uint64
	epoch         uint64 // reg's epoch when the hold joined it
	tries         int
	memberIndex   int32 // index in the members of reg
	phase         phase
	throttled     bool // passed through the retryQueue and has not been admitted since
	releaseResent bool // its release was sent more than once
	// ambiguous is set if this seq was sent more than once, so that a failure may apply to only one copy.
	ambiguous bool
	suspect   bool
	lost      bool // delivered, then lost by the local clock
	listed    bool // the inventory being handled lists the hold

	due            Time // timer expiry; 0 if no timer is set
	indexheap.Slot      // in the timerHeap
}

// Acquire starts an acquire and returns the ID that its Results carry.
func (s *Session) Acquire(now Time, req Request, out *Output) ID {
	s.tick(now, out)
	id := ID(s.nextSeq)
	if s.closed || s.closing {
		s.nextSeq++
		out.Results = append(out.Results, Result{ID: id, Owner: req.Owner, Kind: ResultFailed, Failure: out.Failure,
			Reason: lockv1.EndReason_END_REASON_REGISTRATION_ENDED})
		s.finish(out)
		return id
	}
	a := &acquire{id: id, req: req}
	s.assignSeq(a)
	if !s.retries.holdBack(s, a, now, out) {
		s.sendAcquire(a, now, out)
	}
	s.finish(out)
	return id
}

// assignSeq adds an acquire to bySeq under a new seq (invariant K5).
func (s *Session) assignSeq(a *acquire) {
	a.seq = s.nextSeq
	s.nextSeq++
	s.bySeq[a.seq] = a
}

// find returns the acquire with the given ID, or nil if it reports no further Results.
func (s *Session) find(id ID) *acquire {
	if a := s.bySeq[uint64(id)]; a != nil && a.id == id {
		return a
	}
	return s.retried[id]
}

// disown stops reporting Results for an acquire.
func (s *Session) disown(a *acquire) {
	delete(s.retried, a.id)
	a.id, a.req.Owner = 0, nil
}

// remove deletes an acquire for which the server has no hold or wait (invariant K4).
func (s *Session) remove(a *acquire) {
	s.timers.set(a, 0)
	s.removeUndelivered(a)
	s.setRegistration(a, Registration{})
	delete(s.bySeq, a.seq)
	delete(s.retried, a.id)
	s.advanceFirstIncomplete()
}

func (s *Session) removeUndelivered(a *acquire) {
	if a.phase == phaseUndelivered {
		s.undelivered = slices.DeleteFunc(s.undelivered, func(b *acquire) bool { return b == a })
	}
}

// advanceFirstIncomplete moves the deduplication watermark past acquires that will not be resent: those that
// have ended or were delivered. If it stopped at holds, one long hold would force the server to cache the
// results of all later acquires.
func (s *Session) advanceFirstIncomplete() {
	for ; s.firstIncompleteSeq < s.nextSeq; s.firstIncompleteSeq++ {
		if a := s.bySeq[s.firstIncompleteSeq]; a != nil && a.phase != phaseHeld && a.phase != phaseReleasing &&
			a.phase != phaseLost {
			return
		}
	}
}

// sendAcquire sends an acquire, after any queued cancel of the same lock. If no stream is ready,
// sendIncomplete sends the acquire later.
func (s *Session) sendAcquire(a *acquire, now Time, out *Output) {
	if s.conn.dialNow(); !s.conn.ready() {
		return
	}
	s.cancels.expedite(s, a.req.Name, out)
	if a.firstSent == 0 {
		a.firstSent = max(now, 1)
	}
	if a.phase == phaseUnsent {
		a.phase = phaseSent
	} else {
		a.ambiguous = true
	}
	m := new(struct { // one allocation
		op     lockv1.SessionOp
		kind   lockv1.SessionOp_Acquire
		msg    lockv1.AcquireOp
		waitMS uint64
	})
	op := &m.msg
	m.op.Op, m.kind.Acquire = &m.kind, op
	op.Seq, op.Name, op.Mode, op.Resent, op.Value = a.seq, a.req.Name, a.req.Mode, a.ambiguous, a.req.Value
	if a.req.Mode == lockv1.Mode_MODE_COUNTED {
		op.Permits, op.Limit = &a.req.Permits, &a.req.Limit
	}
	if a.req.Wait > 0 {
		m.waitMS, op.WaitMs = uint64((min(a.req.Wait, MaxWait)+time.Millisecond-1)/time.Millisecond), &m.waitMS
	}
	if a.req.LockDelay > 0 {
		op.LockDelayMs = compat.New(uint64((a.req.LockDelay + time.Millisecond - 1) / time.Millisecond))
	}
	if a.req.MinHold > 0 {
		op.MinHoldMs = compat.New(uint64((a.req.MinHold + time.Millisecond - 1) / time.Millisecond))
	}
	out.send(&m.op)
}

// retryWithNewSeq restarts an acquire under a new seq after delay, or immediately if delay is 0. The old seq is
// cancelled if cancelOld is set or if it was sent more than once, because a copy still in flight could be
// applied under a future registration. Callers set cancelOld when the old seq may survive, for example on the
// destination of a migration.
func (s *Session) retryWithNewSeq(a *acquire, cancelOld bool, delay time.Duration, now Time, out *Output) {
	s.removeUndelivered(a)
	old := a.seq
	cancelOld = cancelOld || a.ambiguous
	s.timers.set(a, 0)
	s.setRegistration(a, Registration{})
	a.firstSent, a.ownLease, a.token, a.ambiguous = 0, 0, 0, false
	a.tries++
	delete(s.bySeq, old)
	s.assignSeq(a)
	if a.id != 0 {
		s.retried[a.id] = a
	}
	if cancelOld {
		c := &acquire{seq: old, req: a.req, phase: phaseCancelling}
		c.req.Owner = nil
		s.bySeq[old] = c
		s.sendCancel(c, out)
	}
	s.advanceFirstIncomplete()
	if delay > 0 {
		a.phase = phaseBackoff
		s.timers.set(a, now+delay)
		return
	}
	a.phase = phaseUnsent
	s.sendAcquire(a, now, out)
}

// retryDelay returns the backoff after the given number of retries. The first retry is immediate.
func (s *Session) retryDelay(tries int) time.Duration {
	if tries == 0 {
		return 0
	}
	return s.cfg.backoff(tries)
}

// Cancel abandons an acquire. Its wait or hold is removed in the background, and no further Result is
// reported. It has no effect after Release.
func (s *Session) Cancel(now Time, id ID, out *Output) {
	s.tick(now, out)
	if a := s.find(id); a != nil && a.phase != phaseReleasing {
		s.abandon(a, out)
	}
	s.finish(out)
}

// abandon stops reporting Results for an acquire, and cancels the acquire on the server if it was sent.
func (s *Session) abandon(a *acquire, out *Output) {
	s.disown(a)
	switch a.phase {
	case phaseUnsent, phaseBackoff:
		s.remove(a) // never sent under this seq
		return
	case phaseCancelling:
		return
	}
	s.removeUndelivered(a)
	a.phase = phaseCancelling
	s.timers.set(a, 0)
	s.sendCancel(a, out)
}

// sendCancel asks the server to end an acquire in phaseCancelling. A cancel voids a minimum hold, which must remain if
// the application has used the grant, so such a hold is released instead.
func (s *Session) sendCancel(a *acquire, out *Output) {
	if a.lost && a.req.MinHold > 0 {
		s.sendRelease(a, out)
	} else if s.conn.dialNow(); s.conn.ready() {
		out.send(&lockv1.SessionOp{
			Op: &lockv1.SessionOp_Cancel{Cancel: &lockv1.CancelOp{Seq: a.seq, Name: a.req.Name}},
		})
	}
}

// Release releases a hold; ResultReleased reports completion. For a hold already reported as lost it only
// skips the rest of the lock-delay.
func (s *Session) Release(now Time, id ID, out *Output) {
	s.tick(now, out)
	if a := s.find(id); a != nil {
		switch a.phase {
		case phaseHeld:
			a.phase = phaseReleasing
			s.timers.set(a, 0)
			s.sendRelease(a, out)
		case phaseLost:
			s.abandon(a, out)
		}
	}
	s.finish(out)
}

func (s *Session) sendRelease(a *acquire, out *Output) {
	if s.conn.dialNow(); s.conn.ready() {
		m := new(struct { // one allocation
			op   lockv1.SessionOp
			kind lockv1.SessionOp_Release
			msg  lockv1.ReleaseOp
		})
		m.op.Op, m.kind.Release = &m.kind, &m.msg
		m.msg.Seq, m.msg.Name, m.msg.Token = a.seq, a.req.Name, a.token
		out.send(&m.op)
	}
}

// MarkLost marks a hold as lost. The caller uses it when it sees the hold's deadline pass before the next
// Tick.
func (s *Session) MarkLost(now Time, id ID, loss LostReason, out *Output) {
	s.tick(now, out)
	if a := s.find(id); a != nil && a.phase == phaseHeld {
		s.loseLocally(a, loss, now, out)
		s.cancels.advance(s, now, out)
	}
	s.finish(out)
}

// loseLocally reports a loss detected by the local clock. The server may still have the hold, so it is
// cancelled (invariant K3), after its lock-delay if it has one.
func (s *Session) loseLocally(a *acquire, loss LostReason, now Time, out *Output) {
	out.Results = append(out.Results, Result{
		ID: a.id, Owner: a.req.Owner, Kind: ResultLost, Token: a.token, Registration: a.reg, Lost: loss,
	})
	a.lost = true
	if a.req.LockDelay > 0 {
		a.phase = phaseLost
		s.timers.set(a, now+a.req.LockDelay)
		return
	}
	if loss == LostDeadline {
		s.cancels.push(s, a, out)
		return
	}
	s.abandon(a, out)
}

// handleServerLoss handles the server's report that an acquire's hold or wait has ended.
func (s *Session) handleServerLoss(a *acquire, loss Loss, now Time, out *Output) {
	switch a.phase {
	case phaseHeld:
		out.Results = append(out.Results, Result{
			ID: a.id, Owner: a.req.Owner, Kind: ResultLost, Token: a.token, Registration: a.reg,
			Lost: loss.Reason, Actor: loss.Actor, Comment: loss.Comment,
		})
		s.remove(a)
	case phaseReleasing:
		// The hold ended before the release arrived, or because of it.
		out.Results = append(out.Results, Result{ID: a.id, Owner: a.req.Owner, Kind: ResultReleased})
		s.remove(a)
	case phaseLost:
		s.remove(a)
	case phaseCancelling:
		if loss.Reason != LostExpired { // an expired wait may have migrated, so only the cancel's ack ends it
			s.remove(a)
		}
	case phaseSent, phaseWaiting, phaseUndelivered:
		// The application never saw a grant, so retry transparently.
		s.retryWithNewSeq(a, loss.Reason == LostExpired, s.retryDelay(a.tries), now, out)
	}
}

// leaseEnd returns the earliest time at which the server may expire the hold, assuming no clock drift.
func (s *Session) leaseEnd(a *acquire) Time {
	lease := a.ownLease
	if r := s.registrationOf(a); r != nil && r.renewed {
		lease = max(lease, r.renewedAt+s.cfg.TTL)
	}
	return lease
}

// deadline returns the time until which the application may rely on the hold.
func (s *Session) deadline(a *acquire) Time {
	d := s.leaseEnd(a) - s.Margin()
	if a.maxHoldAt != 0 {
		d = min(d, a.maxHoldAt)
	}
	return d
}

// scheduleHoldTimer sets the timer that reports a hold as suspect or lost. While renewals are on time, the
// registration's timer serves all of its holds.
func (s *Session) scheduleHoldTimer(a *acquire) {
	if r := s.registrationOf(a); r != nil && (r.lateAt != 0 || a.req.NoSuspect && r.deadline != 0) {
		a.suspect = false
		s.timers.set(a, a.maxHoldAt) // checkLateRenewals reschedules it if renewals stop
		return
	}
	d := s.deadline(a)
	if suspectAt := s.leaseEnd(a) - s.cfg.TTL/2; !a.suspect && !a.req.NoSuspect && suspectAt < d {
		d = suspectAt
	}
	s.timers.set(a, max(d, 1))
}

// fireTimer handles the expiry of an acquire's timer, whose meaning depends on the phase.
func (s *Session) fireTimer(a *acquire, now Time, out *Output) {
	switch a.phase {
	case phaseBackoff:
		a.phase = phaseUnsent
		s.sendAcquire(a, now, out)
	case phaseWaiting:
		// A migrated wait was not found within its lease, so its queue position may be lost.
		s.retryWithNewSeq(a, true, 0, now, out)
	case phaseUndelivered:
		// No renewal made the grant deliverable within a TTL. Cancel it and retry.
		s.retryWithNewSeq(a, true, s.retryDelay(a.tries), now, out)
	case phaseHeld:
		d := s.deadline(a)
		switch {
		case now >= d && a.maxHoldAt != 0 && now >= a.maxHoldAt:
			s.loseLocally(a, LostMaxHold, now, out)
		case now >= d:
			s.loseLocally(a, LostDeadline, now, out)
		default:
			late := now >= s.leaseEnd(a)-s.cfg.TTL/2
			if late && !a.suspect && !a.req.NoSuspect {
				out.Results = append(out.Results,
					Result{ID: a.id, Owner: a.req.Owner, Kind: ResultSuspect, Deadline: d})
			}
			a.suspect = late
			s.scheduleHoldTimer(a)
		}
	case phaseLost:
		s.cancels.push(s, a, out)
	case phaseCancelling:
		s.sendCancel(a, out)
	case phaseReleasing:
		s.sendRelease(a, out)
	}
}
