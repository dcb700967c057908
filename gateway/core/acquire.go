package core

import (
	"cmp"
	"fmt"

	"github.com/mortise-lock/mortise/gateway/core/internal/timer"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc/codes"
)

// acquireCall is an Acquire call in progress.
type acquireCall struct {
	*call
	sessions *sessionTable
	op       *op
	cancel   *op // sent at the soft deadline; the call's response waits for it

	queued      bool            // a shard has reported the acquire as waiting
	waiting     *nodev1.Waiting // the latest such report
	tag         tag             // from the latest report of the wait or the hold
	pollEnd     Time
	pollTimer   timer.Timer // responds to a poll that is still queued
	repeatTimer timer.Timer // see repeat

	grant        *nodev1.Granted
	leaseEnd     Time         // of the grant
	confirmation *holdChecker // see confirmLease
	confirmTimer timer.Timer
}

// acquireKey identifies an acquire across the caller's retries.
type acquireKey struct {
	session shard.SessionID
	id      acquireID
	nonce   uint64 // copies of a client use the same IDs
}

// identifyAcquire gives a request ID to an acquire whose caller has chosen nothing by which to repeat it (G8).
func (cl *call) identifyAcquire(r *lockv1.AcquireRequest) {
	if r.RequestId == "" && r.Seq == 0 && (r.Token == nil || !isFastCall(r)) {
		r.RequestId, cl.generatedID = fmt.Sprintf("%016x%016x", cl.cfg.Random(), cl.cfg.Random()|1), true
	}
}

// mayRepeatAcquire reports whether the call is an acquire that may already hold or wait.
func (cl *call) mayRepeatAcquire() bool {
	_, ok := cl.Request.(*lockv1.AcquireRequest)
	return ok && !cl.IsNewAcquire()
}

func (t *sessionTable) acquire(cl *call, r *lockv1.AcquireRequest) *lockv1.Failure {
	params, badParams := checkAcquire(r)
	id, badID := checkAcquireID(r.Seq, r.FirstIncompleteSeq, r.RequestId)
	if f := cmp.Or(cl.badSession, badParams, badID, checkNonce(r.Nonce, r.Seq)); f != nil {
		return f
	}
	if r.TtlMs != nil {
		return invalid("ttl_ms", "is for the fast tier only; a strict lock uses its session's TTL")
	}
	if params.poll && cl.generatedID {
		return invalid("request_id", "is required with poll, unless seq is set")
	}
	if cl.OverQuota != nil && cl.IsNewAcquire() {
		return cl.OverQuota
	}
	key := acquireKey{cl.session.Session, id, r.Nonce}
	// A retry replaces the earlier call, because the shard reports a grant only to the latest request.
	earlier := t.acquires[key]
	if earlier != nil {
		field := "request_id"
		if id.seq != 0 {
			field = "seq"
		}
		if !earlier.op.params.matches(params) {
			return fail(codes.InvalidArgument, reason.RequestIDReused, field, "must not be used for two acquires",
				field+" is in use by an acquire with different parameters (name, mode, permits, limit, "+
					"poll, provisional, wait_ms without poll, or an option of the hold such as lock_delay_ms)")
		}
		earlier.fail(fail(codes.Aborted, reason.CallSuperseded, field, "",
			"a newer call with the same "+field+" replaced this one and will receive the result"))
	}
	o := t.newOp(opAcquire, cl.account, r.Name, cl.session, id)
	a := &acquireCall{call: cl, sessions: t, op: o,
		pollEnd: min(cl.arrived+fromMillis(params.waitMS), cl.softDeadline)}
	o.params, o.firstIncompleteSeq, o.call, o.acquire = params, r.FirstIncompleteSeq, cl, a
	o.token, o.Msg.OverQuota, o.Ambiguous = r.GetToken(), cl.OverQuota, earlier != nil
	if o.params.options.IsClaim() {
		o.Msg.OtherOwners = cl.OtherOwners
	}
	o.nonce, o.FailFast, o.Origin = r.Nonce, cl.FailFast, cl.origin()
	cl.timer.Fire, cl.onShutdown, cl.cleanup = a.onDeadline, a.onShutdown, a.stop
	if cl.generatedID {
		cl.onAbandon = func(bool) { a.abandon() }
	}
	t.acquires[key] = a
	t.timers.Set(&cl.timer, cl.softDeadline)
	o.submit()
	return nil
}

// onShutdown fails an acquire that waits. It also cancels an acquire with a gateway-generated request ID while the node
// streams are still open, because its caller could not cancel it later.
func (a *acquireCall) onShutdown() {
	if a.generatedID || a.queued && a.grant == nil {
		a.abort(shuttingDown())
	}
}

// stop releases the resources of a completed call.
func (a *acquireCall) stop() {
	a.timers.Stop(&a.pollTimer)
	a.timers.Stop(&a.repeatTimer)
	a.timers.Stop(&a.confirmTimer)
	a.confirmation.stop()
	a.op.drop()
	if a.cancel != nil {
		a.cancel.drop()
	}
	delete(a.sessions.acquires, acquireKey{a.op.session.Session, a.op.id, a.op.nonce})
}

func (a *acquireCall) onResult(result *nodev1.AcquireResult) {
	switch state := result.GetState().(type) {
	case *nodev1.AcquireResult_Waiting:
		a.onQueued(state.Waiting)
	case *nodev1.AcquireResult_Granted:
		a.onGranted(state.Granted)
	case *nodev1.AcquireResult_Ended:
		a.onEnded(state.Ended)
	default:
		a.fail(unexpectedAcquireResult())
	}
}

// onEnded handles a final result other than a grant.
func (a *acquireCall) onEnded(e *nodev1.Ended) {
	switch e.Reason {
	case nodev1.EndReason_END_REASON_BUSY, nodev1.EndReason_END_REASON_WAIT_TIMEOUT:
		a.respond(&lockv1.AcquireResponse{
			Holders: e.Holders, Reservation: e.Reservation, Paused: a.paused(e.Paused), Fenced: true,
		}, nil)
	case nodev1.EndReason_END_REASON_CANCELLED:
		a.fail(fail(codes.Aborted, reason.Cancelled, "", "",
			"this acquire was cancelled; retry with a new seq or request_id"))
	case nodev1.EndReason_END_REASON_HOLD_ENDED: // after a recovery the hold remains, and needs a cancel (G8)
		a.abort(fail(codes.FailedPrecondition, reason.HoldEnded, "", "",
			"this acquire was granted, but the hold has since ended or predates a recovery; "+
				"cancel the acquire, and retry with a new seq or request_id"))
	case nodev1.EndReason_END_REASON_REGISTRATION_ENDED:
		a.op.submit() // the shard then decides whether the session may register again
	default:
		a.fail(unexpectedAcquireResult())
	}
}

func (a *acquireCall) onQueued(e *nodev1.Waiting) {
	previous := a.tag
	a.queued, a.waiting = true, e
	a.tag = tag{shard.ID(e.Shard), e.Registration, e.Epoch}
	a.repeatTimer.Fire = a.repeat
	a.timers.After(&a.repeatTimer, renewalInterval(a.op.session.TTL))
	if a.op.params.poll {
		a.pollTimer.Fire = a.endPoll
		a.timers.Set(&a.pollTimer, a.pollEnd)
		if a.tag != previous && a.now() < a.pollEnd {
			a.stream.reply(Reply{Call: a.Call, Response: a.queuedResponse(), More: true})
		}
	}
	if a.stopping {
		a.onShutdown()
	}
	if !a.mayWait() {
		a.postpone()
	}
}

// postpone ends a call for whose wait the gateway has no room (G16). The acquire stays queued. The caller is told to
// repeat it after about the time of a poll, because a final "queued" reply would make the caller poll again at once.
// The failure does not delay the caller's other calls, because the interim reply has freed its slot (H8).
func (a *acquireCall) postpone() {
	if a.op.params.poll && a.now() >= a.pollEnd {
		a.endPoll()
		return
	}
	f := ambiguousAcquire(LimitReached(a.pools.calls.limit, int(a.pools.calls.Capacity)))
	delay := min(max(a.pollEnd-a.now(), 0), renewalInterval(a.op.session.TTL))
	f.Detail.RetryAfterMs = max(f.Detail.RetryAfterMs, millis(delay))
	a.fail(f)
}

func (a *acquireCall) queuedResponse() *lockv1.AcquireResponse {
	return &lockv1.AcquireResponse{
		Queued: true, Tag: a.tag.String(), Fenced: true, Paused: a.paused(a.waiting.GetPaused()),
		Holders: a.waiting.GetHolders(), Position: a.waiting.GetPosition(), Reservation: a.waiting.GetReservation(),
	}
}

// paused returns a shard's explanation of a limit of 0, if limits apply to the acquire.
func (a *acquireCall) paused(text string) string {
	if a.op.params.mode != lockv1.Mode_MODE_COUNTED {
		return ""
	}
	return text
}

// repeat resends a queued acquire, which renews its registration (T9). The shard's response restarts the timer.
func (a *acquireCall) repeat() {
	o := a.op
	if o.done || o.withdrawn != nil {
		return
	}
	if o.params.poll { // the repeat must not postpone the timeout of an abandoned poll
		if a.pollEnd-a.now() < waitRetryInterval(o.session.TTL) {
			return
		}
		o.params.waitMS = millis(a.pollEnd - a.now())
		o.build()
	}
	// RefreshWait does nothing while the shard backs off.
	a.timers.After(&a.repeatTimer, waitRetryInterval(o.session.TTL))
	o.RefreshWait()
}

// endPoll responds to a polling call that its acquire is still queued. It does nothing while the acquire is
// being resent, because that attempt may collect a grant, which the call must then return.
func (a *acquireCall) endPoll() {
	if a.op.Waiting && a.op.InFlight() {
		a.respond(a.queuedResponse(), nil)
	}
}

func (a *acquireCall) onGranted(grant *nodev1.Granted) {
	o := a.op
	if o.params.poll && o.id.seq == 0 && o.Waiting {
		o.Ambiguous = true // a grant to a queued poll is uncollected until the request is repeated
		o.submit()
		return
	}
	o.done, a.grant = true, grant
	a.tag, a.leaseEnd = tag{shard.ID(grant.Shard), grant.Registration, grant.Epoch}, a.arrived+fromMillis(grant.LeaseMs)
	if a.leaseEnd-a.now() >= minGrantLease(o.session.TTL) || a.now() >= a.softDeadline {
		a.respondWithGrant()
	} else {
		a.confirmLease()
	}
}

// confirmLease obtains a longer lease for the grant, and then responds. If the acquire had to wait, the
// client may have stalled in the meantime, and the gateway must not keep its other holds alive. A registration
// with other holds is then not renewed, and the grant gets the lease that remains from the client's own
// KeepAlives.
func (a *acquireCall) confirmLease() {
	p := newHoldChecker(a.call, a.op.session.Session)
	if a.queued {
		p.renewal = nodev1.CheckRenewal_CHECK_RENEWAL_UNLESS_HOLDING
	}
	hold := &namedHold{HoldRef: &lockv1.HoldRef{Name: a.op.Name, Token: a.grant.Token}}
	p.onResponse = func() {
		switch {
		case len(p.awaited()) > 0:
		case hold.result.GetState() == lockv1.HoldState_HOLD_STATE_LOST, hold.result.GetRecovered():
			a.onEnded(&nodev1.Ended{Reason: nodev1.EndReason_END_REASON_HOLD_ENDED})
		case hold.result.GetState() == lockv1.HoldState_HOLD_STATE_HELD:
			a.tag, a.leaseEnd = hold.tag, max(a.leaseEnd, hold.leaseEnd)
			a.respondWithGrant()
		default:
			a.respondWithGrant()
		}
	}
	a.confirmation, a.confirmTimer.Fire = p, a.respondWithGrant
	a.timers.After(&a.confirmTimer, renewalTimeout(a.op.session.TTL))
	p.name(a.tag.shard, []*namedHold{hold}, 0)
}

// respondWithGrant returns the grant to the caller, unless its confirmed lease has already run out.
func (a *acquireCall) respondWithGrant() {
	if a.leaseEnd > a.now() {
		a.respond(&lockv1.AcquireResponse{
			Granted: true, Token: a.grant.Token, Tag: a.tag.String(), Fenced: true,
			LeaseForMs: millis(a.leaseEnd - a.arrived), Reservation: a.grant.Reservation,
		}, nil)
		return
	}
	advice := "retry with the same seq or request_id, or cancel the acquire"
	if a.generatedID {
		advice = "the gateway is releasing it"
	}
	a.abort(fail(codes.Unavailable, reason.LeaseUnconfirmed, "", "",
		"the lock was granted, but its lease could not be confirmed in time; "+advice))
}

// onDeadline runs at the soft deadline and again at the final one. In between, it tries to cancel an ungranted acquire
// with a gateway-generated request ID, so that the caller gets a definite result.
func (a *acquireCall) onDeadline() {
	if f := a.op.QueueFailure(); f != nil && !a.mayHaveReachedShard() {
		a.fail(f)
		return
	}
	if a.now() >= a.deadline {
		a.abandon()
		a.fail(timeoutFailure(a.op))
		return
	}
	a.timers.Set(&a.timer, a.deadline)
	switch {
	case a.grant != nil:
		a.respondWithGrant()
	case !a.generatedID: // only the caller may cancel (G8)
	case !a.mayHaveReachedShard():
		a.fail(timeoutFailure(a.op))
	default:
		a.cancel = a.replaceWithCancel()
		a.cancel.submit()
	}
}

// mayHaveReachedShard reports whether the acquire may hold or wait, now or later.
func (a *acquireCall) mayHaveReachedShard() bool {
	return a.op.Ambiguous || a.op.Sent() || a.queued || a.grant != nil
}

// replaceWithCancel drops the acquire operation and returns an unsubmitted cancel with the same route.
func (a *acquireCall) replaceWithCancel() *op {
	o := a.sessions.newOp(opCancel, a.account, a.op.Name, a.op.session, a.op.id)
	o.Redirect, o.call, o.acquire = a.op.Redirect, a.call, a
	a.op.drop()
	return o
}

// onCancelled responds once the cancel sent at the soft deadline has taken effect.
func (a *acquireCall) onCancelled() {
	if a.queued {
		w := a.waiting
		a.respond(&lockv1.AcquireResponse{
			Holders: w.Holders, Reservation: w.Reservation, Paused: a.paused(w.Paused), Fenced: true,
		}, nil)
	} else {
		a.fail(timeoutFailure(a.op, a.cancel))
	}
}

// abort fails an acquire that may be queued or granted.
func (a *acquireCall) abort(f *lockv1.Failure) {
	a.abandon()
	a.fail(f)
}

// abandon cancels the acquire in the background if it has a gateway-generated request ID and may have reached a shard
// (G8). The call must be completed next.
func (a *acquireCall) abandon() {
	if a.cancel != nil && !a.cancel.done {
		a.cancel.moveToBackground()
		a.cancel = nil
	} else if a.cancel == nil && a.generatedID && a.mayHaveReachedShard() {
		o := a.replaceWithCancel()
		o.moveToBackground()
		o.submit()
	}
}
