package core

import (
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc/codes"
)

// acquireCall is the part of a call that only Acquire has.
type acquireCall struct {
	reqID    []byte
	ownID    bool // the caller gave no request id
	op       *op
	holders  []*lockv1.Holder
	grant    *lockv1.GrantedEvent
	leaseEnd Time  // of the grant; set once its link is active
	pollEnd  timer // answers a poll that is still queued
	cancel   *op   // given up; answered when the cancel is acknowledged
	retried  bool
}

// acquireKey tells repetitions of one unary acquire.
type acquireKey struct {
	session shard.SessionID
	id      [16]byte
}

func (cl *call) acquireKey() (k acquireKey) {
	k.session = cl.sess.id
	copy(k.id[:], cl.acquire.reqID)
	return k
}

func (c *Core) acquireUnary(cl *call, r *lockv1.AcquireRequest, ownID bool, now Time, out *Output) *lockv1.Failure {
	id, f := c.verifyUnary(r.SessionId)
	if f != nil {
		return f
	}
	p, f := checkAcquire(r, r.Permits, r.Limit)
	if f != nil {
		return f
	}
	reqID, f := checkRequestID(r.RequestId)
	if f != nil {
		return f
	}
	s, f := c.unarySession(id, now)
	if f != nil {
		return f
	}
	if p.poll = r.Poll; p.poll && ownID {
		return invalid("request_id", "must be set when poll is")
	}
	if s.over != nil {
		return s.over
	}
	if ownID { // an ID of the caller may belong to an acquire that was proposed before
		if f := c.shed(r.Name, now); f != nil {
			return f
		}
	}
	cl.sess = s
	a := &acquireCall{reqID: reqID, ownID: ownID}
	cl.acquire = a
	// A repetition takes over: the shard answers the newest request only.
	if old := c.acquiring[cl.acquireKey()]; old != nil {
		if !old.acquire.op.p.repeats(p) {
			cl.acquire = nil
			return fail(codes.InvalidArgument, reason.RequestIDReused, "request_id", "must not be used for two acquires",
				"request_id is that of an acquire in progress that asks for something else (name, mode, permits, limit, wait_ms, lock_delay_ms, poll)")
		}
		c.answer(old, nil, fail(codes.Aborted, reason.CallSuperseded, "request_id", "",
			"the same acquire was asked again, and that call gets the answer"), out)
	}
	c.acquiring[cl.acquireKey()] = cl
	s.calls = append(s.calls, cl)
	a.op = &op{kind: opAcquire, sess: s, reqID: reqID, name: r.Name, p: p, call: cl}
	cl.ops = append(cl.ops, a.op)
	if s.waitBeat.pos == 0 { // reaching the queue takes several commits, which may outlast a short TTL
		c.timers.set(&s.waitBeat, now+s.ttl/10)
	}
	c.timers.set(&cl.timer, cl.soft)
	c.submit(a.op, now, out)
	return nil
}

// unaryAnswered takes a shard's answer to an operation of a unary call.
func (c *Core) unaryAnswered(o *op, resp *nodev1.Response, now Time, out *Output) {
	cl := o.call
	if o.kind == opAcquire {
		if cl == nil || cl.ended {
			return
		}
		a := cl.acquire
		switch st := resp.GetAcquire().GetState().(type) {
		case *nodev1.AcquireResult_Waiting:
			a.holders = st.Waiting.Holders
			o.told = true
			c.acquireQueued(cl, now, out)
		case *nodev1.AcquireResult_Granted:
			c.acquireGranted(cl, st.Granted, now, out)
		case *nodev1.AcquireResult_Ended:
			o.over = true
			c.acquireEnded(cl, o, st.Ended, now, out)
		default:
			c.opRejected(o, fail(codes.Internal, reason.Internal, "", "", "the shard answered an acquire with something else"), now, out)
		}
		return
	}
	c.opDone(o)
	if cl == nil || cl.ended {
		return
	}
	switch cl.req.(type) {
	case *lockv1.ReleaseRequest:
		c.answer(cl, &lockv1.ReleaseResponse{}, nil, out)
		if !o.reg.shard.near && o.sess.home != (Home{}) {
			// Deactivate the link while the other region is reachable.
			w := &sweep{c: c, sess: o.sess, mode: readOnly}
			w.start(now, out)
			w.detach()
		}
	case *lockv1.CancelRequest:
		c.answer(cl, &lockv1.CancelResponse{}, nil, out)
	case *lockv1.AcquireRequest:
		c.acquireCancelled(cl, out)
	}
}

func (c *Core) opDone(o *op) {
	o.over = true
	o.check.stop(c)
	c.timers.stop(&o.giveUp)
	if o.behind {
		o.behind = false
		c.cancels--
	}
}

// acquireEnded: the acquire holds nothing and never will.
func (c *Core) acquireEnded(cl *call, o *op, e *lockv1.EndedEvent, now Time, out *Output) {
	switch e.Reason {
	case lockv1.EndReason_END_REASON_BUSY, lockv1.EndReason_END_REASON_WAIT_TIMEOUT:
		c.answer(cl, &lockv1.AcquireResponse{Holders: e.Holders, Fenced: true}, nil, out)
	case lockv1.EndReason_END_REASON_CANCELLED:
		c.answer(cl, nil, fail(codes.Aborted, reason.Cancelled, "request_id", "", "this acquire was cancelled; ask anew under another request_id"), out)
	case lockv1.EndReason_END_REASON_HOLD_ENDED:
		c.answer(cl, nil, fail(codes.FailedPrecondition, reason.HoldEnded, "request_id", "",
			"this acquire was granted and its hold is over; ask anew under another request_id"), out)
	case lockv1.EndReason_END_REASON_REGISTRATION_ENDED:
		if o.reg.num == o.num {
			c.endRegistration(o.reg, nil, now, out)
		}
		o.over = false
		c.unaryRegistrationGone(o, now, out)
	default:
		f := e.Failure
		if f == nil {
			f = fail(codes.Internal, reason.Internal, "", "", "the shard rejected the acquire without a reason")
		}
		c.answer(cl, nil, f, out)
	}
}

// acquireQueued activates the link to a wait's shard, so that renewals and CloseSession reach it.
func (c *Core) acquireQueued(cl *call, now Time, out *Output) {
	a := cl.acquire
	c.link(a.op, nodev1.LinkOp_LINK_OP_ACTIVATE, now, out, func(_, now Time, out *Output) {
		c.renewWaiting(cl.sess, now, out)
		if a.op.p.poll {
			a.pollEnd.fire = func(_ Time, out *Output) {
				// A resent request may collect a grant, so its response decides instead.
				if a.op.waits && a.op.node != 0 {
					c.answer(cl, &lockv1.AcquireResponse{Queued: true, Holders: a.holders, Fenced: true}, nil, out)
				}
			}
			c.timers.set(&a.pollEnd, min(cl.arrived+fromMillis(a.op.p.waitMS), cl.soft))
		}
	})
}

// acquireGranted activates the link to a grant's shard before the caller learns of the grant.
func (c *Core) acquireGranted(cl *call, grant *lockv1.GrantedEvent, now Time, out *Output) {
	a, o := cl.acquire, cl.acquire.op
	o.check.stop(c)
	if o.p.poll && o.waits && !mutantSkippedCollect {
		o.doubt = true // the grant was pushed; repeating the request collects it
		c.submit(o, now, out)
		return
	}
	o.over, a.grant = true, grant
	how := nodev1.LinkOp_LINK_OP_ACTIVATE
	if mutantInactiveLink {
		how = nodev1.LinkOp_LINK_OP_ADD
	}
	c.link(o, how, now, out, func(homeDeadline, now Time, out *Output) {
		a.leaseEnd = min(cl.arrived+fromMillis(grant.LeaseMs), homeDeadline)
		if a.leaseEnd-now >= cl.sess.ttl/2 || now >= cl.soft {
			c.answerGrant(cl, now, out)
		} else {
			c.confirmLease(cl, now, out)
		}
	})
}

// confirmLease obtains a longer lease for a grant. After a wait the client may be frozen, so the call is no reason
// to renew its other holds; the grant then gets the lease that the client's own KeepAlives have earned.
func (c *Core) confirmLease(cl *call, now Time, out *Output) {
	a, s := cl.acquire, cl.sess
	w := &sweep{c: c, sess: s, mode: renewAlways, named: []*lockv1.HoldRef{{Name: a.op.name, Token: a.grant.Token}}}
	if a.op.told {
		w.mode = renewUnlessHolding
	}
	w.done = func(now Time, out *Output) {
		hold, home := w.holds[0], w.shards[s.home.Shard]
		switch {
		case s.over != nil:
			c.failAcquire(cl, s.over, now, out)
		case hold != nil && !hold.Held:
			c.acquireEnded(cl, a.op, &lockv1.EndedEvent{Reason: lockv1.EndReason_END_REASON_HOLD_ENDED}, now, out)
		default:
			a.leaseEnd = max(a.leaseEnd, w.started+fromMillis(min(hold.GetLeaseMs(), home.GetLeaseMs())))
			c.answerGrant(cl, now, out)
		}
	}
	cl.sweep = w
	w.start(now, out)
}

func (c *Core) answerGrant(cl *call, now Time, out *Output) {
	a := cl.acquire
	if a.leaseEnd > now {
		c.answer(cl, &lockv1.AcquireResponse{Granted: true, Token: a.grant.Token, Fenced: true,
			LeaseForMs: millis(a.leaseEnd - cl.arrived)}, nil, out)
		return
	}
	rest := "it was given back"
	if !a.ownID {
		rest = "ask again under the same request_id, or cancel it"
	}
	c.failAcquire(cl, fail(codes.Unavailable, reason.LeaseUnconfirmed, "", "",
		"the lock was granted, but its lease could not be confirmed in time; "+rest), now, out)
}

// failAcquire rejects an acquire that may be queued or granted.
func (c *Core) failAcquire(cl *call, f *lockv1.Failure, now Time, out *Output) {
	c.abandonAcquire(cl, now, out)
	c.answer(cl, nil, f, out)
}

// acquireGivenUp: no outcome until the soft limit. Cancel, then answer. An
// acquire under the caller's own request id goes on until the hard limit and is
// not cancelled (G8).
func (c *Core) acquireGivenUp(cl *call, now Time, out *Output) {
	a := cl.acquire
	c.timers.set(&cl.timer, cl.hard)
	if a.grant != nil {
		if !a.op.check.pending() {
			c.answerGrant(cl, now, out)
		}
		return
	}
	if !a.ownID {
		return
	}
	if a.op.num == 0 {
		// Never sent to any shard: there is nothing to cancel.
		c.answer(cl, nil, c.outOfTime(cl), out)
		return
	}
	a.cancel = c.cancelOf(a.op)
	a.cancel.call = cl
	cl.ops = append(cl.ops, a.cancel)
	c.dropOp(a.op)
	c.submit(a.cancel, now, out)
}

func (c *Core) cancelOf(o *op) *op {
	return &op{kind: opCancel, sess: o.sess, reqID: o.reqID, name: o.name, reg: o.reg, detour: o.detour}
}

// acquireCancelled: the given-up acquire holds nothing now.
func (c *Core) acquireCancelled(cl *call, out *Output) {
	if cl.acquire.op.told {
		c.answer(cl, &lockv1.AcquireResponse{Holders: cl.acquire.holders, Fenced: true}, nil, out)
		return
	}
	c.answer(cl, nil, c.outOfTime(cl), out)
}

// abandonAcquire makes sure, in the background, that the acquire holds nothing;
// not where the caller named the request id (G8).
func (c *Core) abandonAcquire(cl *call, now Time, out *Output) {
	a := cl.acquire
	if !a.ownID {
		return
	}
	o := a.cancel
	if o == nil {
		if a.op.num == 0 {
			return
		}
		o = c.cancelOf(a.op)
		c.dropOp(a.op)
		c.background(o, now)
		c.submit(o, now, out)
		return
	}
	if o.over {
		return
	}
	c.background(o, now)
	for i, p := range cl.ops {
		if p == o {
			cl.ops = append(cl.ops[:i], cl.ops[i+1:]...)
			break
		}
	}
}

// undelivered: the answer of an acquire could not be written.
func (c *Core) undelivered(r *lockv1.AcquireRequest, now Time, out *Output) {
	id, f := c.verify(r.SessionId)
	if f != nil {
		return
	}
	reqID, f := checkRequestID(r.RequestId)
	if f != nil {
		return
	}
	s, f := c.unarySession(id, now)
	if f != nil {
		return // it expires
	}
	o := &op{kind: opCancel, sess: s, reqID: reqID, name: r.Name}
	c.background(o, now)
	c.submit(o, now, out)
}

// unaryRejected: the shard rejected an operation for good.
func (c *Core) unaryRejected(o *op, f *lockv1.Failure, now Time, out *Output) {
	if o.kind != opAcquire && o.admitted != 0 && reason.Of(f) == reason.SessionEnded {
		c.lookAgain(o, now, out) // a registration ended between the probe and the Register
		return
	}
	cl := o.call
	c.opDone(o)
	if cl == nil || cl.ended {
		return
	}
	if o.kind == opCancel && reason.Of(f) == reason.SessionEnded && cl.acquire != nil {
		c.acquireCancelled(cl, out) // under an id of ours, which came by no other way
		return
	}
	if o.kind == opRelease && o.doubt && o.reqID == nil && reason.Of(f) == reason.TokenNotCurrent {
		// It may have been this very release, sent twice, that ended the hold;
		// what the caller wanted is so.
		c.answer(cl, &lockv1.ReleaseResponse{}, nil, out)
		return
	}
	if o.kind == opRelease && o.retried && o.to == 0 && reason.Of(f) == reason.TokenNotCurrent {
		f = o.sess.ended() // the registration that held it is not the present one
	}
	c.answer(cl, nil, f, out)
}

// unaryRegistrationGone: the registration that it acted under has ended.
func (c *Core) unaryRegistrationGone(o *op, now Time, out *Output) {
	cl := o.call
	if o.kind == opAcquire && cl != nil && !cl.ended && !o.told && !cl.acquire.retried && cl.acquire.cancel == nil {
		// The number was remembered from earlier calls: look what became of the
		// session, and register it anew if it is live, once. Only one that had left
		// by itself, unused for long, is registered; so if an earlier sending was
		// not heard of, it had no effect.
		cl.acquire.retried = true
		c.lookAgain(o, now, out)
		return
	}
	if o.kind != opAcquire && o.reg != o.traced && (cl == nil || !cl.ended) {
		// The number was remembered from earlier calls. Another gateway may have
		// registered the session anew since, and what is to be given back is held
		// there; a probe tells the present number.
		o.retried = true
		c.lookAgain(o, now, out)
		return
	}
	c.opDone(o)
	if cl == nil || cl.ended {
		return
	}
	switch cl.req.(type) {
	case *lockv1.CancelRequest:
		c.answer(cl, &lockv1.CancelResponse{}, nil, out)
	case *lockv1.AcquireRequest:
		if o.kind == opCancel {
			c.acquireCancelled(cl, out)
			return
		}
		c.answer(cl, nil, o.sess.ended(), out)
	default:
		c.answer(cl, nil, o.sess.ended(), out)
	}
}

// lookAgain submits an operation anew, as if nothing were known of how its session stands.
func (c *Core) lookAgain(o *op, now Time, out *Output) {
	o.admitted, o.over, o.reg = 0, false, nil
	c.submit(o, now, out)
}

func (c *Core) releaseUnary(cl *call, r *lockv1.ReleaseRequest, now Time, out *Output) *lockv1.Failure {
	if f := checkName(r.Name); f != nil {
		return f
	}
	if f := checkToken(r.Token); f != nil {
		return f
	}
	if r.SessionId == "" {
		if r.RequestId != "" {
			return invalid("session_id", "must be set when request_id is")
		}
		c.named(cl, r.Name, now, out)
		return nil
	}
	o := &op{kind: opRelease, name: r.Name, token: r.Token}
	return c.sessionOp(cl, o, r.SessionId, r.RequestId, r.RequestId != "", now, out)
}

func (c *Core) cancelUnary(cl *call, r *lockv1.CancelRequest, now Time, out *Output) *lockv1.Failure {
	if f := checkName(r.Name); f != nil {
		return f
	}
	return c.sessionOp(cl, &op{kind: opCancel, name: r.Name}, r.SessionId, r.RequestId, true, now, out)
}

// sessionOp submits a cancel or a release of a unary call.
func (c *Core) sessionOp(cl *call, o *op, sessionID, requestID string, needID bool, now Time, out *Output) *lockv1.Failure {
	id, f := c.verify(sessionID)
	if f != nil {
		return f
	}
	if needID {
		if o.reqID, f = checkRequestID(requestID); f != nil {
			return f
		}
	}
	s, f := c.unarySession(id, now)
	if f != nil {
		return f
	}
	cl.sess, o.sess, o.call = s, s, cl
	s.calls = append(s.calls, cl)
	cl.ops = append(cl.ops, o)
	c.submit(o, now, out)
	return nil
}
