package core

import (
	"math"
	"slices"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// This file has the life of an Acquire after its grant.

// Use reports that work is about to begin under delivered grants; see Request.AwaitUse. If any of them is no longer
// held, Use changes nothing and returns false, and the work must not begin.
func (s *Session) Use(now Time, acquires []*Acquire, out *Output) bool {
	defer s.finish()
	s.begin(now, out)
	ended := func(a *Acquire) bool { return a.phase != phaseHeld && a.phase != phaseSuspended }
	if slices.ContainsFunc(acquires, ended) {
		return false
	}
	for _, a := range acquires {
		a.unused = false
	}
	return true
}

// Release releases a hold; ResultReleased reports completion. It has no effect on a hold that has been reported as
// lost, which is released after its lock-delay (K3).
func (s *Session) Release(now Time, a *Acquire, out *Output) {
	s.begin(now, out)
	if a.phase == phaseHeld || a.phase == phaseSuspended {
		a.end(phaseReleasing)
	}
	s.finish()
}

// MarkLost marks a hold as lost. The caller uses it when it sees the hold's deadline pass before the next Tick, and to
// end a suspension.
func (s *Session) MarkLost(now Time, a *Acquire, loss LostReason, out *Output) {
	if s.begin(now, out) && (a.phase == phaseHeld || a.phase == phaseSuspended) {
		a.loseLocally(loss)
	}
	s.finish()
}

func (a *Acquire) onGranted(r *lockv1.AcquireResponse, sentAt Time) {
	s := a.s
	a.stopCall()
	a.join(s.leases.received(r.Tag))
	a.phase, a.token, a.ownEnd = phaseGranted, r.Token, s.cfg.leaseEnd(sentAt, r.LeaseForMs)
	s.renewer.renewBy(a.deadline() - s.cfg.renewalReserve())
	if a.req.Options.GetClaim() != 0 {
		a.report(Result{Kind: ResultClaimed, Reservation: r.Reservation})
	}
	if !a.deliverIfFresh() {
		a.lease.hasUndelivered = true
	}
}

// deliverIfFresh delivers a grant unless the application would lose it almost at once (H7).
func (a *Acquire) deliverIfFresh() bool {
	s := a.s
	if a.leaseEnd()-s.now < s.cfg.deliveryReserve() {
		return false
	}
	a.phase, a.unused = phaseHeld, a.unused && a.req.AwaitUse
	if a.req.MaxHold > 0 {
		a.maxHoldAt = s.now + min(a.req.MaxHold, math.MaxInt64-s.now)
	}
	a.report(Result{
		Kind: ResultGranted, Seq: a.seq, Token: a.token, Lease: a.lease, Deadline: a.deadline(), MaxHoldAt: a.maxHoldAt,
	})
	a.checkLease()
	return true
}

// retryDelivery delivers a grant after its renewal. If the renewals keep arriving too late for a whole TTL, it gives up
// the grant and starts the acquire again. Otherwise the renewals would keep the lock from all other clients, although
// the application never gets the lock (H7).
func (a *Acquire) retryDelivery() {
	if a.deliverIfFresh() {
		return
	}
	a.staleSince = earlier(a.staleSince, a.s.now)
	if a.s.now-a.staleSince < a.s.cfg.TTL {
		a.lease.hasUndelivered = true
	} else {
		a.startAgain()
	}
}

// leaseEnd returns the earliest time at which the server may expire the hold, assuming no clock drift.
func (a *Acquire) leaseEnd() Time { return max(a.ownEnd, a.lease.end) }

// deadline returns the time until which the application may rely on the lease.
func (a *Acquire) deadline() Time { return a.leaseEnd() - a.s.cfg.margin() }

// move makes a hold or wait a member of another Lease, and raises the acquire's ownEnd to at least end.
func (a *Acquire) move(to *Lease, end Time) {
	a.ownEnd = max(a.leaseEnd(), end)
	a.join(to)
	switch a.phase {
	case phaseHeld:
		a.report(Result{Kind: ResultMoved, Lease: to, Deadline: a.deadline()})
		a.checkLease()
	case phaseSuspended:
		to.hasSuspended = true
	case phaseGranted:
		a.retryDelivery()
	}
}

// checkLease reports a hold as lost, suspended or suspect if the time for such a report has come (H3), and sets the
// hold's timer for the next report. While renewals are on time, all holds of a Lease share the Lease's timer instead.
func (a *Acquire) checkLease() {
	s := a.s
	if a.maxHoldAt != 0 && s.now >= a.maxHoldAt {
		a.loseLocally(LostMaxHold)
		return
	}
	next := a.deadline()
	if s.now >= next {
		if a.maySuspend() {
			a.suspend()
		} else {
			a.loseLocally(LostDeadline)
		}
		return
	}
	if warnAt := a.leaseEnd() - s.cfg.warningReserve(); a.req.Warn && s.now < warnAt {
		next = min(next, warnAt)
	} else if a.req.Warn && a.warnedFor != a.leaseEnd() {
		a.warnedFor = a.leaseEnd()
		a.report(Result{Kind: ResultSuspect, Deadline: earlier(next, a.maxHoldAt)})
	}
	if shared := a.lease.timer.due; shared != 0 && shared <= next {
		next = 0
	}
	s.timers.set(&a.timer, earlier(next, a.maxHoldAt))
}

func (a *Acquire) onTimer() {
	switch a.phase {
	case phaseHeld:
		a.checkLease()
	case phaseSuspended:
		a.checkSuspension()
	default:
		a.end(phaseEnding)
	}
}

// loseLocally reports a loss that no shard has reported. The server may still have the hold (K3).
func (a *Acquire) loseLocally(loss LostReason) {
	s := a.s
	a.report(Result{Kind: ResultLost, Token: a.token, Loss: Loss{Reason: loss}})
	if a.req.lockDelay() == 0 || a.unused {
		a.end(phaseEnding)
		return
	}
	a.phase = phaseDelayed
	a.join(&s.leases.untagged)
	s.timers.set(&a.timer, s.now+a.req.lockDelay())
}

// loseAtServer handles a shard's report that the hold has ended.
func (a *Acquire) loseAtServer(loss Loss) {
	a.report(Result{Kind: ResultLost, Token: a.token, Loss: loss})
	a.forget()
}

// end stops renewing the acquire, and releases it or, if it is unused or has no token, cancels it (H9, H10).
func (a *Acquire) end(p phase) {
	s := a.s
	if a.unused {
		a.token = 0
	}
	a.stopCall()
	a.join(&s.leases.untagged)
	s.acquires.complete(a.seq)
	s.timers.set(&a.timer, 0)
	if p == phaseEnding {
		a.req.Owner = nil
	}
	a.phase, a.call = p, s.calls.newCall(endOp{a})
	a.call.ends, a.call.lost = true, p == phaseEnding && a.token != 0
	a.call.start()
}

// forget drops an acquire of which no shard has a hold or wait.
func (a *Acquire) forget() {
	s := a.s
	a.stopCall()
	a.join(nil)
	s.acquires.complete(a.seq)
	s.timers.set(&a.timer, 0)
	a.phase = phaseEnded
}

// onSessionEnd reports the acquire's final Result. A pending release counts as successful.
func (a *Acquire) onSessionEnd(loss Loss, f *lockv1.Failure) {
	switch a.phase {
	case phasePending, phaseGranted:
		a.report(Result{Kind: ResultFailed, Failure: f})
	case phaseHeld, phaseSuspended:
		a.report(Result{Kind: ResultLost, Token: a.token, Loss: loss})
	case phaseReleasing:
		a.report(Result{Kind: ResultReleased, Token: a.token})
	}
	a.forget()
}

// forbidsCloseSession reports whether CloseSession would leave the minimum hold of an unused grant (K4), or free the
// lock of an interrupted hold before its lock-delay (K3).
func (a *Acquire) forbidsCloseSession() bool {
	return a.unused || a.phase == phaseDelayed || a.phase == phaseSuspended && a.req.lockDelay() > 0
}

// closeSeparately ends an acquire of a closing session with a call of its own, instead of CloseSession.
func (a *Acquire) closeSeparately() {
	switch a.phase {
	case phasePending, phaseGranted:
		a.report(Result{Kind: ResultFailed})
		a.cancel()
	case phaseHeld:
		a.report(Result{Kind: ResultLost, Token: a.token, Loss: Loss{Reason: LostClosed}})
		a.end(phaseEnding)
	case phaseSuspended:
		a.loseLocally(LostClosed)
	case phaseAbandoned: // a silent gateway must not delay the close
		a.end(phaseEnding)
	}
}

// endOp releases or cancels an acquire.
type endOp struct{ *Acquire }

func (a endOp) encode(*call) *lockv1.Call {
	watermark := a.s.acquires.firstIncomplete()
	if a.token == 0 {
		return lockv1.NewCall(&lockv1.CancelRequest{
			SessionId: a.s.token, Name: a.req.Name, Seq: a.seq, FirstIncompleteSeq: watermark,
			Nonce: a.s.acquires.nonce,
		})
	}
	call, r := newRelease()
	r.SessionId, r.Name, r.Token, r.Seq, r.FirstIncompleteSeq = a.s.token, a.req.Name, a.token, a.seq, watermark
	return call
}

// newRelease returns an empty Release and its Call, in one allocation.
func newRelease() (*lockv1.Call, *lockv1.ReleaseRequest) {
	m := new(struct {
		call lockv1.Call
		kind lockv1.Call_Release
		msg  lockv1.ReleaseRequest
	})
	m.call.Request, m.kind.Release = &m.kind, &m.msg
	return &m.call, &m.msg
}

func (a endOp) onResult(*call, *attempt, *lockv1.Reply) { a.complete(nil) }

func (a endOp) onFailure(c *call, f failure) (retry bool) {
	switch {
	case f.transient():
		return true
	case c.unresolved > 0: // another attempt may have released the hold
		a.complete(nil)
	default:
		a.complete(f.Failure)
	}
	return false
}

func (a endOp) complete(f *lockv1.Failure) {
	if a.phase == phaseReleasing {
		a.report(Result{Kind: ResultReleased, Token: a.token, Failure: f})
	}
	a.forget()
}
