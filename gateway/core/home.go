package core

import (
	"fmt"
	"slices"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc/codes"
)

// Home is the registration that decides whether a unary session is live and that links to the other shards it uses. It
// is zero for a stream session. See docs/design/unary-sessions.md.
type Home struct {
	Shard        shard.ID
	Registration uint64
}

// unaryState is the part of a session that only unary calls use. Any gateway can rebuild it from the shards.
type unaryState struct {
	home   Home
	over   *lockv1.Failure // set once the session is known to have ended
	losses lossLog
	// waitBeat schedules the renewals on behalf of waiting calls.
	waitBeat timer
	nextBeat Time // the earliest time of the next one
	// detached is the latest sweep that no call waits for. Keeping only one bounds the work left by finished calls.
	detached *sweep
}

func (c *Core) openSession(cl *call, r *lockv1.OpenSessionRequest, now Time, out *Output) *lockv1.Failure {
	id, f := c.newIdentity(r.Client, r.TtlMs)
	if f != nil {
		return f
	}
	if cl.shard = c.chooseHome(); cl.shard == nil {
		return c.noLeader(nil)
	}
	// A nearly full disk at the home must not keep the client from locks in other shards.
	q := followRequest(id.Session, id.Client, id.TTL)
	q.GetRegister().Home = true
	cl.rpc = c.startRPC(cl.shard.id, q, now, out, func(resp *nodev1.Response, now Time, out *Output) {
		f := resp.Failure
		if reason.Of(f) == reason.SessionEnded { // an earlier copy registered the session, which then expired
			f = c.noLeader(cl.shard)
		}
		id.Home = Home{cl.shard.id, resp.GetRegister().GetRegistration()}
		c.answer(cl, &lockv1.OpenSessionResponse{SessionId: c.cfg.Sessions.Mint(id), TtlMs: millis(id.TTL)}, f, out)
	})
	return nil
}

// chooseHome picks one of the most suitable shards at random.
func (c *Core) chooseHome() *shardState {
	var best []*shardState
	bestRank := 0
	for _, s := range c.shardList {
		permanent := !s.spare || len(s.replicas) > 1 // the map may drop a new shard that has only one voter
		rank := 0
		for _, ok := range []bool{permanent, c.connected(s), s.near, c.ready(s) != nil, !s.spare} {
			if rank *= 2; ok {
				rank++
			}
		}
		if rank > bestRank {
			best, bestRank = best[:0], rank
		}
		if rank == bestRank {
			best = append(best, s)
		}
	}
	if len(best) == 0 {
		return nil
	}
	return best[c.cfg.Random()%uint64(len(best))]
}

// connected reports whether this gateway has a stream to the shard's leader or to a quorum of its voters.
func (c *Core) connected(s *shardState) bool {
	up := 0
	for _, id := range s.replicas {
		if n := c.nodes[id]; n != nil && n.up {
			up++
		}
	}
	leader := c.nodes[s.leader]
	return 2*up > len(s.replicas) || leader != nil && leader.up
}

// verifyUnary is verify for the calls that need a home.
func (c *Core) verifyUnary(token string) (Identity, *lockv1.Failure) {
	id, f := c.verify(token)
	if f == nil && id.Home == (Home{}) {
		f = invalid("session_id", "must come from OpenSession; a stream's session acquires and renews on its stream")
	}
	return id, f
}

func (s *session) linkRequest(updates ...*nodev1.LinkUpdate) *nodev1.Request {
	return &nodev1.Request{Op: &nodev1.Request_UpdateLinks{UpdateLinks: &nodev1.UpdateLinks{
		SessionId: s.id[:], Registration: s.home.Registration, Updates: updates}}}
}

// link adds or activates the link to an operation's shard, and rejects the operation if the session has ended. It
// passes a lower bound of the home's deadline to done.
func (c *Core) link(o *op, how nodev1.LinkOp, now Time, out *Output, done func(deadline, now Time, out *Output)) {
	s, sent := o.sess, now
	o.check.stop(c)
	q := s.linkRequest(&nodev1.LinkUpdate{Shard: uint32(o.reg.shard.id), Op: how})
	o.check = c.startRPC(s.home.Shard, q, now, out, func(resp *nodev1.Response, now Time, out *Output) {
		f := resp.Failure
		if reason.Of(f) == reason.SessionEnded {
			s.over = f
		}
		switch {
		case f == nil:
			done(sent+fromMillis(resp.GetUpdateLinks().GetLeaseMs()), now, out)
		case o.kind == opAcquire:
			c.failAcquire(o.call, f, now, out)
		default:
			c.opRejected(o, f, now, out)
		}
	})
}

// admit handles a unary operation on a shard in which this gateway knows no registration of the session (G10).
func (c *Core) admit(o *op, now Time, out *Output) {
	s, sh := o.sess, o.reg.shard
	o.admitted = 0
	register := func(_, now Time, out *Output) {
		o.admitted = sh.id
		c.submit(o, now, out)
	}
	if o.kind == opAcquire {
		c.link(o, nodev1.LinkOp_LINK_OP_ADD, now, out, register)
		return
	}
	// Releases and cancels must also work while the home is unreachable, or after it has ended.
	q := probeRequest(&nodev1.Probe{SessionId: s.id[:]})
	o.check = c.startRPC(sh.id, q, now, out, func(resp *nodev1.Response, now Time, out *Output) {
		switch p := resp.GetProbe(); {
		case p.GetRegistration() != 0:
			if g := s.at(sh); g.state == regNone {
				g.state, g.num = regLive, p.Registration
			}
			c.submit(o, now, out)
		case p.GetEnded() != nil && p.Ended.Reason != lockv1.LostReason_LOST_REASON_IDLE:
			// The session cannot register here again, but the name may have migrated before the registration
			// ended. The shard answers that question under the old number.
			o.reg = &reg{sess: s, shard: sh, state: regEnded, num: p.Ended.Registration}
			o.traced = o.reg
			c.sendOp(o, now, out)
		case s.home == Home{}:
			register(0, now, out)
		default:
			c.link(o, nodev1.LinkOp_LINK_OP_ADD, now, out, register)
		}
	})
}

// renewWaiting keeps a session alive while one of its acquires is queued or in flight.
func (c *Core) renewWaiting(s *session, now Time, out *Output) {
	waiting := func(cl *call) bool { return cl.acquire != nil && !cl.acquire.op.over }
	if now < s.nextBeat || !slices.ContainsFunc(s.calls, waiting) {
		return
	}
	s.nextBeat = now + s.ttl/3
	c.timers.set(&s.waitBeat, s.nextBeat)
	w := &sweep{c: c, sess: s, mode: renewUnlessHolding}
	w.done = func(now Time, out *Output) {
		if s.over == nil {
			return
		}
		for _, cl := range slices.Clone(s.calls) {
			if waiting(cl) {
				c.failAcquire(cl, s.over, now, out)
			}
		}
	}
	w.start(now, out)
}

// unaryEnded handles the pushed end of one of a unary session's registrations.
func (c *Core) unaryEnded(s *session, e *lockv1.RegistrationEndedEvent, now Time, out *Output) {
	if isFinalEnd(e.Reason) || s.home == (Home{shardID(e.Shard), e.Registration}) {
		s.over = overBecause(e.Reason, e.Actor, e.Comment)
	}
	if g := s.find(shardID(e.Shard)); g != nil && g.num == e.Registration {
		c.endRegistration(g, e, now, out)
	}
}

// isFinalEnd reports whether the reason ends the whole session rather than one registration.
func isFinalEnd(r lockv1.LostReason) bool {
	return r == lockv1.LostReason_LOST_REASON_CLOSED || r == lockv1.LostReason_LOST_REASON_REVOKED
}

// overBecause is the error for a session that has ended.
func overBecause(why lockv1.LostReason, by, words string) *lockv1.Failure {
	how := "it expired, or was closed or revoked"
	switch why {
	case lockv1.LostReason_LOST_REASON_EXPIRED:
		how = "it expired, since no renewal came in time"
	case lockv1.LostReason_LOST_REASON_CLOSED:
		how = "it was closed"
	case lockv1.LostReason_LOST_REASON_REVOKED:
		how = fmt.Sprintf("it was revoked by %s: %s", by, words)
	}
	return fail(codes.FailedPrecondition, reason.SessionEnded, "session_id", "must be live",
		"the session of session_id has ended: "+how+"; its locks are lost; open a new one")
}

// ended is the error for an operation whose registration has ended.
func (s *session) ended() *lockv1.Failure {
	if s.over != nil {
		return s.over
	}
	return sessionEnded()
}
