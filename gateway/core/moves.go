package core

import (
	"fmt"
	"slices"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc/codes"
)

// Names move from shard to shard while they are in use (doc.go, "Names that
// move"). Here is what that means for requests and for sessions.

const (
	// frozenRetry: a name that is on its way is asked for again after it.
	frozenRetry = 10 * time.Millisecond
	// maxMoves: how often in a row shards may send an operation on to each other
	// before it pauses and goes by the map again.
	maxMoves = 8
)

// detour is where a shard has sent an operation on to.
type detour struct {
	to    shard.ID // 0: the map says where it goes
	moves int
}

func (d *detour) way() *detour { return d }

// traveller is an operation on one name, which goes where the name goes.
type traveller interface {
	owner
	way() *detour
}

// sameName is what keeps its order: the operations of one session on one name.
type sameName struct {
	sess *session
	name string
}

// resting are a shard's requests whose names were on their way when they came.
type resting struct {
	list []*request
	// behind: what else is asked about these waits, too.
	behind map[sameName]bool
	thaw   timer
}

// rest lets a request wait for a moment, and with it what its session asks about
// the same name meanwhile. The shard's other requests go on. Names that go far away are
// on their way for longer than it takes to get an answer from there.
func (c *Core) rest(r *request, now Time) {
	s := r.shard
	r.rests = true
	s.resting.list = append(s.resting.list, r)
	if o, ok := r.owner.(*op); ok {
		if s.resting.behind == nil {
			s.resting.behind = map[sameName]bool{}
		}
		s.resting.behind[sameName{o.sess, o.name}] = true
	}
	if s.resting.thaw.fire == nil {
		s.resting.thaw.fire = func(now Time, out *Output) { c.askRested(s, now, out) }
	}
	pause := frozenRetry
	if to := c.shards[r.dest]; r.frozen && to != nil && c.nodes[to.leader] != nil {
		pause += c.nodes[to.leader].trip / 2
	}
	if r.frozen || s.resting.thaw.pos == 0 {
		c.timers.setEarlier(&s.resting.thaw, now+pause)
	}
}

// goAhead makes a stream's session at home where a name is on its way to, while it is: a
// registration and its list would each cost the name a round trip after that.
func (c *Core) goAhead(r *request, now Time, out *Output) {
	if o, ok := r.owner.(*op); ok && c.shards[r.dest] != nil && o.sess.stream != nil && o.sess.stream.state == streamLive {
		c.follow(o.sess, r.dest, now, out)
	}
}

// mustRest: the session has asked about the name before, and that waits.
func (s *shardState) mustRest(r *request) bool {
	o, ok := r.owner.(*op)
	return ok && s.resting.behind[sameName{o.sess, o.name}]
}

// askRested asks again, in the order of acceptance.
func (c *Core) askRested(s *shardState, now Time, out *Output) {
	list := s.resting.list
	s.resting.list = nil
	clear(s.resting.behind)
	slices.SortFunc(list, func(a, b *request) int { return cmp64(a.ord, b.ord) })
	for _, r := range list {
		if !r.rests || r.shard != s {
			continue // it is over, or was sent to another leader since
		}
		r.rests = false
		if n := c.ready(s); n != nil {
			c.send(n, r, now, out)
		}
	}
	if c.ready(s) == nil && s.unblock.pos == 0 {
		c.dispatch(s, now, out)
	}
}

// sendOn takes an operation to the shard where its name is now.
func (c *Core) sendOn(r *request, to shard.ID, now Time, out *Output) {
	if r.shard.mustRest(r) {
		c.rest(r, now)
		return
	}
	o := r.owner.(traveller)
	w := o.way()
	if w.moves++; w.moves > maxMoves || to == 0 || to == r.shard.id {
		c.astray(r, now, out)
		return
	}
	w.to = to
	c.forget(r)
	o.again(c, now, out)
}

// astray: the shard neither has the name nor knows where it is. The next map, or
// the same one a little later, decides.
func (c *Core) astray(r *request, now Time, out *Output) {
	if o, ok := r.owner.(traveller); ok {
		*o.way() = detour{}
	}
	out.WantMap = true
	c.forget(r)
	c.await(r.owner, now)
}

// await keeps what has no shard to go to for the next map, or a little while.
func (c *Core) await(o owner, now Time) {
	c.homeless = append(c.homeless, o)
	c.timers.setEarlier(&c.homing, now+backoffMax)
}

// onItsWay is what the caller of a request is told whose name was not served in
// time.
func (c *Core) onItsWay(s *shardState, to shard.ID) *lockv1.Failure {
	there := "another one"
	if to != 0 {
		there = fmt.Sprintf("shard %d", to)
	}
	f := fail(codes.Unavailable, reason.Frozen, "", "",
		fmt.Sprintf("names are on their way from shard %d to %s, which takes longer than this call had; ask again", s.id, there))
	f.Detail.Shard, f.Detail.MapGeneration, f.Detail.RetryAfterMs = uint32(s.id), c.generation, 250
	return f
}

// ---- sessions --------------------------------------------------------------

// follow makes a session at home in a shard that has, or is about to have,
// something that it held or waited for in another one. A client gets the list of
// what the session has there before anything else (G3), and its heartbeats go
// there from now on. Where the session is at home already, the epoch of its next
// acknowledgement tells the client to compare.
func (c *Core) follow(s *session, to shard.ID, now Time, out *Output) {
	if st := s.stream; st == nil || c.streams[st.id] != st {
		return // unary sessions follow migrations in their sweeps
	} else if st.state == streamClosing {
		if !slices.Contains(st.elsewhere, to) {
			st.elsewhere = append(st.elsewhere, to) // closeStep looks there
		}
		return
	}
	sh := c.shards[to]
	if sh == nil {
		c.awaitShard(s, to, now, out)
		return
	}
	g := s.at(sh)
	g.came = true
	g.invalidateIfIdle(now)
	c.register(g, now, out)
	if st := s.stream; st != nil {
		if now >= g.renewUntil { // the deadline there is already running
			st.heartbeat.include(uint32(to))
			c.heartbeats.schedule(st, now)
		}
		g.renewUntil = now + s.ttl
	}
}

// awaitShard: the map doesn't have the shard yet.
func (c *Core) awaitShard(s *session, to shard.ID, now Time, out *Output) {
	out.WantMap = true
	if !slices.ContainsFunc(c.homeless, func(o owner) bool { f, ok := o.(*follower); return ok && f.sess == s && f.to == to }) {
		c.await(&follower{s, to}, now)
	}
}

// follower is a session that waits for a shard to be in the map.
type follower struct {
	sess *session
	to   shard.ID
}

func (f *follower) answered(c *Core, r *request, resp *nodev1.Response, now Time, out *Output) {}

func (f *follower) again(c *Core, now Time, out *Output) {
	s := f.sess
	switch {
	case s.stream.state == streamClosing:
		c.closeStep(s.stream, now, out)
	default:
		c.follow(s, f.to, now, out)
	}
}

func (c *Core) followAll(s *session, to []uint32, now Time, out *Output) {
	for _, id := range to {
		c.follow(s, shardID(id), now, out)
	}
}

// elsewhere is where something of a registration is, or may be, that this answer
// says to be over.
func elsewhere(resp *nodev1.Response) []uint32 {
	if reason.Of(resp.Failure) == reason.Moved {
		return []uint32{resp.MovedTo}
	}
	return resp.GetClose().GetMovedToShards()
}
