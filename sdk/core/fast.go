package core

import lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"

// FastRequest holds the parameters of a fast call.
type FastRequest struct {
	// Owner is returned in the call's Result.
	Owner any
	Op    *lockv1.FastOp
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
	if req.Op.Verb == lockv1.FastVerb_FAST_VERB_EXTEND {
		o.call = s.calls.newCall(fastOp{o}, &s.calls.extends)
		o.call.renews = fromMillis(req.Op.TtlMs, maxLease)
	} else {
		o.call = s.calls.newCall(fastOp{o}, &s.calls.fast)
		o.call.ends = req.Op.Verb == lockv1.FastVerb_FAST_VERB_RELEASE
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

// AbandonFast starts no further attempt of a fast call. If one is in flight, the Result follows when that has a reply
// or is late, so that the caller can release a late grant. It returns the overload that delays fast calls, or nil.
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
	m := new(struct { // one allocation
		call lockv1.Call
		kind lockv1.Call_Fast
	})
	m.call.Request, m.kind.Fast = &m.kind, o.req.Op
	return &m.call
}

func (o fastOp) onResult(c *call, _ *attempt, r *lockv1.Reply) {
	c.finish()
	c.table.fastFailingSince = 0
	o.report(Result{Fast: r.GetFast(), Ambiguous: c.unresolved > 1})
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

// leaveFailingGateway takes the place of a hedge. The caller retries with a new call, which would never become late
// at a gateway that fails quickly.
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
