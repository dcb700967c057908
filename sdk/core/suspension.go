package core

import (
	"slices"
	"time"
)

// This file has the suspension of a hold whose deadline has passed (H15 to H19). The hold stays a member of its Lease,
// so the renewals continue unchanged.

// SuspensionLength returns the time on the lease clock after which a suspension ends. It is shorter than maxSuspend by
// the clock's drift, because an admin who recovers a shard waits in real time.
func SuspensionLength(maxSuspend time.Duration, driftPPM int) time.Duration {
	return maxSuspend - drift(maxSuspend, driftPPM)
}

// maySuspend reports whether the hold outlives its deadline. A hold that must be renewed by name (H6) cannot be
// suspended, because it has no tag whose renewal could resume it.
func (a *Acquire) maySuspend() bool { return a.req.MaxSuspend > 0 && a.lease.tag != "" }

// suspend handles the passing of the hold's deadline, which may have been long ago.
func (a *Acquire) suspend() {
	a.phase, a.suspendedAt, a.lease.hasSuspended = phaseSuspended, a.deadline(), true
	a.checkSuspension()
	if a.phase == phaseSuspended {
		a.report(Result{Kind: ResultSuspended, Token: a.token, Deadline: a.suspendedAt})
		a.s.out.Suspended++
	}
}

// checkSuspension reports a suspended hold as lost if its suspension is over, and otherwise sets its timer.
func (a *Acquire) checkSuspension() {
	s := a.s
	end := a.suspendedAt + SuspensionLength(a.req.MaxSuspend, s.cfg.DriftPPM)
	switch {
	case a.maxHoldAt != 0 && s.now >= a.maxHoldAt:
		a.loseLocally(LostMaxHold)
	case s.now >= end:
		a.loseLocally(LostDeadline)
	default:
		s.timers.set(&a.timer, earlier(end, a.maxHoldAt))
	}
}

// resume handles a renewal that was sent at sentAt, has confirmed the tag, and has extended the Lease to end. Such a
// renewal proves that the members were held without interruption until sentAt (K9).
func (l *Lease) resume(sentAt, end Time) {
	s := l.s
	if !l.hasSuspended || end-s.now < s.cfg.deliveryReserve() {
		return
	}
	l.hasSuspended = false
	for _, a := range slices.Clone(l.members) {
		switch {
		case a.phase != phaseSuspended:
		case s.refusesAcquires && a.req.lockDelay() > 0: // its work will not resume, so it keeps the lock-delay (H17)
		case sentAt < a.suspendedAt:
			l.hasSuspended = true
		default:
			a.phase = phaseHeld
			a.report(Result{Kind: ResultResumed, Token: a.token, Lease: l, Deadline: a.deadline()})
			s.out.Resumed++
			a.checkLease()
		}
	}
}
