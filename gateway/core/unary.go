package core

import (
	"slices"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
)

// call is one unary call in progress. After it was answered, or its caller
// left, it lives on only to own a cancel in the background (G8).
type call struct {
	detour
	id      CallID
	req     any
	caller  string
	arrived Time
	soft    Time // when an acquire is given up and cancelled
	hard    Time // when the caller is answered in any case
	timer   timer
	ended   bool // answered, or its caller left
	sess    *session
	ops     []*op      // of a session
	reqs    []*request // of no session
	shard   *shardState
	name    string

	acquire *acquireCall
	rpc     *rpc   // OpenSession
	sweep   *sweep // KeepAlive, or the lease confirmation of a grant
	listing *listing
}

// callStarted begins a unary call.
func (c *Core) callStarted(in *Input, now Time, out *Output) {
	cl := &call{id: in.Call, req: in.Request, caller: in.Caller, arrived: now, hard: now + DefaultCall}
	if a, ok := in.Request.(*lockv1.AcquireRequest); ok && a.GetWaitMs() <= MaxWaitMS {
		cl.hard += Time(a.GetWaitMs()) * time.Millisecond
	}
	if in.Deadline > 0 {
		cl.hard = min(cl.hard, max(in.Deadline-50*time.Millisecond, now))
	}
	cl.soft = cl.hard - min(time.Second, (cl.hard-now)/4)
	c.calls[cl.id] = cl
	_, acquires := in.Request.(*lockv1.AcquireRequest)
	if acquires && c.stopping {
		c.answer(cl, nil, stopping(), out)
		return
	}
	// Each acquire whose caller leaves goes on as a cancel, so these count, too.
	limit := CallLimit(in.Request, c.cfg.Limits.Calls)
	if len(c.calls) > limit || acquires && len(c.calls)+c.cancels > limit {
		c.answer(cl, nil, LimitReached("calls", limit), out)
		return
	}
	cl.timer.fire = func(now Time, out *Output) { c.callTimer(cl, now, out) }
	c.timers.set(&cl.timer, cl.hard)
	var f *lockv1.Failure
	switch r := in.Request.(type) {
	case *lockv1.OpenSessionRequest:
		f = c.openSession(cl, r, now, out)
	case *lockv1.KeepAliveRequest:
		f = c.keepAlive(cl, r, now, out)
	case *lockv1.CloseSessionRequest:
		f = c.closeSession(cl, r, now, out)
	case *lockv1.RevokeSessionRequest:
		f = c.revoke(cl, r, now, out)
	case *lockv1.AcquireRequest:
		f = c.acquireUnary(cl, r, in.OwnID, now, out)
	case *lockv1.ReleaseRequest:
		f = c.releaseUnary(cl, r, now, out)
	case *lockv1.CancelRequest:
		f = c.cancelUnary(cl, r, now, out)
	case *lockv1.DescribeRequest:
		if f = checkName(r.Name); f == nil {
			c.named(cl, r.Name, now, out)
		}
	case *lockv1.CheckTokenRequest:
		if f = checkName(r.Name); f == nil {
			f = checkToken(r.Token)
		}
		if f == nil {
			c.named(cl, r.Name, now, out)
		}
	case *lockv1.ForceReleaseRequest:
		f = c.forceRelease(cl, r, now, out)
	case *lockv1.ListRequest:
		f = listLocks(c, cl, r, now, out)
	case *lockv1.ListSessionsRequest:
		f = listSessions(c, cl, r, now, out)
	default:
		f = fail(codes.Unimplemented, reason.Unimplemented, "", "", "this gateway does not know the call")
	}
	if f != nil {
		c.answer(cl, nil, f, out)
	}
}

// answer ends a call once (G2) and forgets what it still had outstanding.
func (c *Core) answer(cl *call, resp any, f *lockv1.Failure, out *Output) {
	if cl.ended {
		return
	}
	if f != nil {
		resp = nil
	}
	out.Answers = append(out.Answers, Answer{Call: cl.id, Response: resp, Failure: f})
	c.endCall(cl)
}

// endCall forgets a call. Operations that must go on were taken out of it.
func (c *Core) endCall(cl *call) {
	cl.ended = true
	delete(c.calls, cl.id)
	c.timers.stop(&cl.timer)
	if cl.listing != nil {
		cl.listing.release(c)
	}
	if a := cl.acquire; a != nil {
		c.timers.stop(&a.pollEnd)
		if k := cl.acquireKey(); c.acquiring[k] == cl {
			delete(c.acquiring, k)
		}
	}
	cl.rpc.stop(c)
	cl.sweep.detach()
	for _, o := range cl.ops {
		c.dropOp(o)
		c.unqueue(o)
	}
	for _, r := range cl.reqs {
		if r.shard != nil {
			c.forget(r)
		}
	}
	c.homeless = slices.DeleteFunc(c.homeless, func(o owner) bool { return o == owner(cl) })
	cl.ops, cl.reqs = nil, nil
	if s := cl.sess; s != nil {
		if i := slices.Index(s.calls, cl); i >= 0 {
			s.calls = slices.Delete(s.calls, i, i+1)
		}
	}
}

// unqueue takes a finished operation out of where it waited for a registration
// or a route.
func (c *Core) unqueue(o *op) {
	if o.reg != nil {
		o.reg.queue = slices.DeleteFunc(o.reg.queue, func(p *op) bool { return p == o })
	}
	if len(c.homeless) > 0 {
		c.homeless = slices.DeleteFunc(c.homeless, func(p owner) bool { return p == owner(o) })
	}
}

// callTimer: the soft limit of an acquire, or the hard limit of any call.
func (c *Core) callTimer(cl *call, now Time, out *Output) {
	if cl.acquire != nil && now < cl.hard {
		c.acquireGivenUp(cl, now, out)
		return
	}
	if cl.acquire != nil {
		c.abandonAcquire(cl, now, out)
	}
	for _, r := range cl.reqs {
		if r.shard != nil && r.once() && (r.doubt || r.node != 0) {
			c.answer(cl, nil, c.outcomeUnknown(r.shard), out)
			return
		}
	}
	c.answer(cl, nil, c.outOfTime(cl), out)
}

// outOfTime is what the caller of a call is told that found no shard to serve it.
func (c *Core) outOfTime(cl *call) *lockv1.Failure {
	for _, r := range cl.reqs {
		if r.shard != nil && r.frozen {
			return c.onItsWay(r.shard, r.dest)
		}
	}
	for _, o := range cl.ops {
		if o.check.pending() {
			return c.unreachable(o.check.target)
		}
		if o.reg != nil && o.frozen {
			return c.onItsWay(o.reg.shard, o.dest)
		}
	}
	return c.noLeader(c.silentShard(cl))
}

// silentShard is the shard to blame for a call that ran out of time.
func (c *Core) silentShard(cl *call) *shardState {
	for _, r := range cl.reqs {
		if r.shard != nil {
			return r.shard
		}
	}
	for _, o := range cl.ops {
		if o.reg != nil {
			return o.reg.shard
		}
	}
	return cl.shard
}

// callGone: the caller left before an answer was given.
func (c *Core) callGone(cl *call, now Time, out *Output) {
	switch {
	case cl.acquire != nil && cl.acquire.ownID:
		c.abandonAcquire(cl, now, out)
	case cl.acquire == nil && len(cl.ops) == 1 && cl.ops[0].kind == opCancel && c.cancels < c.cfg.Limits.Calls/4:
		// A cancel is wanted whether or not anybody listens; but nobody was told
		// that it is done, so that too many of them are left to their callers.
		c.background(cl.ops[0], now)
		cl.ops = nil
	}
	c.answer(cl, nil, fail(codes.Canceled, reason.Cancelled, "", "", "the caller disconnected"), out)
}

// giveUpAcquires gives up, while nodes still hear us, the acquires that nobody
// could cancel once this gateway is gone: those under its own request ids.
func (c *Core) giveUpAcquires(now Time, out *Output) {
	ids := make([]CallID, 0, len(c.calls))
	for id, cl := range c.calls {
		if cl.acquire != nil && cl.acquire.ownID {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	for _, id := range ids {
		cl := c.calls[id]
		c.abandonAcquire(cl, now, out)
		c.answer(cl, nil, stopping(), out)
	}
}

func stopping() *lockv1.Failure {
	return fail(codes.Unavailable, reason.ShuttingDown, "", "", "this gateway is stopping; use another one")
}

// background lets a cancel go on without a caller, for a bounded time (G8).
func (c *Core) background(o *op, now Time) {
	o.call = nil
	if !o.behind {
		o.behind = true
		c.cancels++
	}
	o.giveUp.fire = func(now Time, out *Output) {
		c.dropOp(o)
		c.unqueue(o)
	}
	c.timers.set(&o.giveUp, now+2*o.sess.ttl+time.Minute)
}

// ---- sessions of unary calls ---------------------------------------------

// unarySession returns what this gateway remembers of a session.
func (c *Core) unarySession(id Identity, now Time) (*session, *lockv1.Failure) {
	s := c.unary[id.Session]
	if s == nil {
		if len(c.unary) >= c.cfg.Limits.UnarySessions {
			return nil, LimitReached("unary_sessions", c.cfg.Limits.UnarySessions)
		}
		s = &session{id: id.Session, ttl: id.TTL, client: id.Client, unaryState: unaryState{home: id.Home}}
		c.unary[id.Session] = s
		s.waitBeat.fire = func(now Time, out *Output) { c.renewWaiting(s, now, out) }
		s.idle.fire = func(now Time, out *Output) { c.sessionIdle(s, now) }
	}
	c.timers.set(&s.idle, now+max(2*s.ttl, time.Minute))
	return s, nil
}

func (c *Core) sessionIdle(s *session, now Time) {
	wanted := func(r *request) bool { _, ok := r.owner.(*op); return ok }
	if len(s.calls) > 0 || slices.ContainsFunc(s.reqs, wanted) || slices.ContainsFunc(s.regs, func(g *reg) bool { return len(g.queue) > 0 }) {
		c.timers.set(&s.idle, now+max(2*s.ttl, time.Minute))
		return
	}
	for len(s.reqs) > 0 { // registrations that nothing waits for
		c.forget(s.reqs[len(s.reqs)-1])
	}
	delete(c.unary, s.id)
	for _, g := range s.regs {
		g.state = regEnded
	}
	s.regs = nil
}
