package core

import (
	"slices"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc/codes"
)

// call is one unary call in progress. After it was answered, or its caller
// left, it lives on only to own a cancel in the background (G8).
type call struct {
	detour
	id      CallID
	req     any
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
	loc     *locate
	found   []*nodev1.Located
	num     uint64 // KeepAlive: number of its renewal
	partial bool   // KeepAlive: some shards could not be asked
	parts   []*part
	listing *listing
	left    int
	// closes is the session that it closes; elsewhere, where to look for it next.
	closes    shard.SessionID
	elsewhere []uint32
}

// callStarted begins a unary call.
func (c *Core) callStarted(in *Input, now Time, out *Output) {
	cl := &call{id: in.Call, req: in.Request, arrived: now, hard: now + DefaultCall}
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
	if len(c.calls) > c.cfg.Limits.Calls || acquires && len(c.calls)+c.cancels > c.cfg.Limits.Calls {
		c.answer(cl, nil, LimitReached("calls", c.cfg.Limits.Calls), out)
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
		f = fail(codes.Unimplemented, ReasonUnimplemented, "", "", "this gateway does not know the call")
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
		c.timers.stop(&a.beat)
		if k := cl.acquireKey(); c.acquiring[k] == cl {
			delete(c.acquiring, k)
		}
	}
	if cl.loc != nil {
		c.dropLocate(cl.loc)
		cl.loc = nil
	}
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
	cl.ops, cl.reqs, cl.parts = nil, nil, nil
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
	c.forgetUnsure(o)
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
	for _, l := range cl.found {
		s := c.shards[shardID(l.Shard)]
		if cl.sess == nil || s == nil {
			continue // of a revocation
		}
		if g := cl.sess.find(s.id); g != nil && g.covered < cl.num {
			return s
		}
	}
	if cl.sess != nil {
		for _, g := range cl.sess.regs {
			if g.came && g.covered < cl.num {
				return g.shard
			}
		}
	}
	if cl.shard == nil && cl.loc != nil {
		for _, s := range c.shardList {
			if cl.loc.missing(s.id) || c.ready(s) == nil {
				return s
			}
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
	c.answer(cl, nil, fail(codes.Canceled, ReasonCancelled, "", "", "the caller disconnected"), out)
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
	return fail(codes.Unavailable, ReasonShuttingDown, "", "", "this gateway is stopping; use another one")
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
		s = &session{id: id.Session, ttl: id.TTL, client: id.Client, standing: standing{openedMS: id.OpenedMS, live: -1}}
		c.unary[id.Session] = s
		s.idle.fire = func(now Time, out *Output) { c.sessionIdle(s, now) }
	}
	c.timers.set(&s.idle, now+max(2*s.ttl, time.Minute))
	return s, nil
}

func (c *Core) sessionIdle(s *session, now Time) {
	wanted := func(r *request) bool { _, ok := r.owner.(*op); return ok }
	if len(s.calls) > 0 || len(s.unsure) > 0 || slices.ContainsFunc(s.reqs, wanted) || slices.ContainsFunc(s.regs, func(g *reg) bool { return len(g.queue) > 0 }) {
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
	c.dropRenewal(s)
}

func (c *Core) openSession(cl *call, r *lockv1.OpenSessionRequest, now Time, out *Output) *lockv1.Failure {
	id, f := c.newIdentity(r.Client, r.TtlMs)
	if f != nil {
		return f
	}
	c.answer(cl, &lockv1.OpenSessionResponse{SessionId: c.cfg.Sessions.Mint(id), TtlMs: millis(id.TTL)}, nil, out)
	return nil
}

// keepAlive: renew the session wherever it is registered, look up where that
// is, answer when all of it is covered.
func (c *Core) keepAlive(cl *call, r *lockv1.KeepAliveRequest, now Time, out *Output) *lockv1.Failure {
	id, f := c.verify(r.SessionId)
	if f != nil {
		return f
	}
	s, f := c.unarySession(id, now)
	if f != nil {
		return f
	}
	cl.sess = s
	s.calls = append(s.calls, cl)
	// The heartbeat goes to every node at once, so that it is never later than
	// it must be; the question where the session is runs beside it.
	if s.over == nil {
		c.renewUnary(s, now)
	}
	cl.num = s.renew.number
	c.keepAliveLook(cl, s.over != nil, now, out) // all that it lost is told each time
	return nil
}

func (c *Core) keepAliveLook(cl *call, all bool, now Time, out *Output) {
	s := cl.sess
	cl.loc = c.lookUp(s, all, now, out, func(v *view, complete, quiet bool, now Time, out *Output) {
		st, f := c.judge(s, v)
		// A part of the cluster that is out of reach holds up only who knows
		// nothing: elsewhere the lease goes on, but that is not all of it.
		if !complete && !(quiet && (st != isIdle || s.full)) {
			return
		}
		c.dropLocate(cl.loc)
		cl.loc, cl.partial = nil, !complete
		if s.isPartial(v, st) {
			c.keepAliveLook(cl, true, now, out)
			return
		}
		if st == isUnclear || st == isOver && !isFinal(v) {
			cl.loc = c.confirm(s, v, now, out, func(st verdict, f *lockv1.Failure, now Time, out *Output) {
				cl.loc, cl.partial = nil, false
				c.keepAliveFound(cl, v, st, f, now, out)
			})
			return
		}
		c.keepAliveFound(cl, v, st, f, now, out)
	})
}

// keepAliveFound: it is known how the session stands.
func (c *Core) keepAliveFound(cl *call, v *view, st verdict, f *lockv1.Failure, now Time, out *Output) {
	s := cl.sess
	c.take(s, v, !cl.partial, now, out)
	switch st {
	case isOver:
		if isFinal(v) {
			s.over = f
		}
		c.keepAliveOver(cl, v, f, now, out)
	case isIdle:
		s.live = now
		c.enrol(cl, now, out)
	case isLive:
		s.live = now
		cl.found = cl.found[:0]
		for i := range v.in {
			p := &v.in[i]
			switch {
			case !p.isLive() || p.live <= s.sighting(p.shard).ended:
			case c.shards[shardID(p.shard)] == nil:
				out.WantMap, cl.partial = true, true // a new shard
			default:
				cl.found = append(cl.found, &nodev1.Located{Shard: p.shard, Registration: p.live})
			}
		}
		for _, g := range s.regs { // that replicas which lag did not know of yet
			if !cl.partial && g.state == regLive && !slices.ContainsFunc(cl.found, func(l *nodev1.Located) bool { return l.Shard == uint32(g.shard.id) }) {
				cl.found = append(cl.found, &nodev1.Located{Shard: uint32(g.shard.id), Registration: g.num})
			}
		}
		// What was covered before it was found counts; the rest is asked again.
		c.wantRenewal(s, now)
		c.keepAliveStep(cl, now, out)
	}
}

// keepAliveOver tells a session that has ended what it lost, for as long as
// that is remembered.
func (c *Core) keepAliveOver(cl *call, v *view, f *lockv1.Failure, now Time, out *Output) {
	s := cl.sess
	resp := &lockv1.KeepAliveResponse{}
	s.tell(resp, now)
	unnamed := uint64(0)
	for i := range v.in {
		e := v.in[i].end
		unnamed += e.GetHolds() - min(e.GetHolds(), uint64(len(e.GetLost())))
		for _, h := range e.GetLost() {
			if !slices.ContainsFunc(resp.Lost, func(l *lockv1.LostHold) bool { return l.Name == h.Name && l.Token == h.Token }) {
				resp.Lost = append(resp.Lost, h)
			}
		}
	}
	resp.LostUnnamed = max(resp.LostUnnamed, unnamed)
	if len(resp.Lost) == 0 && resp.LostUnnamed == 0 {
		c.answer(cl, nil, f, out)
		return
	}
	c.answer(cl, resp, nil, out)
}

// met learns of a registration that this gateway did not make, or whose answer
// to Register is under way.
func (s *session) met(g *reg, num uint64) {
	if g.num == 0 {
		s.sighting(uint32(g.shard.id))
		g.num = num
		if g.state == regNone {
			g.state = regLive
		}
	}
}

func (cl *call) addFound(l *nodev1.Located) {
	for i, f := range cl.found {
		if f.Shard == l.Shard {
			cl.found[i] = l
			return
		}
	}
	cl.found = append(cl.found, l)
}

// keepAliveStep answers a KeepAlive when every registration is covered by a
// renewal that is not older than the call.
func (c *Core) keepAliveStep(cl *call, now Time, out *Output) {
	s := cl.sess
	if cl.loc != nil || cl.ended || len(cl.found) == 0 {
		return
	}
	for _, g := range s.regs { // what followed names that moved meanwhile
		if g.came && cl.partial && c.ready(g.shard) == nil {
			continue
		} else if g.came && g.state != regLive {
			return
		} else if g.came {
			cl.addFound(&nodev1.Located{Shard: uint32(g.shard.id), Registration: g.num})
		}
	}
	lease := s.ttl
	for _, l := range cl.found {
		g := s.find(shardID(l.Shard))
		if g == nil || g.num != l.Registration {
			cl.found = nil
			c.keepAliveLook(cl, false, now, out) // it ended while we asked
			return
		}
		if g.covered < cl.num {
			return // not yet
		}
		lease = min(lease, g.coveredAt-cl.arrived+s.ttl)
	}
	resp := &lockv1.KeepAliveResponse{LeaseForMs: millis(max(lease, 0))}
	resp.Renewed = !s.tell(resp, now) && !cl.partial
	c.answer(cl, resp, nil, out)
}

// checkSessionCalls looks at the calls that wait for something of a session.
func (c *Core) checkSessionCalls(s *session, now Time, out *Output) {
	for _, cl := range slices.Clone(s.calls) {
		if cl.ended {
			continue
		}
		switch cl.req.(type) {
		case *lockv1.KeepAliveRequest:
			c.keepAliveStep(cl, now, out)
		case *lockv1.AcquireRequest:
			c.grantStep(cl, now, out)
		}
	}
}
