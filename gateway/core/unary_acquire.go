package core

import (
	"cmp"
	"maps"
	"slices"

	"github.com/mortise-lock/mortise/gateway/core/internal/timer"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc/codes"
)

// acquireCall is a unary Acquire call in progress.
type acquireCall struct {
	*call
	sess        *unarySession
	key         acquireKey
	generatedID bool // the caller supplied no request ID, so only this gateway can cancel the acquire (G8)
	op          *unaryOp
	cancel      *unaryOp // sent at the soft deadline; the call's response waits for it

	queued    bool             // a shard has reported the acquire as waiting
	holders   []*lockv1.Holder // from the latest such report
	pollTimer timer.Timer      // responds to a poll that is still queued

	grant    *lockv1.GrantedEvent
	leaseEnd Time   // end of the grant's lease; set once the root shard's link to the lock's shard is active
	sweep    *sweep // see confirmLease
}

// acquireKey identifies a unary acquire across the caller's retries.
type acquireKey struct {
	session   shard.SessionID
	requestID [16]byte
}

func (t *unaryTable) acquire(cl *call, r *lockv1.AcquireRequest, generatedID bool) *lockv1.Failure {
	id, badSession := t.verifyUnary(r.SessionId)
	params, badParams := checkAcquire(r, r.Permits, r.Limit)
	requestID, badID := checkRequestID(r.RequestId)
	if f := cmp.Or(badSession, badParams, badID); f != nil {
		return f
	}
	if r.TtlMs != nil {
		return invalid("ttl_ms", "is for the fast tier only; a strict lock uses its session's TTL")
	}
	s := t.session(id, cl.account)
	if params.poll = r.Poll; params.poll && generatedID {
		return invalid("request_id", "is required with poll")
	}
	if s.ended != nil {
		return s.ended
	}
	if generatedID { // a caller-supplied ID may belong to an acquire that was already proposed, which must not be shed
		if f := t.shed(cl.account, r.Name); f != nil {
			return f
		}
	}
	key := acquireKey{s.id, [16]byte(requestID)}
	// A retry replaces the earlier call, because the shard reports a grant only to the latest request.
	earlier := t.acquires[key]
	if earlier != nil {
		if !earlier.op.params.matches(params) {
			return fail(codes.InvalidArgument, reason.RequestIDReused, "request_id",
				"must not be used for two acquires",
				"request_id is in use by an acquire with different parameters (name, mode, permits, limit, wait_ms, "+
					"lock_delay_ms, poll, value, min_hold_ms)")
		}
		earlier.fail(fail(codes.Aborted, reason.CallSuperseded, "request_id", "",
			"a newer call with the same request_id replaced this one and will receive the result"))
	}
	a := &acquireCall{call: cl, sess: s, key: key, generatedID: generatedID, op: s.newOp(opAcquire, r.Name, requestID)}
	a.op.params, a.op.call, a.op.acquire = params, cl, a
	a.op.Msg.OverQuota, a.op.Ambiguous = cl.overQuota, earlier != nil
	cl.timer.Fire, cl.onDisconnect, cl.cleanup = a.onDeadline, a.abandon, a.stop
	t.acquires[key], s.acquires = a, append(s.acquires, a)
	if !s.renewTimer.Active() { // reaching the queue takes several commits, which may outlast a short TTL
		t.timers.After(&s.renewTimer, s.ttl/10)
	}
	t.timers.Set(&cl.timer, cl.softDeadline)
	a.op.submit()
	return nil
}

// shutdown cancels the acquires with gateway-generated request IDs while the node streams are still open. Their callers
// could not cancel them later.
func (t *unaryTable) shutdown() {
	byID := func(a, b *acquireCall) int { return cmp.Compare(a.id, b.id) }
	for _, a := range slices.SortedFunc(maps.Values(t.acquires), byID) {
		if a.generatedID {
			a.abort(shuttingDown())
		}
	}
}

// stop releases the resources of a completed call.
func (a *acquireCall) stop() {
	a.timers.Stop(&a.pollTimer)
	a.sweep.detach()
	a.op.drop()
	if a.cancel != nil {
		a.cancel.drop()
	}
	delete(a.sess.table.acquires, a.key)
	a.sess.acquires = slices.DeleteFunc(a.sess.acquires, func(other *acquireCall) bool { return other == a })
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
func (a *acquireCall) onEnded(e *lockv1.EndedEvent) {
	switch e.Reason {
	case lockv1.EndReason_END_REASON_BUSY, lockv1.EndReason_END_REASON_WAIT_TIMEOUT:
		a.respond(&lockv1.AcquireResponse{Holders: e.Holders, Fenced: true}, nil)
	case lockv1.EndReason_END_REASON_CANCELLED:
		a.fail(fail(codes.Aborted, reason.Cancelled, "request_id", "",
			"this acquire was cancelled; retry with a new request_id"))
	case lockv1.EndReason_END_REASON_HOLD_ENDED:
		a.fail(fail(codes.FailedPrecondition, reason.HoldEnded, "request_id", "",
			"this acquire was granted, but the hold has since ended; retry with a new request_id"))
	case lockv1.EndReason_END_REASON_REGISTRATION_ENDED:
		a.op.endRegistration()
	default:
		a.fail(cmp.Or(e.Failure, fail(codes.Internal, reason.Internal, "", "",
			"the shard rejected the acquire without a reason")))
	}
}

// onQueued activates the root shard's link to the lock's shard, so that renewals and CloseSession reach the
// wait.
func (a *acquireCall) onQueued(e *lockv1.WaitingEvent) {
	a.queued, a.holders = true, e.Holders
	a.op.link(nodev1.LinkOp_LINK_OP_ACTIVATE, func(Time) {
		a.sess.renewWhileWaiting()
		if a.op.params.poll {
			a.pollTimer.Fire = a.endPoll
			a.timers.Set(&a.pollTimer, min(a.arrived+fromMillis(a.op.params.waitMS), a.softDeadline))
		}
	})
}

// endPoll responds to a polling call that its acquire is still queued. It does nothing while the acquire is
// being resent, because that attempt may collect a grant, which the call must then return.
func (a *acquireCall) endPoll() {
	if a.op.Waiting && a.op.InFlight() {
		a.respond(&lockv1.AcquireResponse{Queued: true, Holders: a.holders, Fenced: true}, nil)
	}
}

// onGranted activates the root shard's link to the lock's shard before the caller learns of the grant, so
// that every later KeepAlive renews the hold.
func (a *acquireCall) onGranted(grant *lockv1.GrantedEvent) {
	o := a.op
	o.check.Stop()
	if o.params.poll && o.Waiting {
		o.Ambiguous = true // a grant to a queued poll is provisional until a repeated request collects it
		o.submit()
		return
	}
	o.done, a.grant = true, grant
	o.link(nodev1.LinkOp_LINK_OP_ACTIVATE, func(rootDeadline Time) {
		a.leaseEnd = min(a.arrived+fromMillis(grant.LeaseMs), rootDeadline)
		if a.leaseEnd-a.now() >= a.sess.ttl/2 || a.now() >= a.softDeadline {
			a.respondWithGrant()
		} else {
			a.confirmLease()
		}
	})
}

// confirmLease obtains a longer lease for the grant, and then responds. If the acquire had to wait, the
// client may have stalled in the meantime, and the gateway must not keep its other holds alive. A session
// with other holds is then not renewed, and the grant gets the lease that remains from the client's own
// KeepAlives.
func (a *acquireCall) confirmLease() {
	s := a.sess
	w := s.newSweep(renewAlways, &lockv1.HoldRef{Name: a.op.Name, Token: a.grant.Token})
	if a.queued {
		w.mode = renewUnlessHolding
	} else {
		w.waited = a.waited
	}
	w.done = func() {
		switch hold, root := w.holds[0], w.shards[s.root.Shard]; {
		case s.ended != nil:
			a.abort(s.ended)
		case hold.state == lockv1.HoldState_HOLD_STATE_LOST:
			a.onEnded(&lockv1.EndedEvent{Reason: lockv1.EndReason_END_REASON_HOLD_ENDED})
		default:
			if hold.state == lockv1.HoldState_HOLD_STATE_HELD {
				a.leaseEnd = max(a.leaseEnd, w.started+fromMillis(min(hold.leaseMS, root.GetLeaseMs())))
			}
			a.respondWithGrant()
		}
	}
	a.sweep = w
	w.start()
}

// respondWithGrant returns the grant to the caller, unless its confirmed lease has already run out.
func (a *acquireCall) respondWithGrant() {
	if a.leaseEnd > a.now() {
		a.respond(&lockv1.AcquireResponse{
			Granted: true, Token: a.grant.Token, Fenced: true, LeaseForMs: millis(a.leaseEnd - a.arrived),
		}, nil)
		return
	}
	advice := "retry with the same request_id, or cancel the acquire"
	if a.generatedID {
		advice = "the gateway is releasing it"
	}
	a.abort(fail(codes.Unavailable, reason.LeaseUnconfirmed, "", "",
		"the lock was granted, but its lease could not be confirmed in time; "+advice))
}

// onDeadline runs at the soft deadline and again at the final one. In between, it tries to cancel an ungranted acquire
// with a gateway-generated request ID, so that the caller gets a definite result.
func (a *acquireCall) onDeadline() {
	if a.now() >= a.deadline {
		a.abandon()
		a.fail(timeoutFailure(a.op))
		return
	}
	a.timers.Set(&a.timer, a.deadline)
	switch {
	case a.grant != nil:
		if !a.op.check.Pending() {
			a.respondWithGrant()
		}
	case !a.generatedID: // only the caller may cancel (G8)
	case a.op.regNum == 0: // never sent, so there is nothing to cancel
		a.fail(timeoutFailure(a.op))
	default:
		a.cancel = a.replaceWithCancel()
		a.cancel.submit()
	}
}

// replaceWithCancel drops the acquire operation and returns an unsubmitted cancel with the same route.
func (a *acquireCall) replaceWithCancel() *unaryOp {
	o := a.sess.newOp(opCancel, a.op.Name, a.op.requestID)
	o.reg, o.Redirect, o.call, o.acquire = a.op.reg, a.op.Redirect, a.call, a
	a.op.drop()
	return o
}

// onCancelled responds once the cancel sent at the soft deadline has taken effect.
func (a *acquireCall) onCancelled() {
	if a.queued {
		a.respond(&lockv1.AcquireResponse{Holders: a.holders, Fenced: true}, nil)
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
	} else if a.cancel == nil && a.generatedID && a.op.regNum != 0 {
		o := a.replaceWithCancel()
		o.moveToBackground()
		o.submit()
	}
}
