package core

import (
	"cmp"
	"slices"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc/codes"
)

// homeTimeout is how long CloseSession waits for the home's links before it asks all shards.
const homeTimeout = time.Second

func (c *Core) closeSession(cl *call, r *lockv1.CloseSessionRequest, now Time, out *Output) *lockv1.Failure {
	id, f := c.verify(r.SessionId)
	if f != nil {
		return f
	}
	return (&closer{c: c, cl: cl, id: id}).start(now, out)
}

func (c *Core) revoke(cl *call, r *lockv1.RevokeSessionRequest, now Time, out *Output) *lockv1.Failure {
	session, f := checkSessionHex(r.Id)
	if f != nil {
		return f
	}
	if f := checkText("reason", r.Reason, MaxReasonBytes); f != nil {
		return f
	}
	if c.router == nil {
		return c.noLeader(nil)
	}
	// The TTL and client name are used only for registrations that are closed at once.
	id := Identity{Session: session, TTL: DefaultTTL, Client: cl.caller}
	return (&closer{c: c, cl: cl, id: id, revoke: r}).start(now, out)
}

// closer ends a session's registrations, each as soon as it is found. It runs until the call's deadline even if the
// caller disconnects, so closers are counted separately from calls.
type closer struct {
	c      *Core
	cl     *call
	id     Identity
	revoke *lockv1.RevokeSessionRequest // nil for CloseSession

	search   *locate // nil once the home is known or all shards have responded
	steps    []*closeStep
	timeout  timer
	fallback timer // starts the search if the home does not respond
	answered bool
	total    lockv1.RevokeSessionResponse
}

// closeStep ends the session in one shard: Register unless the number is known, Close, then Probe for further shards.
// Registering first leaves a record of the end, which rejects a Register or an import that is still in flight.
type closeStep struct {
	shard shard.ID
	// source is the shard that migrated holds here, or 0. Each source gets its own step, because its import may
	// have created a registration after an earlier step.
	source   shard.ID
	optional bool // the response does not wait for it
	rpc      *rpc
	failure  *lockv1.Failure
}

func (x *closer) start(now Time, out *Output) *lockv1.Failure {
	c := x.c
	if c.closers >= c.cfg.Limits.Calls {
		return LimitReached("calls", c.cfg.Limits.Calls)
	}
	c.closers++
	c.timers.stop(&x.cl.timer)
	c.timers.set(&x.timeout, x.cl.soft)
	x.timeout.fire = func(_ Time, out *Output) {
		x.answer(out)
		x.stop()
	}
	if home := x.id.Home; home != (Home{}) {
		x.add(&closeStep{shard: home.Shard}, home.Registration, now, out)
		x.fallback.fire = x.startSearch
		c.timers.set(&x.fallback, now+min(homeTimeout, (x.cl.soft-now)/2))
		return nil
	}
	x.startSearch(now, out)
	return nil
}

func (x *closer) startSearch(now Time, out *Output) {
	x.search = x.c.locate(x.id.Session, func(l *nodev1.Located, now Time, out *Output) {
		x.add(&closeStep{shard: shardID(l.Shard)}, l.Registration, now, out)
	}, func(_ Time, out *Output) {
		x.search = nil
		x.progress(out)
	}, now, out)
}

func (x *closer) add(s *closeStep, registration uint64, now Time, out *Output) {
	if slices.ContainsFunc(x.steps, func(t *closeStep) bool { return t.shard == s.shard && t.source == s.source }) {
		return
	}
	x.steps = append(x.steps, s)
	if registration != 0 {
		x.close(s, registration, now, out)
		return
	}
	q := followRequest(x.id.Session, x.id.Client, x.id.TTL)
	x.send(s, q, now, out, func(resp *nodev1.Response, now Time, out *Output) {
		if r := resp.GetRegister(); r != nil {
			x.close(s, r.Registration, now, out)
		} else {
			x.probe(s, now, out)
		}
	})
}

func (x *closer) send(s *closeStep, q *nodev1.Request, now Time, out *Output, next rpcDone) {
	s.rpc = x.c.startRPC(s.shard, q, now, out, func(resp *nodev1.Response, now Time, out *Output) {
		// A full shard rejects a Register only if the session has no registration there.
		if f := resp.Failure; f == nil || isRegistrationGone(f) || reason.Of(f) == reason.LimitReached {
			next(resp, now, out)
		} else {
			s.failure = f
		}
		x.progress(out)
	})
}

func (x *closer) close(s *closeStep, registration uint64, now Time, out *Output) {
	op := &nodev1.CloseRegistration{Registration: registration, Reason: lockv1.LostReason_LOST_REASON_CLOSED}
	if x.revoke != nil {
		op.Reason, op.Actor, op.Comment = lockv1.LostReason_LOST_REASON_REVOKED, x.cl.caller, x.revoke.Reason
	}
	q := &nodev1.Request{Op: &nodev1.Request_Close{Close: op}}
	x.send(s, q, now, out, func(resp *nodev1.Response, now Time, out *Output) {
		if r, t := resp.GetClose(), &x.total; r != nil {
			t.Shards++
			t.HoldsReleased += r.HoldsReleased
			t.WaitsEnded += r.WaitsEnded
			t.Released, t.Client = append(t.Released, r.Lost...), cmp.Or(t.Client, r.Client)
		}
		x.probe(s, now, out)
	})
}

func (x *closer) probe(s *closeStep, now Time, out *Output) {
	q := probeRequest(&nodev1.Probe{SessionId: x.id.Session[:]})
	x.send(s, q, now, out, func(resp *nodev1.Response, now Time, out *Output) {
		p := resp.GetProbe()
		if p.GetRegistration() != 0 { // created by an import after the previous one expired
			x.close(s, p.Registration, now, out)
		}
		if len(p.GetLinks()) > 0 || s.shard == x.id.Home.Shard {
			x.stopSearch()
		}
		for _, l := range p.GetLinks() {
			sh := x.c.shards[shardID(l.Shard)]
			quick := sh != nil && sh.near && x.c.ready(sh) != nil
			x.add(&closeStep{shard: shardID(l.Shard), optional: !l.Active && !quick}, 0, now, out)
		}
		for _, to := range slices.Concat(p.GetMovedTo(), p.GetFrozenTo()) {
			x.add(&closeStep{shard: shardID(to), source: s.shard}, 0, now, out)
		}
	})
}

func (x *closer) progress(out *Output) {
	awaited := func(s *closeStep) bool { return s.rpc.pending() && !s.optional }
	if x.search != nil || slices.ContainsFunc(x.steps, awaited) {
		return
	}
	x.answer(out)
	if !slices.ContainsFunc(x.steps, func(s *closeStep) bool { return s.rpc.pending() }) {
		x.stop()
	}
}

func (x *closer) stopSearch() {
	x.c.timers.stop(&x.fallback)
	if x.search != nil {
		x.c.dropLocate(x.search)
		x.search = nil
	}
}

func (x *closer) stop() {
	x.c.closers--
	x.c.timers.stop(&x.timeout)
	x.stopSearch()
	for _, s := range x.steps {
		s.rpc.stop(x.c)
	}
}

// unfinished returns the shards in which the session may still have holds, and the error for one of them.
func (x *closer) unfinished() (shards []uint32, f *lockv1.Failure) {
	for _, s := range x.steps {
		if !s.optional && (s.rpc.pending() || s.failure != nil) {
			shards, f = append(shards, uint32(s.shard)), cmp.Or(f, s.failure)
		}
	}
	if x.search != nil {
		for _, s := range x.c.shardList {
			if _, left := slices.BinarySearch(x.search.left, s.id); left || !x.search.known {
				shards = append(shards, uint32(s.id))
			}
		}
	}
	if slices.Sort(shards); f == nil && len(shards) > 0 {
		f = x.c.unreachable(shardID(shards[0]))
	}
	return slices.Compact(shards), f
}

func (x *closer) answer(out *Output) {
	if x.answered {
		return
	}
	x.answered = true
	c, t := x.c, &x.total
	unfinished, f := x.unfinished()
	switch {
	case x.revoke == nil:
		if s := c.unary[x.id.Session]; s != nil && s.over == nil && f == nil {
			s.over = overBecause(lockv1.LostReason_LOST_REASON_CLOSED, "", "")
		}
		c.answer(x.cl, &lockv1.CloseSessionResponse{}, f, out)
	case f != nil && t.Shards == 0:
		c.answer(x.cl, nil, f, out)
	case len(x.steps) == 0:
		c.answer(x.cl, nil, fail(codes.NotFound, reason.SessionEnded, "id", "must be a live session",
			"no shard knows a live session with this id"), out)
	default:
		c.note(out, true, "revoke session", "session", x.revoke.Id, "client", t.Client, "by", x.cl.caller,
			"reason", x.revoke.Reason, "holds_released", t.HoldsReleased, "waits_ended", t.WaitsEnded,
			"shards", t.Shards, "lost", lostText(t.Released), "unreachable_shards", unfinished)
		// A copy, because optional steps may still add to the total while another goroutine encodes the response.
		c.answer(x.cl, &lockv1.RevokeSessionResponse{HoldsReleased: t.HoldsReleased, Client: t.Client, Shards: t.Shards,
			WaitsEnded: t.WaitsEnded, Released: slices.Clone(t.Released), UnreachableShards: unfinished}, nil, out)
	}
}
