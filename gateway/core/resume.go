package core

import (
	"fmt"
	"slices"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
)

// maxClosing is how long the end of a session waits for shards that don't answer. What it
// has there comes free when its lease ends, since nobody renews it.
const maxClosing = 30 * time.Second

// resume continues a session on this stream. The heartbeat that follows in the same
// frame puts the attachment in force in the shards that it lists.
func (c *Core) resume(st *stream, id Identity, attachment uint64, now Time, out *Output) {
	if old := c.bySess[id.Session]; old != nil {
		if old.sess.attachment >= attachment {
			c.endStream(st, superseded(), now, out)
			return
		}
		c.endStream(old, superseded(), now, out)
	}
	st.sess = &session{id: id.Session, ttl: id.TTL, client: id.Client, attachment: attachment, stream: st}
	st.state = streamLive
	c.bySess[id.Session] = st
	st.emit(c, now, out, &lockv1.SessionEvent{Event: &lockv1.SessionEvent_Resumed{
		Resumed: &lockv1.ResumedEvent{TtlMs: millis(id.TTL)}}})
}

// closeUnknown finds the registrations of earlier streams that this one has not used.
func (c *Core) closeUnknown(st *stream, allListed bool, now Time, out *Output) {
	s := st.sess
	if allListed && !slices.ContainsFunc(st.heartbeat.listed, func(k *lockv1.KnownEpoch) bool {
		return s.find(shardID(k.Shard)) == nil
	}) {
		return
	}
	st.loc = c.locate(s.id, func(l *nodev1.Located, now Time, out *Output) {
		if sh := c.shards[shardID(l.Shard)]; sh != nil {
			c.register(s.at(sh), now, out) // closeStep continues when it is registered
		}
	}, func(now Time, out *Output) {
		st.loc = nil
		c.closeStep(st, now, out)
	}, now, out)
}

// closeOp ends the session in every shard where it is registered.
func (c *Core) closeOp(st *stream, allListed bool, now Time, out *Output) {
	if st.sess.attachment > 1 {
		c.closeUnknown(st, allListed, now, out)
	}
	st.state = streamClosing
	st.late.fire = func(now Time, out *Output) { c.closeLate(st, now, out) }
	c.timers.set(&st.late, now+maxClosing)
	s := st.sess
	st.heartbeat.stop()
	// What has not been sent will not be; what is in flight ends with its
	// registration.
	for i := 0; i < len(s.reqs); {
		if o, ok := s.reqs[i].owner.(*op); ok {
			st.finish(c, o)
			continue
		}
		i++
	}
	for _, o := range c.homeless {
		if f, ok := o.(*follower); ok && f.sess == s {
			st.elsewhere = append(st.elsewhere, f.to)
		}
	}
	c.dropHomeless(s)
	st.acquires = map[uint64]*op{}
	for _, g := range s.regs {
		g.queue = nil
	}
	c.closeStep(st, now, out)
}

// closeStep closes what can be closed, and answers when nothing is left and every shard
// was heard.
func (c *Core) closeStep(st *stream, now Time, out *Output) {
	left := false
	for _, g := range st.sess.regs {
		left = true
		if g.state == regLive || g.state == regListing {
			g.state = regClosing
			r := &request{owner: &closeRequest{st, g}, sess: st.sess}
			r.pb.Op = &nodev1.Request_Close{Close: &nodev1.CloseRegistration{Registration: g.num,
				StreamGen: st.sess.attachment, Reason: lockv1.LostReason_LOST_REASON_CLOSED}}
			c.start(g.shard, r, now, out)
		}
	}
	if left || st.loc != nil || c.streams[st.id] != st {
		return
	}
	if len(st.elsewhere) > 0 {
		c.closeThere(st, now, out)
		return
	}
	st.emit(c, now, out, &lockv1.SessionEvent{Event: &lockv1.SessionEvent_Closed{Closed: &lockv1.ClosedEvent{}}})
	c.endStream(st, nil, now, out)
}

// closeLate gives up on shards that don't answer: their region may be lost for good.
func (c *Core) closeLate(st *stream, now Time, out *Output) {
	f := fail(codes.Unavailable, reason.NoLeader, "", "", fmt.Sprintf("some shards did not answer within %v; what the session has there comes free when its lease ends", maxClosing))
	st.emit(c, now, out, &lockv1.SessionEvent{Event: &lockv1.SessionEvent_Closed{Closed: &lockv1.ClosedEvent{Failure: f}}})
	c.endStream(st, nil, now, out)
}

// closeThere looks for the session where something of it went while it was closed.
// To register finds what came there, also to a shard that closed it before. Where
// nothing came, a shard that has closed the session rejects, and any other makes a
// registration that is closed at once, and remembers that.
func (c *Core) closeThere(st *stream, now Time, out *Output) {
	list := st.elsewhere
	st.elsewhere = nil
	for _, id := range list {
		if sh := c.shards[id]; sh != nil {
			c.register(st.sess.at(sh), now, out)
		} else {
			st.elsewhere = append(st.elsewhere, id)
			c.awaitShard(st.sess, id, now, out)
		}
	}
}

// closeRequest owns the CloseRegistration of one registration.
type closeRequest struct {
	st *stream
	g  *reg
}

func (q *closeRequest) again(c *Core, now Time, out *Output) {}

func (q *closeRequest) answered(c *Core, r *request, resp *nodev1.Response, now Time, out *Output) {
	if f := resp.Failure; f != nil && !isRegistrationGone(f) {
		if isOldStreamGen(f) {
			f = superseded()
		}
		q.st.emit(c, now, out, &lockv1.SessionEvent{Event: &lockv1.SessionEvent_Closed{Closed: &lockv1.ClosedEvent{Failure: f}}})
		c.endStream(q.st, nil, now, out)
		return
	}
	q.g.state = regEnded
	q.st.sess.remove(q.g)
	c.followAll(q.st.sess, elsewhere(resp), now, out)
	c.closeStep(q.st, now, out)
}
