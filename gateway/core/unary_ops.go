package core

import (
	"cmp"
	"slices"
	"time"

	"github.com/mortise-lock/mortise/gateway/core/internal/route"
	"github.com/mortise-lock/mortise/gateway/core/internal/timer"
	"github.com/mortise-lock/mortise/placement/tenancy/share"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
)

// unaryOp is an operation of a unary session.
type unaryOp struct {
	op
	sess      *unarySession
	requestID []byte       // of the acquire; nil if a release does not supply it
	call      *call        // nil for a background cancel
	acquire   *acquireCall // set if call is an Acquire, even if this operation cancels it

	// check is the latest probe or link update made for this operation.
	check *route.RPC
	// admitted is the shard in which the operation may register the session (G10), or 0.
	admitted shard.ID
	// knownEnded is an ended registration under which the operation was sent deliberately, to obtain a redirect.
	knownEnded *registration
	// withdrawn is set once an ambiguous acquire has been replaced by a Cancel. It is the failure to report afterwards.
	withdrawn *lockv1.Failure

	background      bool
	backgroundTimer timer.Timer
}

func (s *unarySession) newOp(kind opKind, name string, requestID []byte) *unaryOp {
	o := &unaryOp{op: op{kind: kind}, sess: s, requestID: requestID}
	o.Owner, o.Name = o, name
	return o
}

// parseOp validates the session token and request ID of a cancel or release. A release may omit the request ID.
func (t *unaryTable) parseOp(kind opKind, account, name, token, requestID string) (*unaryOp, *lockv1.Failure) {
	id, f := t.verify(token)
	var rawID []byte
	if f == nil && (kind == opCancel || requestID != "") {
		rawID, f = checkRequestID(requestID)
	}
	if f != nil {
		return nil, f
	}
	return t.session(id, account).newOp(kind, name, rawID), nil
}

func (t *unaryTable) release(cl *call, r *lockv1.ReleaseRequest) *lockv1.Failure {
	if f := cmp.Or(checkName(r.Name), checkToken(r.Token)); f != nil {
		return f
	}
	o, f := t.parseOp(opRelease, cl.account, r.Name, r.SessionId, r.RequestId)
	if f == nil {
		o.token = r.Token
		o.serve(cl)
	}
	return f
}

func (t *unaryTable) cancel(cl *call, r *lockv1.CancelRequest) *lockv1.Failure {
	if f := checkName(r.Name); f != nil {
		return f
	}
	o, f := t.parseOp(opCancel, cl.account, r.Name, r.SessionId, r.RequestId)
	if f != nil {
		return f
	}
	cl.onDisconnect = func() {
		// Finishing the cancel is best effort: the caller got no acknowledgement and is expected to retry.
		if p := &t.pools.calls; share.Admits(p.UsedBy(cl.account), 1, p.Capacity-p.Used()) {
			o.moveToBackground()
		}
	}
	o.serve(cl)
	return nil
}

// cancelUndelivered cancels an acquire whose response could not be written (G8).
func (t *unaryTable) cancelUndelivered(r *lockv1.AcquireRequest, account string) {
	if o, f := t.parseOp(opCancel, account, r.Name, r.SessionId, r.RequestId); f == nil {
		o.moveToBackground()
		o.submit()
	}
}

// serve submits the operation of a Release or Cancel call.
func (o *unaryOp) serve(cl *call) {
	o.call, cl.timer.Fire = cl, func() { cl.fail(timeoutFailure(o)) }
	o.Msg.OverQuota = cl.overQuota
	o.sess.opCalls++
	cl.cleanup = func() {
		o.sess.opCalls--
		if !o.background {
			o.drop()
		}
	}
	o.submit()
}

// moveToBackground detaches a cancel from its call and bounds the time for which it is retried (G8). It counts as
// a call meanwhile, so it displaces new acquires of its account but no upkeep.
func (o *unaryOp) moveToBackground() {
	o.call, o.acquire, o.background, o.backgroundTimer.Fire = nil, nil, true, o.drop
	o.sess.pools.calls.Charge(o.sess.account, 1)
	o.sess.timers.After(&o.backgroundTimer, 2*o.sess.ttl+time.Minute)
}

// drop ends the operation without responding to its call. It is idempotent.
func (o *unaryOp) drop() {
	o.done = true
	o.Stop()
	o.check.Stop()
	if o.background {
		o.background = false
		o.sess.pools.calls.Charge(o.sess.account, -1)
		o.sess.timers.Stop(&o.backgroundTimer)
	}
	if o.reg != nil {
		o.reg.queue = slices.DeleteFunc(o.reg.queue, func(queued operation) bool { return queued == o })
	}
	o.sess.routes.DropUnrouted(func(w route.Rerouter) bool { return w == o })
}

func (o *unaryOp) submit() {
	if !o.sess.resolve(o.sess.routes, &o.op) {
		return
	}
	switch g := o.reg; {
	case g.state == regLive:
		o.send()
	case g.state == regNone && o.admitted != g.shard.ID:
		o.admit()
	default:
		if g.queue = append(g.queue, o); g.state == regNone {
			g.register(false, onUnaryRegisterResponse)
		}
	}
}

func onUnaryRegisterResponse(q *regRequest, resp *nodev1.Response) {
	if resp.Failure != nil {
		q.fail(resp.Failure)
	} else if g, result := q.reg, resp.GetRegister(); result != nil && g.state == regRegistering {
		g.num, g.state = result.Registration, regLive
		g.drainQueue(operation.send)
	}
}

// resubmit submits the operation again, forgetting its registration and its permission to register
// (o.admitted).
func (o *unaryOp) resubmit() {
	o.admitted, o.done, o.reg = 0, false, nil
	o.submit()
}

// admit prepares an operation for a shard in which this gateway knows no registration of the session. Before
// the session may register there, its root shard must link to that shard (G10).
func (o *unaryOp) admit() {
	s, sh := o.sess, o.reg.shard
	o.admitted = 0
	register := func(Time) {
		o.admitted = sh.ID
		o.submit()
	}
	if o.kind == opAcquire {
		o.link(nodev1.LinkOp_LINK_OP_ADD, register)
		return
	}
	// Releases and cancels must also work while the root shard is unreachable, or after the session has ended there.
	o.check = s.call(sh.ID, probeRequest(&nodev1.Probe{SessionId: s.id[:]}), func(resp *nodev1.Response) {
		switch p := resp.GetProbe(); {
		case p.GetRegistration() != 0:
			if g := s.findOrAdd(sh); g.state == regNone {
				g.state, g.num = regLive, p.Registration
			}
			o.submit()
		case p.GetEnded() != nil && p.Ended.Reason != lockv1.LostReason_LOST_REASON_IDLE:
			// The session cannot register here again, but the lock may have migrated before the registration ended. In
			// that case the shard responds with MOVED to a request under the old number.
			o.reg = &registration{sess: &s.session, shard: sh, state: regEnded, num: p.Ended.Registration}
			o.knownEnded = o.reg
			o.send()
		case s.root == Root{}: // a stream session has no links
			register(0)
		default:
			o.link(nodev1.LinkOp_LINK_OP_ADD, register)
		}
	})
}

// link adds or activates the root shard's link to the operation's shard, and rejects the operation if that
// fails. On success, the callback receives a lower bound of the root registration's deadline.
func (o *unaryOp) link(change nodev1.LinkOp, done func(rootDeadline Time)) {
	s, sentAt := o.sess, o.sess.now()
	o.check.Stop()
	msg := s.linkRequest(&nodev1.LinkUpdate{Shard: uint32(o.reg.shard.ID), Op: change})
	o.check = s.call(s.root.Shard, msg, func(resp *nodev1.Response) {
		f := resp.Failure
		if reason.Of(f) == reason.SessionEnded {
			s.ended = f
		}
		switch {
		case f == nil:
			done(sentAt + fromMillis(resp.GetUpdateLinks().GetLeaseMs()))
		case o.kind == opAcquire:
			o.acquire.abort(f)
		default:
			o.reject(f)
		}
	})
}

func (o *unaryOp) send() {
	if o.withdrawn != nil {
		o.start(opCancel, 0, o.requestID)
	} else {
		o.start(o.kind, 0, o.requestID)
	}
}

func (o *unaryOp) Reroute() {
	if !o.done {
		o.submit()
	}
}

// OnFrozen does nothing: a unary session discovers migrations when it next probes its shards; see [sweep].
func (o *unaryOp) OnFrozen(shard.ID) {}

// OnRetryNotAdmitted cancels an acquire that has a gateway-generated request ID before it reports f. With a
// caller-supplied ID it reports the acquire as ambiguous, and the caller must retry or cancel it (G8).
func (o *unaryOp) OnRetryNotAdmitted(f *lockv1.Failure) bool {
	if o.kind != opAcquire {
		return false
	}
	if o.withdrawn != nil { // the cancel was rejected too
		o.acquire.abort(o.withdrawn)
	} else if o.acquire.generatedID {
		o.withdrawn, o.Msg.OverQuota = f, nil
		o.encode(opCancel, 0, o.requestID)
		o.Resend()
	} else {
		o.reject(ambiguousAcquire(f))
	}
	return true
}

func (o *unaryOp) OnResponse(resp *nodev1.Response) {
	switch f := resp.Failure; {
	case o.done:
	case isRegistrationGone(f):
		o.endRegistration()
	case o.withdrawn != nil && !isOldStreamGen(f):
		o.reject(o.withdrawn)
	case f != nil:
		o.reject(f)
	case o.kind == opAcquire:
		o.acquire.onResult(resp.GetAcquire())
	case o.kind == opCancel:
		o.completeCancel()
	default:
		o.call.respond(&lockv1.ReleaseResponse{}, nil)
		if !o.reg.shard.Local && o.sess.root != (Root{}) {
			// Deactivate the link while the remote region is reachable, so that later renewals do not depend on it.
			w := o.sess.newSweep(readOnly)
			w.start()
			w.detach()
		}
	}
}

func (o *unaryOp) completeCancel() {
	o.drop()
	if o.acquire != nil {
		o.acquire.onCancelled()
	} else {
		o.call.respond(&lockv1.CancelResponse{}, nil)
	}
}

func (o *unaryOp) reject(f *lockv1.Failure) {
	switch cause := reason.Of(f); {
	case o.done:
	case cause == reason.SessionEnded && o.kind != opAcquire && o.admitted != 0:
		o.resubmit() // a registration ended between the probe and the Register
	case cause == reason.SessionEnded && o.kind == opCancel && o.acquire != nil:
		o.completeCancel() // the request ID is gateway-generated, so no other gateway can retry the acquire
	case o.kind == opRelease && o.requestID == nil && alreadyReleased(&o.Request, f):
		o.call.respond(&lockv1.ReleaseResponse{}, nil)
	case cause == reason.TokenNotCurrent && o.kind == opRelease && o.retried && o.Redirect.To == 0:
		o.call.fail(cmp.Or(o.sess.ended, registrationEnded())) // the hold ended with the previous registration
	case o.kind == opAcquire && o.Ambiguous && o.withdrawn == nil:
		o.acquire.abort(f) // an earlier attempt may wait in a shard to which the lock has migrated (G8)
	case o.background && cause == reason.MemoryLow: // its acquire may arrive after the shortage (G8)
		o.sess.timers.After(&timer.Timer{Fire: o.Reroute}, time.Second)
	default:
		o.drop()
		o.call.fail(f)
	}
}

// endRegistration handles a response that reports the end of the operation's registration.
func (o *unaryOp) endRegistration() {
	if o.reg.num == o.regNum {
		o.reg.end(nil)
	}
	if !o.done {
		o.onRegistrationEnded()
	}
}

// onRegistrationEnded resubmits the operation if the cached registration number may merely have been stale,
// and otherwise completes it.
func (o *unaryOp) onRegistrationEnded() {
	switch {
	case o.kind == opAcquire && !o.acquire.queued && !o.retried:
		// A shard lets a unary session register again only if the previous registration was dropped as idle. In that
		// case no earlier attempt of this acquire had any effect.
		o.retried = true
		o.resubmit()
	case o.kind != opAcquire && o.reg != o.knownEnded:
		// Another gateway may have registered the session again and acquired the lock. A probe finds the current
		// number.
		o.retried = true
		o.resubmit()
	case o.kind == opCancel:
		o.completeCancel()
	default:
		o.call.fail(cmp.Or(o.sess.ended, registrationEnded()))
	}
}

// timeoutFailure explains why the operations of a call did not complete in time. Nil entries are skipped.
func timeoutFailure(ops ...*unaryOp) *lockv1.Failure {
	var unreachable *lockv1.Failure
	for _, o := range ops {
		switch {
		case o == nil:
		case o.check.Pending():
			return o.sess.routes.Unreachable(o.check.Target)
		case o.reg != nil && o.Frozen:
			return o.reg.shard.TimeoutFailure(&o.Request)
		case o.reg != nil && unreachable == nil:
			unreachable = o.sess.routes.Unreachable(o.reg.shard.ID)
		}
	}
	return cmp.Or(unreachable, route.NoMap())
}
