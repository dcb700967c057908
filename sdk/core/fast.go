package core

import (
	"github.com/mortise-lock/mortise/proto/fast"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// FastRequest holds the parameters of a fast call.
type FastRequest struct {
	// Owner is returned in the call's Result.
	Owner any
	// Op.Client is ignored, because the session names the holder.
	Op fast.Op
	// Try marks an acquire whose caller does not wait for the end of an overload.
	Try bool
}

// A FastCall is an operation of the fast tier. It is hedged if it is late. A failure is left to the caller, except that
// an Extend with an unknown outcome continues until it is abandoned.
type FastCall struct {
	s    *Session
	req  FastRequest
	call *call
}

// Fast starts a fast call. It reports one ResultFast, unless the session ends first.
func (s *Session) Fast(now Time, req FastRequest, out *Output) *FastCall {
	s.begin(now, out)
	o := &FastCall{s: s, req: req}
	if req.Op.Verb == fast.Extend {
		o.call = s.calls.newCall(fastOp{o}, &s.calls.extends)
		o.call.renews = min(req.Op.TTL, maxLease)
	} else {
		o.call = s.calls.newCall(fastOp{o}, &s.calls.fast)
		o.call.ends = req.Op.Verb == fast.Release
	}
	if !s.closed {
		o.call.start()
	}
	if rejection := s.calls.fast.overload(); req.Try && rejection != nil && o.call.state == callQueued { // H8
		o.call.finish()
		fastOp{o}.report(Result{Failure: rejection})
	}
	s.finish()
	return o
}

// AbandonFast starts no further attempt of a fast call. If an attempt is in flight, the Result follows when that
// attempt has a reply or is late, so that the caller can release a late grant. It returns the overload that delays fast
// calls, or nil.
func (s *Session) AbandonFast(now Time, o *FastCall, out *Output) *lockv1.Failure {
	if c := o.call; s.begin(now, out) && c.state != callFinished {
		c.noRepeat = true
		if c.unresolved == 0 {
			c.finish()
			fastOp{o}.onFailure(c, errGaveUp)
		}
	}
	s.finish()
	return s.calls.fast.overload()
}

type fastOp struct{ *FastCall }

func (o fastOp) encode(*call) *lockv1.Call {
	const tier = lockv1.Tier_TIER_FAST
	op := &o.req.Op
	switch {
	case op.Verb == fast.Acquire:
		m := new(struct { // one allocation
			call  lockv1.Call
			kind  lockv1.Call_Acquire
			msg   lockv1.AcquireRequest
			token uint64
			ttlMS uint64
		})
		m.call.Request, m.kind.Acquire, m.token, m.ttlMS = &m.kind, &m.msg, op.Token, toMillis(op.TTL)
		m.msg.SessionId, m.msg.Name, m.msg.Tier, m.msg.Token, m.msg.TtlMs = o.s.token, op.Name, tier, &m.token, &m.ttlMS
		return &m.call
	case op.Verb == fast.Release:
		call, r := newRelease()
		r.Name, r.Tier, r.Token = op.Name, tier, op.Token
		return call
	case op.Verb == fast.Extend:
		ttlMS := new(toMillis(op.TTL))
		return lockv1.NewCall(&lockv1.ExtendRequest{Name: op.Name, Token: op.Token, TtlMs: ttlMS})
	case op.Token != 0:
		return lockv1.NewCall(&lockv1.CheckTokenRequest{Name: op.Name, Token: op.Token, Tier: tier})
	}
	return lockv1.NewCall(&lockv1.DescribeRequest{Name: op.Name, Tier: tier})
}

// onResult gets a nil reply for TOKEN_NOT_CURRENT.
func (o fastOp) onResult(c *call, _ *attempt, reply *lockv1.Reply) {
	c.finish()
	c.table.fastFailingSince = 0
	var result fast.Result
	switch r := reply.Message().(type) {
	case *lockv1.AcquireResponse:
		result = fast.Result{OK: r.GetGranted(), Holder: firstHolder(r.GetHolders())}
	case *lockv1.ExtendResponse, *lockv1.ReleaseResponse:
		result.OK = true
	case *lockv1.DescribeResponse:
		result = fast.Result{OK: len(r.GetHolders()) > 0, Holder: firstHolder(r.GetHolders())}
	case *lockv1.CheckTokenResponse:
		if r.GetCurrent() { // a hold with another token is not reported
			result = fast.Result{OK: true, Holder: &lockv1.Holder{Token: o.req.Op.Token}}
		}
	}
	o.report(Result{Fast: result, Ambiguous: c.unresolved > 1})
}

func firstHolder(holders []*lockv1.Holder) *lockv1.Holder {
	if len(holders) == 0 {
		return nil
	}
	return holders[0]
}

func (o fastOp) onFailure(c *call, f failure) (retry bool) {
	if f.stalled() {
		return true
	}
	switch {
	case c.renews == 0 && !c.ends && o.s.streams.deniesNewWork(f):
	case f.broken || f == errGaveUp:
		f.Failure = StreamEnded
	case f.inconclusive():
		if c.renews != 0 {
			return true
		}
		o.leaveFailingGateway()
	}
	o.report(Result{Failure: f.Failure, Ambiguous: c.unresolved > 0})
	return false
}

// leaveFailingGateway switches to the next gateway if fast calls have been failing for hedgeDelay. Hedging would not
// cause that switch: the caller retries each failure with a new call, so at a gateway that fails quickly no call ever
// becomes late.
func (o fastOp) leaveFailingGateway() {
	s := o.s
	s.calls.fastFailingSince = earlier(s.calls.fastFailingSince, s.now)
	if s.now-s.calls.fastFailingSince < hedgeDelay {
		return
	}
	if g := s.failover.hedgeCall(); g != nil {
		s.failover.prefer(g)
	}
}

func (o fastOp) report(r Result) {
	r.Owner, r.Kind = o.req.Owner, ResultFast
	o.s.out.Results = append(o.s.out.Results, r)
}
