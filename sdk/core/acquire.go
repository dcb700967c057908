package core

import (
	"slices"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
)

// acquireTable numbers the acquires (H8).
type acquireTable struct {
	lastSeq    uint64
	lastName   string
	incomplete []uint64 // the seqs that are neither answered nor abandoned, ascending
	// nonce tells copies of the process apart. It is spent once the session has tracked no acquire.
	nonce      uint64
	nonceInUse bool
}

func (t *acquireTable) number(name string) uint64 {
	t.lastSeq++
	t.lastName, t.incomplete = name, append(t.incomplete, t.lastSeq)
	return t.lastSeq
}

func (t *acquireTable) complete(seq uint64) {
	if i, ok := slices.BinarySearch(t.incomplete, seq); ok {
		t.incomplete = slices.Delete(t.incomplete, i, i+1)
	}
}

func (t *acquireTable) firstIncomplete() uint64 {
	if len(t.incomplete) == 0 {
		return t.lastSeq + 1
	}
	return t.incomplete[0]
}

// phase is the state of an acquire.
type phase uint8

const (
	phasePending   phase = iota // its call asks for the lock or, once it has a token, confirms the grant
	phaseGranted                // it has too little lease to be delivered, and awaits a renewal (H7)
	phaseHeld                   // delivered
	phaseSuspended              // delivered; its deadline has passed, and a renewal of its tag can resume it (H15)
	phaseDelayed                // lost; it is released after its lock-delay
	phaseAbandoned              // its call has finished, and its Cancel waits for the reply to an attempt (H9)
	phaseReleasing              // its call releases it for the application
	phaseEnding                 // its call releases or cancels it, and it reports no further Results
	phaseEnded
)

// An Acquire tracks one request from its start until the server has confirmed its end.
type Acquire struct {
	s     *Session
	req   Request
	call  *call  // nil while the acquire needs no call
	lease *Lease // see leaseTable
	timer timer  // see checkLease, checkSuspension, phaseDelayed and phaseAbandoned

	seq       uint64 // 0 until it is sent
	token     uint64 // 0 before the grant, and again once the acquire is to be cancelled
	ownEnd    Time   // the end of its lease, ignoring the renewals of its current tag
	maxHoldAt Time
	warnedFor Time // the end of its lease at the latest ResultSuspect
	// staleSince is the first time at which a renewal has left the grant too little lease to be delivered, or 0.
	staleSince Time
	// suspendedAt is the deadline that began the hold's latest suspension. It is a separate field because a renewal can
	// move the deadline without resuming the hold.
	suspendedAt Time

	index    int32 // in lease.members
	restarts int32
	phase    phase
	paused   bool // according to the latest ResultQueued
	// unused means that the server may have confirmed the grant, although no work has begun under it. Only a Cancel may
	// end such an acquire, because a Release or CloseSession would leave its minimum hold (K4).
	unused bool
}

// Acquire starts an acquire.
func (s *Session) Acquire(now Time, req Request, out *Output) *Acquire {
	s.begin(now, out)
	if !s.acquires.nonceInUse {
		s.acquires.nonce, s.acquires.nonceInUse = 1+s.cfg.Fresh()%lockv1.MaxSeq, true
	}
	a := s.newAcquire(req)
	if s.closing || s.refusesAcquires {
		a.onSessionEnd(Loss{}, s.failure)
	} else {
		c := a.newCall()
		c.start()
		if rejection := s.calls.overload(); rejection != nil && c.state == callQueued {
			acquireOp{a}.onFailure(c, failure{Failure: rejection}) // which ends a try (H8)
		}
	}
	s.finish()
	return a
}

// Cancel abandons an acquire whose grant, if any, the application has not seen. Its wait or hold is removed in the
// background, and no further Result is reported.
func (s *Session) Cancel(now Time, a *Acquire, out *Output) {
	if s.begin(now, out) && a.phase <= phaseDelayed {
		a.abandon()
	}
	s.finish()
}

func (s *Session) newAcquire(req Request) *Acquire {
	a := &Acquire{s: s, req: req}
	a.timer.owner = a
	a.join(&s.leases.untagged)
	return a
}

// cancelOrphan cancels a seq that belongs to no request of the application.
func (s *Session) cancelOrphan(name string, seq uint64) *Acquire {
	a := s.newAcquire(Request{Name: name})
	a.seq = seq
	a.end(phaseEnding)
	return a
}

func (a *Acquire) report(r Result) {
	r.Owner = a.req.Owner
	a.s.out.Results = append(a.s.out.Results, r)
}

// newCall replaces the acquire's call with a new call that asks for the lock.
func (a *Acquire) newCall() *call {
	a.stopCall()
	a.phase, a.call = phasePending, a.s.calls.newCall(acquireOp{a})
	return a.call
}

func (a *Acquire) stopCall() {
	if a.call != nil {
		a.call.finish()
		a.call = nil
	}
}

// mayExist reports whether a shard may have a hold or wait with the acquire's seq, now or later.
func (a *Acquire) mayExist() bool { return a.phase != phasePending || a.call.unresolved > 0 }

// cancel ends an acquire that the application has not used (K4).
func (a *Acquire) cancel() {
	if !a.mayExist() {
		a.forget()
		return
	}
	a.token = 0
	a.end(phaseEnding)
}

// abandon is like cancel, but postpones the Cancel while the only attempt that may take effect has had no reply (H9).
// An overloaded gateway rejects most such attempts, and a rejected attempt needs no Cancel. Waiting thus saves the
// gateway work, because a gateway cannot shed cancels.
func (a *Acquire) abandon() {
	s := a.s
	var at *attempt
	if a.phase == phasePending {
		at = a.call.soleUnanswered()
	}
	if at == nil {
		a.cancel()
		return
	}
	s.acquires.complete(a.seq)
	a.phase, a.req.Owner = phaseAbandoned, nil
	a.call.finish()
	a.call.abandoned = a
	s.timers.set(&a.timer, at.sentAt+at.stream.timeout()) // a stream that delivers other replies never times out
}

// onAbandonedAttempt handles the first reply to the attempt for which abandon waits, or the failure of that attempt.
func (a *Acquire) onAbandonedAttempt(rejected bool) {
	switch {
	case a.phase != phaseAbandoned:
	case rejected:
		a.forget()
	default:
		a.s.timers.set(&a.timer, max(a.s.now, 1)) // the Cancel must not start while a broken stream is being dropped
	}
}

// recheck repeats an undelivered acquire whose tag no longer renews it (H6).
func (a *Acquire) recheck() {
	a.join(&a.s.leases.untagged)
	if a.phase == phaseGranted {
		a.token, a.ownEnd = 0, 0
		a.newCall().unresolved = 1
	}
	a.call.reset()
	a.call.start()
}

// provisional reports whether the acquire's grant must be confirmed before it is delivered (H7).
func (a *Acquire) provisional() bool {
	return a.req.Options.GetMinHoldMs() > 0 || a.req.lockDelay() > 0
}

// confirm repeats the acquire with the token of its grant. The confirmation is a new call, because a reply to an
// attempt without the token confirms nothing.
func (a *Acquire) confirm(grant *lockv1.AcquireResponse) {
	a.join(a.s.leases.received(grant.Tag))
	a.token, a.unused = grant.Token, true
	a.newCall().unresolved = 1
	a.call.start()
}

// startAgain continues under a new seq, at the end of the lock's queue (H8).
func (a *Acquire) startAgain() {
	s, old, unused := a.s, a.seq, a.unused
	a.dropSeq()
	s.cancelOrphan(a.req.Name, old).unused = unused // a copy may still be in flight to another shard
	a.restart()
}

// restart makes a new call for an acquire that has no seq.
func (a *Acquire) restart() {
	if a.restarts == 0 {
		a.newCall().start()
	} else {
		a.newCall().startAfter(a.s.cfg.backoff(int(a.restarts)))
	}
	a.restarts++
}

func (a *Acquire) dropSeq() {
	a.join(&a.s.leases.untagged)
	a.s.acquires.complete(a.seq)
	a.seq, a.token, a.ownEnd, a.staleSince, a.unused = 0, 0, 0, 0, false
}

// acquireOp asks for the lock, and polls while the acquire is queued.
type acquireOp struct{ *Acquire }

func (a acquireOp) encode(c *call) *lockv1.Call {
	s, req := a.s, &a.req
	if a.seq == 0 { // only now, so that a call in a window's queue does not hold back the watermark
		a.seq = s.acquires.number(req.Name)
	}
	m := new(struct { // one allocation
		call   lockv1.Call
		kind   lockv1.Call_Acquire
		msg    lockv1.AcquireRequest
		waitMS uint64
	})
	r := &m.msg
	m.call.Request, m.kind.Acquire = &m.kind, r
	r.SessionId, r.Name, r.Mode, r.Options = s.token, req.Name, req.Mode, req.Options
	r.Seq, r.FirstIncompleteSeq, r.FirstAttempt = a.seq, s.acquires.firstIncomplete(), c.unresolved == 0
	if req.Mode == lockv1.Mode_MODE_COUNTED {
		r.Permits = new(req.Permits)
	}
	if req.Limit > 0 {
		r.Limit = new(req.Limit)
	}
	if req.Wait && req.Options.GetClaim() == 0 {
		m.waitMS = toMillis(s.cfg.renewInterval())
		r.Poll, r.WaitMs = true, &m.waitMS
	}
	r.Provisional, r.Nonce = a.provisional(), s.acquires.nonce
	if a.token != 0 {
		r.Token = new(a.token)
	}
	return &m.call
}

func (a acquireOp) onResult(c *call, at *attempt, reply *lockv1.Reply) {
	a.s.acquires.complete(a.seq)
	switch r := reply.GetAcquire(); {
	case r.GetGranted() && a.provisional() && a.token == 0:
		a.confirm(r)
	case r.GetGranted():
		a.onGranted(r, at.sentAt)
	case r.GetQueued():
		a.onQueued(c, at, r, reply.More)
	default:
		c.unresolved--
		a.onBusy(r)
	}
}

// onBusy ends a try. A claim cannot queue, so a claim that wants to wait tries again with a new seq (H8).
func (a acquireOp) onBusy(r *lockv1.AcquireResponse) {
	if !a.req.Wait || a.req.Options.GetClaim() == 0 {
		a.report(Result{Kind: ResultBusy, Holders: r.GetHolders(), Reservation: r.GetReservation(),
			Paused: r.GetPaused()})
		a.cancel()
		return
	}
	a.report(Result{Kind: ResultQueued, Seq: a.seq, Holders: r.GetHolders(), Reservation: r.GetReservation()})
	if a.mayExist() {
		a.startAgain()
	} else {
		a.dropSeq()
		a.restart()
	}
}

func (a acquireOp) onQueued(c *call, at *attempt, r *lockv1.AcquireResponse, more bool) {
	if paused := r.Paused != ""; a.lease.tag == "" || paused != a.paused {
		a.paused = paused
		a.report(Result{Kind: ResultQueued, Seq: a.seq, Position: r.Position, Holders: r.Holders,
			Reservation: r.Reservation, Paused: r.Paused})
	}
	a.join(a.s.leases.received(r.Tag))
	if more {
		c.hold(at, a.s.cfg.renewInterval())
	} else if at == c.latest {
		c.reset()
		c.attempt(nil) // a poll takes no slot
	}
}

func (a acquireOp) onFailure(c *call, f failure) (retry bool) {
	switch f.reason() {
	case reason.HoldEnded, reason.StaleRequest, reason.Cancelled:
		if !f.transient() {
			a.startAgain()
			return false
		}
	case reason.SessionEnded: // a close, as by a copy of the process, leaves the holds in the other shards (H8)
		if actor := f.Detail.Actor; actor != "" {
			a.s.endRevoked(actor, f.Detail.Comment)
			return false
		}
	}
	impatient := !a.req.Wait && f.endsTry(c.failures)
	denied := a.lease.tag == "" && a.s.streams.deniesNewWork(f) // a wait keeps its place as long as a hold would
	if impatient || denied || !f.transient() {
		a.report(Result{Kind: ResultFailed, Failure: f.Failure})
		a.cancel()
		return false
	}
	if !f.broken {
		a.report(Result{Kind: ResultRetrying, Failure: f.Failure})
	}
	if !a.mayExist() {
		a.dropSeq()
	}
	return true
}

// Late reports whether the renewal of the hold or wait is late, as during an outage of its shard.
func (a *Acquire) Late() bool { return a.lease != nil && a.lease.late }
