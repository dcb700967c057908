package core

import (
	"fmt"
	"slices"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"google.golang.org/grpc/codes"
)

// A session string is all that a caller of unary calls has, and any gateway must
// tell whether it is live, has ended, or is new. Nobody keeps a list of
// sessions; what the shards remember decides:
//
//   - Registered somewhere: live.
//   - Closed or revoked in some shard: over, everywhere.
//   - Expired in some shard and registered nowhere: over.
//   - Registered nowhere, and left the last shard by itself within a TTL: live.
//   - Unknown everywhere: new, if it was opened within a TTL, give or take what
//     the gateways' clocks may differ by; else over.
//
// It is looked up before a session is registered in one more shard (mustLook)
// and by each KeepAlive, at the nodes, which answer from what they have applied:
// a look-up costs a message per node and the shards where the session is or was.
// What is applied lags, so that "over, since it is registered nowhere" is said
// only when the leaders confirm it; and it is said anew each time: a registration
// that another gateway sent while the session was live for it, or by a wall clock
// that differs from ours, may come yet. A KeepAlive registers a session that is
// registered nowhere, so that it stays live without holding anything.

const (
	// clockSkew is by how much the wall clocks of gateways may differ. With the
	// longest TTL it stays below the time for which shards remember ends.
	clockSkew = 2 * time.Minute
	// fullEvery counts TTLs: in between, ends are looked for only in the shards
	// where this gateway saw the session.
	fullEvery = 10
	// maxLosses bounds the losses remembered of a session that lives.
	maxLosses = 1024
)

// standing is what a gateway knows of a session of unary calls.
type standing struct {
	openedMS int64
	live     Time            // it was found live at this very time
	over     *lockv1.Failure // it was closed or revoked, which is final
	seen     []sighting      // shards where it was seen
	full     bool            // all shards were heard once …
	fullAt   Time            // … last at this time
	check    *locate         // for unsure
	unsure   []*op           // wait for the look-up
	losses   []loss          // to be told by KeepAlive
}

// sighting is a shard where a session is or was registered.
type sighting struct {
	shard uint32
	ended uint64 // the newest registration known to have ended
	taken uint64 // the newest whose losses were taken over
	// barred: it did not end by itself there, and is not registered anew.
	barred bool
}

// loss is a hold that ended otherwise than by the session's own act, or (hold
// nil) a number of them that have no names.
type loss struct {
	hold    *lockv1.LostHold
	unnamed uint64
	news    bool // not reported yet
	told    bool
	toldAt  Time // first
}

// view is what nodes have applied of a session.
type view struct {
	in  []presence
	all bool // ends were looked for in all shards
}

type presence struct {
	shard uint32
	live  uint64 // newest live registration, 0: none
	end   *nodev1.EndedRegistration
}

func (v *view) at(shard uint32) *presence {
	for i := range v.in {
		if v.in[i].shard == shard {
			return &v.in[i]
		}
	}
	v.in = append(v.in, presence{shard: shard})
	return &v.in[len(v.in)-1]
}

func (v *view) ended(e *nodev1.EndedRegistration) {
	p := v.at(e.Shard)
	if old := p.end; old == nil || old.Registration < e.Registration || old.Registration == e.Registration && e.Led {
		p.end = e
	}
}

// isLive: an end that a node has applied beats what another has not applied yet.
func (p *presence) isLive() bool { return p.live > p.end.GetRegistration() }

func (s *session) sighting(shard uint32) *sighting {
	for i := range s.seen {
		if s.seen[i].shard == shard {
			return &s.seen[i]
		}
	}
	s.seen = append(s.seen, sighting{shard: shard})
	return &s.seen[len(s.seen)-1]
}

func (s *session) isBarred(shard uint32) bool {
	return slices.ContainsFunc(s.seen, func(x sighting) bool { return x.shard == shard && x.barred })
}

// sawEnd notes the end of a registration, for sessions of unary calls.
func (s *session) sawEnd(shard uint32, registration uint64) {
	if s.stream != nil {
		return
	}
	x := s.sighting(shard)
	x.ended = max(x.ended, registration)
	s.live = -1
}

// lookUp asks every node what it has applied of a session; of ends, with all or
// where this gateway does not know the session, in every shard, else where it
// saw it. step is called
// whenever more is known: complete, if for each shard its leader was heard or
// most of its replicas; quiet, if nobody is waited for any more. It ends the
// look-up with dropLocate.
func (c *Core) lookUp(s *session, all bool, now Time, out *Output, step func(v *view, complete, quiet bool, now Time, out *Output)) *locate {
	v := &view{all: all || !s.full || len(s.seen) == 0 || now-s.fullAt > fullEvery*s.ttl}
	l := c.locate(s.id, func(l *nodev1.Located, now Time, out *Output) {
		p := v.at(l.Shard)
		p.live = max(p.live, l.Registration)
	}, nil, now, out)
	l.applied = &appliedLocate{begun: now, step: func(complete, quiet bool, now Time, out *Output) {
		step(v, complete, quiet, now, out)
	}}
	l.ended = v.ended
	if !v.all {
		for i := range s.seen {
			l.applied.endedIn = append(l.applied.endedIn, s.seen[i].shard)
		}
	}
	return l
}

// verdict is how a session stands.
type verdict uint8

const (
	isOver verdict = iota
	isLive
	isIdle // live, and registered nowhere
	isUnclear
)

// judge applies the rules at the top of this file.
func (c *Core) judge(s *session, v *view) (verdict, *lockv1.Failure) {
	live, known := false, false
	var expired, left, closed *nodev1.EndedRegistration
	for i := range v.in {
		p := &v.in[i]
		known = true
		switch {
		case p.isLive():
			live = live || p.live > s.sighting(p.shard).ended
		case p.end.GetReason() == lockv1.LostReason_LOST_REASON_EXPIRED:
			expired = later(expired, p.end)
		case p.end.GetReason() == lockv1.LostReason_LOST_REASON_LEFT:
			left = later(left, p.end)
		default:
			closed = later(closed, p.end)
		}
	}
	switch {
	case closed != nil:
		return isOver, overBecause(closed.Reason, closed.By, closed.Why)
	case live:
		return isLive, nil
	case left != nil && (!left.Led || expired != nil && !expired.Led):
		// A leader, which alone knows since when, was not heard.
		return isUnclear, nil
	case left != nil && left.EndedForMs <= millis(s.ttl) && later(expired, left) == left:
		return isIdle, nil
	case expired != nil:
		return isOver, overBecause(expired.Reason, "", "")
	}
	if !known && s.isNew(c) {
		return isIdle, nil
	}
	return isOver, overBecause(lockv1.LostReason_LOST_REASON_UNSPECIFIED, "", "")
}

// later is the more recent of two ends; one of unknown age is taken for the most
// recent, the first of equals for the more recent.
func later(a, b *nodev1.EndedRegistration) *nodev1.EndedRegistration {
	if a == nil || b != nil && b.EndedForMs < a.EndedForMs {
		return b
	}
	return a
}

// overBecause refuses a session that has ended.
func overBecause(why lockv1.LostReason, by, words string) *lockv1.Failure {
	how := "it expired, or was opened and not used for longer than its TTL"
	switch why {
	case lockv1.LostReason_LOST_REASON_EXPIRED:
		how = "it expired, since no renewal came in time"
	case lockv1.LostReason_LOST_REASON_CLOSED:
		how = "it was closed"
	case lockv1.LostReason_LOST_REASON_REVOKED:
		how = fmt.Sprintf("it was revoked by %s: %s", by, words)
	}
	return fail(codes.FailedPrecondition, ReasonSessionEnded, "session_id", "must be live",
		"the session of session_id has ended: "+how+"; what it held is free; open a new one")
}

// ended refuses what a registration was to do that has ended.
func (s *session) ended() *lockv1.Failure {
	if s.over != nil {
		return s.over
	}
	return sessionEnded()
}

// take makes this gateway's memory of a session agree with what nodes have
// applied, and takes over what was lost.
func (c *Core) take(s *session, v *view, complete bool, now Time, out *Output) {
	if v.all && complete {
		s.full, s.fullAt = true, now
	}
	for i := range v.in {
		p := &v.in[i]
		x := s.sighting(p.shard)
		sh := c.shards[shardID(p.shard)]
		if e := p.end; e != nil {
			x.ended = max(x.ended, e.Registration)
			x.barred = x.barred || e.Reason != lockv1.LostReason_LOST_REASON_LEFT
			if g := s.find(shardID(p.shard)); g != nil && g.num != 0 && g.num <= e.Registration {
				c.endRegistration(g, &lockv1.RegistrationEndedEvent{Reason: e.Reason, By: e.By, Why: e.Why}, now, out)
			}
			if e.Registration > s.sighting(p.shard).taken {
				s.sighting(p.shard).taken = e.Registration
				s.lose(e)
			}
		}
		if sh == nil || p.live <= s.sighting(p.shard).ended {
			continue
		}
		if g := s.find(sh.id); g != nil && g.num != 0 && g.num < p.live {
			c.endRegistration(g, nil, now, out)
		}
		s.met(s.at(sh), p.live)
	}
}

// isPartial: that some shards were not asked for ends may matter. Where a session
// is live, every look-up tells; that it is over, or what else it lost, may be
// known in other shards only.
func (s *session) isPartial(v *view, st verdict) bool {
	return !v.all && (st != isLive || slices.ContainsFunc(v.in, func(p presence) bool {
		return p.end.GetRegistration() > s.sighting(p.shard).taken
	}))
}

// lose takes over the losses of an ended registration.
func (s *session) lose(e *nodev1.EndedRegistration) {
	for _, h := range e.Lost {
		s.addLoss(loss{hold: h, news: true})
	}
	if n := e.Holds - min(uint64(len(e.Lost)), e.Holds); n > 0 {
		s.addLoss(loss{unnamed: n, news: true})
	}
}

func (s *session) addLoss(l loss) {
	s.losses = append(s.losses, l)
	if n := len(s.losses) - maxLosses; n > 0 {
		s.losses = slices.Delete(s.losses, 0, n)
	}
}

// tell writes what the session lost into the answer of a KeepAlive. It reports
// whether the end of a registration is told for the first time.
func (s *session) tell(resp *lockv1.KeepAliveResponse, now Time) (news bool) {
	s.losses = slices.DeleteFunc(s.losses, func(l loss) bool { return l.told && now-l.toldAt > s.ttl })
	for i := range s.losses {
		l := &s.losses[i]
		news = news || l.news
		l.news = false
		if !l.told {
			l.told, l.toldAt = true, now
		}
		if l.hold != nil {
			resp.Lost = append(resp.Lost, l.hold)
		}
		resp.LostUnnamed += l.unnamed
	}
	return news
}

// mustLook: an operation would register a session of unary calls in one more
// shard, which nobody does for one that has ended. It waits, or is refused.
func (c *Core) mustLook(o *op, now Time, out *Output) bool {
	s := o.sess
	if s.over != nil {
		c.opRefused(o, s.over, now, out)
		return true
	}
	if now == s.live {
		return false
	}
	s.unsure = append(s.unsure, o)
	if s.check == nil {
		s.check = c.lookUp(s, true, now, out, func(v *view, complete, quiet bool, now Time, out *Output) {
			c.looked(s, v, complete, quiet, now, out)
		})
	}
	return true
}

// looked decides on the operations that waited for a look-up. To call a session
// over because nothing is found takes all shards; to call it new takes all
// nodes that can be reached, so that no shard holds up the work of others. What lives
// goes on in this region without a word of those far away.
func (c *Core) looked(s *session, v *view, complete, quiet bool, now Time, out *Output) {
	st, f := c.judge(s, v)
	if !complete && !quiet && !(st == isLive && s.check.applied.here) {
		return
	}
	c.dropLocate(s.check)
	if st == isUnclear || st == isOver && !isFinal(v) {
		for _, o := range s.unsure {
			o.judged = true
		}
		s.check = c.confirm(s, v, now, out, func(st verdict, f *lockv1.Failure, now Time, out *Output) {
			c.lookedUp(s, v, st, f, true, now, out)
		})
		return
	}
	c.lookedUp(s, v, st, f, complete, now, out)
}

// lookedUp goes on with the operations that waited. Those that came only while
// the leaders were asked may be of a registration made since: they are looked up
// anew where the verdict is against them.
func (c *Core) lookedUp(s *session, v *view, st verdict, f *lockv1.Failure, complete bool, now Time, out *Output) {
	ops := s.unsure
	s.check, s.unsure = nil, nil
	c.take(s, v, complete, now, out)
	if st == isOver && isFinal(v) {
		s.over = f
	} else if st != isOver {
		s.live = now
	}
	for _, o := range ops {
		switch {
		case o.over:
		case st == isOver && (o.judged || isFinal(v)):
			c.opRefused(o, f, now, out)
		default:
			o.judged = false
			c.submit(o, now, out)
		}
	}
}

// confirm asks the leaders of all shards, with what they have confirmed to be
// the newest, about a session that seems to be over, and judges again.
func (c *Core) confirm(s *session, v *view, now Time, out *Output, then func(verdict, *lockv1.Failure, Time, *Output)) *locate {
	l := c.locate(s.id, func(l *nodev1.Located, now Time, out *Output) {
		p := v.at(l.Shard)
		p.live = max(p.live, l.Registration)
	}, func(now Time, out *Output) {
		st, f := c.judge(s, v)
		if st == isUnclear { // of an end that no leader knows any more
			st, f = isOver, sessionEnded()
		}
		then(st, f, now, out)
	}, now, out)
	l.ended = v.ended
	return l
}

// isFinal: some shard says that the session was closed or revoked.
func isFinal(v *view) bool {
	return slices.ContainsFunc(v.in, func(p presence) bool { return !p.isLive() && isFinalEnd(p.end.GetReason()) })
}

// isFinalEnd: the session is over everywhere, not its presence in one shard.
func isFinalEnd(r lockv1.LostReason) bool {
	return r == lockv1.LostReason_LOST_REASON_CLOSED || r == lockv1.LostReason_LOST_REASON_REVOKED
}

// forgetUnsure takes an operation that is over out of those that wait.
func (c *Core) forgetUnsure(o *op) {
	s := o.sess
	if s == nil || len(s.unsure) == 0 {
		return
	}
	s.unsure = slices.DeleteFunc(s.unsure, func(p *op) bool { return p == o })
	if len(s.unsure) == 0 && s.check != nil {
		c.dropLocate(s.check)
		s.check = nil
	}
}

// unaryEnded: a registration of a session of unary calls has ended.
func (c *Core) unaryEnded(s *session, e *lockv1.RegistrationEndedEvent, now Time, out *Output) {
	if isFinalEnd(e.Reason) {
		s.over = overBecause(e.Reason, e.By, e.Why)
	}
	if g := s.find(shardID(e.Shard)); g != nil && g.num == e.Registration {
		c.endRegistration(g, e, now, out)
	}
}

// fit ranks shards as a home for sessions that hold nothing: shards without names are
// left in peace, unless there are no others, and so are those of other regions.
func (c *Core) fit(s *shardState) (rank int) {
	for _, is := range []bool{!s.spare, c.ready(s) != nil, s.near} {
		rank *= 2
		if is {
			rank++
		}
	}
	return rank
}

// enrol registers a session of unary calls somewhere: in the first shard, from
// one that its id chooses, that has a leader within reach and takes it.
func (c *Core) enrol(cl *call, now Time, out *Output) {
	s := cl.sess
	n := len(c.shardList)
	if n == 0 {
		return // the call's time limit answers it
	}
	from := int(uint(s.id[0])<<8|uint(s.id[1])) % n
	var sh *shardState
	for i := range n {
		x := c.shardList[(from+i)%n]
		if s.isBarred(uint32(x.id)) {
			continue
		}
		if sh == nil || c.fit(x) > c.fit(sh) {
			sh = x
		}
	}
	if sh == nil { // it has expired in all of them
		if _, closes := cl.req.(*lockv1.CloseSessionRequest); closes {
			c.closedEverywhere(cl, out)
			return
		}
		c.answer(cl, nil, overBecause(lockv1.LostReason_LOST_REASON_EXPIRED, "", ""), out)
		return
	}
	o := &op{kind: opEnrol, sess: s, reg: s.at(sh), call: cl}
	cl.ops = append(cl.ops, o)
	if o.reg.state == regLive {
		c.sendOp(o, now, out)
		return
	}
	o.reg.queue = append(o.reg.queue, o)
	c.register(o.reg, now, out)
}

// enrolAgain: the session ended in the shard where it was to be registered.
// That is remembered there, so that another look finds it.
func (c *Core) enrolAgain(cl *call, now Time, out *Output) {
	switch cl.req.(type) {
	case *lockv1.KeepAliveRequest:
		c.keepAliveLook(cl, true, now, out)
	case *lockv1.CloseSessionRequest:
		c.closedEverywhere(cl, out)
	}
}

// enrolled: the session is registered, for this call's sake.
func (c *Core) enrolled(o *op, now Time, out *Output) {
	c.opDone(o)
	cl := o.call
	if cl == nil || cl.ended {
		return
	}
	switch cl.req.(type) {
	case *lockv1.KeepAliveRequest:
		// Its first deadline is not before a TTL from here.
		resp := &lockv1.KeepAliveResponse{LeaseForMs: millis(o.sess.ttl)}
		resp.Renewed = !o.sess.tell(resp, now) && !cl.partial
		c.answer(cl, resp, nil, out)
	case *lockv1.CloseSessionRequest:
		cl.found = []*nodev1.Located{{Shard: uint32(o.reg.shard.id), Registration: o.num}}
		c.closeFound(cl, now, out)
	}
}
