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

// shardState is what the gateway knows of one shard.
type shardState struct {
	id       shard.ID
	replicas []uint64 // nodes of voters, from the map

	// Leader cache (G5). leader 0: unknown, or suspected not to lead.
	leader uint64
	term   uint64

	// Outstanding requests in order of acceptance.
	first, last *request
	count       int

	// blocked until the timer fires or a leader is learned.
	backoff Time     // the next backoff
	hops    int      // leaders tried since the last success
	probe   int      // the next replica to ask when no leader is known
	asking  *request // the question that is out; it may be over
	unblock timer

	shedding bool // an acquire was rejected since the last request was sent

	resting resting
	near    bool // in the region of this gateway
	// spare: it owns no names. source: the shard that hands names over to it.
	spare  bool
	source *shardState
	// unborn: by the map it has its founder alone, and no names yet.
	unborn bool
	// owns is by the map, which follows the shards.
	owns []shard.Selector
}

// nobody: the shard was made for names that have not come, and the only node that has it
// can't be reached. Nothing is asked of it: if that node is dead for good, the shard goes
// with its migration, minutes later.
func (c *Core) nobody(s *shardState) bool {
	return s.unborn && !slices.ContainsFunc(s.replicas, func(id uint64) bool { n := c.nodes[id]; return n != nil && n.up })
}

// request is one outstanding request to a shard (or, for Locate, to a node).
type request struct {
	id    uint64 // of its present sending
	ord   uint64
	shard *shardState
	node  uint64 // where it is in flight; 0: parked
	from  uint64 // who answered last
	term  uint64 // the shard's term as known when it was sent
	sent  Time
	waits bool // it was answered that it waits
	rests bool // it waits for a name that is on its way to another shard
	// frozen: that was the last answer; dest: to this shard (0: not told).
	frozen bool
	dest   shard.ID
	pb     nodev1.Request
	// doubt: an earlier sending may have been applied although its answer was
	// not heard.
	doubt bool
	owner owner

	prev, next *request // list of the shard
	sess       *session // nil for requests of no session
	sessPos    int
}

// owner gets a request's answer: final, but for an acquire that waits. It is
// never a rejection that is worth a retry; those stay in here.
type owner interface {
	answered(c *Core, r *request, resp *nodev1.Response, now Time, out *Output)
	// again routes anew after a shard said that it does not own the name.
	again(c *Core, now Time, out *Output)
}

func (s *shardState) push(r *request) {
	r.shard = s
	r.prev = s.last
	if s.last != nil {
		s.last.next = r
	} else {
		s.first = r
	}
	s.last = r
	s.count++
}

func (s *shardState) unlink(r *request) {
	if r.prev != nil {
		r.prev.next = r.next
	} else {
		s.first = r.next
	}
	if r.next != nil {
		r.next.prev = r.prev
	} else {
		s.last = r.prev
	}
	r.prev, r.next = nil, nil
	s.count--
}

// start accepts a request for a shard and sends it when it can be sent.
func (c *Core) start(s *shardState, r *request, now Time, out *Output) {
	c.lastOrd++
	r.ord, r.frozen = c.lastOrd, false
	s.push(r)
	if r.sess != nil {
		r.sessPos = len(r.sess.reqs)
		r.sess.reqs = append(r.sess.reqs, r)
	}
	if s.mustRest(r) {
		c.rest(r, now)
		return
	}
	if n := c.ready(s); n != nil {
		c.send(n, r, now, out)
		return
	}
	if s.unblock.pos == 0 {
		// No backoff is running: look for the leader at once.
		c.dispatch(s, now, out)
	}
}

// forget ends a request without telling anybody (G1).
func (c *Core) forget(r *request) {
	c.unsend(r)
	r.rests = false
	if r.shard != nil {
		r.shard.unlink(r)
		r.shard = nil
	}
	if s := r.sess; s != nil {
		last := len(s.reqs) - 1
		s.reqs[r.sessPos] = s.reqs[last]
		s.reqs[r.sessPos].sessPos = r.sessPos
		s.reqs[last] = nil
		s.reqs = s.reqs[:last]
		r.sess = nil
	}
}

func (c *Core) unsend(r *request) {
	if r.node == 0 {
		return
	}
	if r.waits {
		c.waiting--
	}
	delete(c.byID, r.id)
	r.node = 0
}

// Requeue takes back requests of the last Output that did not fit into a node's outbox. They are sent again, in
// order, after a backoff. It must be called before the next Step, or a later request could overtake them.
func (c *Core) Requeue(requests []*nodev1.Request, now Time) {
	for _, pb := range requests {
		r := c.byID[pb.Id]
		if r == nil {
			continue
		}
		c.unsend(r)
		if a, ok := r.owner.(*locateAsk); ok {
			a.l.drop(a)
			c.locateSoon(a.l, now)
		} else if r.shard.unblock.pos == 0 {
			c.backOff(r.shard, now, 0)
		}
	}
}

// ready returns the node to send a shard's requests to, or nil.
func (c *Core) ready(s *shardState) *node {
	if s.leader == 0 || s.unblock.pos != 0 {
		return nil
	}
	if n := c.nodes[s.leader]; n != nil && n.up {
		return n
	}
	return nil
}

// once: the request means something else when it is asked again, as it would
// end holds that its caller has not seen.
func (r *request) once() bool {
	f := r.pb.GetForceRelease()
	return f != nil && f.Token == 0
}

// send puts a request on a node's stream under a fresh id. What may have been
// applied already and must not be twice is answered instead.
func (c *Core) send(n *node, r *request, now Time, out *Output) {
	c.unsend(r)
	if r.doubt && r.once() {
		f := c.outcomeUnknown(r.shard)
		c.forget(r)
		r.owner.answered(c, r, &nodev1.Response{Failure: f}, now, out)
		return
	}
	c.lastID++
	r.id, r.node, r.sent, r.waits, r.rests = c.lastID, n.id, now, false, false
	c.byID[r.id] = r
	pb := &nodev1.Request{Id: r.id, MapGeneration: c.generation, Op: r.pb.Op}
	if r.shard != nil {
		pb.Shard, r.term = uint32(r.shard.id), r.shard.term
		pb.Shedding, r.shard.shedding = r.shard.shedding, false
	}
	o := c.nodeOut(n, out)
	o.Requests = append(o.Requests, pb)
}

// dispatch sends all of a shard's requests that are not in flight at its
// leader; without a leader, one of them as a question to the next replica.
func (c *Core) dispatch(s *shardState, now Time, out *Output) {
	if s.first == nil {
		return
	}
	if n := c.ready(s); n != nil {
		for r, next := s.first, (*request)(nil); r != nil; r = next {
			next = r.next
			// What is in flight there is answered, whoever leads by then; but a leader
			// that left its office and came back knows of no waits.
			if r.node != n.id || r.waits && r.term != s.term {
				r.doubt = r.doubt || r.node != 0
				c.send(n, r, now, out)
			}
		}
		return
	}
	if s.unblock.pos != 0 {
		return
	}
	c.ask(s, now, out) // no leader is known, or it can't be reached
	c.backOff(s, now, 0)
}

// ask sends the first parked request to the next replica, whose answer tells
// who leads. An earlier question gets a second, and what the distance takes, before it
// is given up.
func (c *Core) ask(s *shardState, now Time, out *Output) {
	r := s.first
	for r != nil && r.node != 0 && (r != s.asking || now-r.sent < c.nodes[r.node].patience(time.Second)) {
		if r == s.asking {
			return
		}
		r = r.next
	}
	if r == nil {
		return
	}
	for range s.replicas {
		n := c.nodes[s.replicas[s.probe%len(s.replicas)]]
		s.probe++
		if n != nil && n.up {
			s.asking = r
			r.doubt = r.doubt || r.node != 0
			c.send(n, r, now, out)
			return
		}
	}
}

// backOff blocks a shard's sending for a while, which grows.
func (c *Core) backOff(s *shardState, now Time, atLeast time.Duration) {
	if s.backoff < backoffMin {
		s.backoff = backoffMin
	}
	d := s.backoff/2 + Time(c.cfg.Random()%uint64(s.backoff/2+1))
	s.backoff = min(s.backoff*2, backoffMax)
	d = max(d, min(atLeast, time.Second))
	if s.unblock.fire == nil {
		s.unblock.fire = func(now Time, out *Output) {
			s.hops = 0
			c.dispatch(s, now, out)
		}
	}
	if s.unblock.pos == 0 || s.unblock.at < now+d {
		c.timers.set(&s.unblock, now+d)
	}
}

// learn takes a leader hint from anywhere. The highest term wins (G5); of the
// same term, a known leader beats none.
func (c *Core) learn(h *nodev1.LeaderHint, now Time, out *Output) {
	if h == nil {
		return
	}
	s := c.shards[shard.ID(h.Shard)]
	if s == nil || h.Term < s.term || (h.Term == s.term && (h.Node == 0 || h.Node == s.leader)) {
		return
	}
	if h.Term == s.term && s.leader != 0 {
		return // two leaders of one term do not exist: one of them is a rumour
	}
	newTerm := h.Term > s.term
	c.routes++
	s.term, s.leader = h.Term, h.Node
	if h.Node == 0 {
		return
	}
	if newTerm {
		s.backoff, s.hops = 0, 0
		c.timers.stop(&s.unblock)
	} else if s.hops++; s.hops > maxHops {
		return // the same rumour again: wait for the backoff
	} else {
		c.timers.stop(&s.unblock)
	}
	c.dispatch(s, now, out)
}

// response handles one answer of a node.
func (c *Core) response(n *node, resp *nodev1.Response, now Time, out *Output) {
	r := c.byID[resp.Id]
	if r == nil || r.node != n.id {
		c.learn(resp.Leader, now, out)
		return // answer to an earlier sending, or to one that was forgotten
	}
	r.from = n.id
	s := r.shard
	if _, command := r.owner.(*op); (command || r.pb.GetRegister() != nil) && !r.waits {
		latency := now - r.sent
		if latency > targetLatency+2*n.minTrip || reason.Of(resp.Failure) == reason.Overloaded {
			n.congestion.slow(max(latency, targetLatency), now)
		} else if r.pb.GetAcquire() != nil && resp.Failure == nil { // other commands may overtake the queue
			n.congestion = congestion{}
		}
	}
	if f := resp.Failure; f != nil && s != nil {
		// An overloaded shard is the caller's to hear of before it gets a lock;
		// what gives back or closes goes on until it is done.
		overloaded := reason.Of(f) == reason.ShardOverloaded && r.pb.GetAcquire() == nil
		_, travels := r.owner.(traveller)
		if isRetryable(f) || reason.Of(f) == reason.NotOwner || travels && reason.Of(f) == reason.Moved || overloaded {
			c.rejected(n, r, resp, now, out)
			return
		}
		if o, ok := r.owner.(*op); ok && r.doubt && o.kind == opAcquire && isNotAdmitted(f) {
			c.unsend(r)
			c.withdraw(o, f, now, out)
			return
		}
	}
	if s != nil {
		if s.leader == 0 && resp.Failure == nil {
			// It answered, so it leads.
			s.leader = n.id
			c.routes++
			c.timers.stop(&s.unblock)
			defer c.dispatch(s, now, out)
		}
		s.backoff, s.hops, r.frozen = 0, 0, false
	}
	switch {
	case resp.GetAcquire().GetWaiting() != nil:
		if !r.waits {
			c.waiting++
		}
		r.waits = true
	case resp.GetInventory().GetMore():
	default:
		c.forget(r)
	}
	r.owner.answered(c, r, resp, now, out)
	if r.waits && r.shard == s && r.term != s.term {
		c.dispatch(s, now, out) // it was asked of an office that has ended since
	}
}

// rejected handles an answer that asks for another try.
func (c *Core) rejected(n *node, r *request, resp *nodev1.Response, now Time, out *Output) {
	s, f := r.shard, resp.Failure
	c.unsend(r)
	switch reason.Of(f) {
	case reason.NotOwner:
		c.astray(r, now, out)
		return
	case reason.Moved:
		r.doubt = r.doubt || r.waits // it waits where the name is now
		c.sendOn(r, shardID(resp.MovedTo), now, out)
		return
	case reason.Frozen:
		s.backoff, s.hops, r.frozen, r.dest = 0, 0, true, shardID(resp.MovedTo)
		c.rest(r, now)
		c.goAhead(r, now, out)
		return
	case reason.NotLeader, reason.NoLeader:
		if s.leader == n.id {
			s.leader = 0 // suspected; a hint may restore it
			c.routes++
		}
	case reason.ShardOverloaded, reason.Transferring:
		// Nothing was proposed.
	default:
		r.doubt = true
	}
	c.learn(resp.Leader, now, out)
	if r.node != 0 {
		return // the hint sent it on
	}
	if s.leader != n.id && s.hops <= maxHops && c.ready(s) != nil {
		c.dispatch(s, now, out) // another is known to lead since
		return
	}
	if s.unblock.pos == 0 {
		c.backOff(s, now, time.Duration(f.GetDetail().GetRetryAfterMs())*time.Millisecond)
	}
}

// outcomeUnknown is what the caller of a request is told that may have been
// carried out, and can't be asked again.
func (c *Core) outcomeUnknown(s *shardState) *lockv1.Failure {
	f := fail(codes.Unknown, reason.OutcomeUnknown, "", "",
		fmt.Sprintf("shard %d may have ended the holds, but its answer did not arrive; see who holds the name now, and end that hold by its token", s.id))
	f.Detail.Shard, f.Detail.MapGeneration = uint32(s.id), c.generation
	return f
}

// noLeader is what a caller is told whose time is over.
func (c *Core) noLeader(s *shardState) *lockv1.Failure {
	if s == nil {
		f := fail(codes.Unavailable, reason.NoMap, "", "", "this gateway has no placement map yet: it reached no node of the cluster")
		f.Detail.RetryAfterMs = 250
		return f
	}
	who := "no leader is known"
	if s.leader != 0 {
		who = fmt.Sprintf("its leader, node %d, did not answer", s.leader)
	}
	f := fail(codes.Unavailable, reason.NoLeader, "", "",
		fmt.Sprintf("shard %d did not answer in time: %s (term %d, map generation %d)", s.id, who, s.term, c.generation))
	f.Detail.Shard, f.Detail.MapGeneration, f.Detail.RetryAfterMs = uint32(s.id), c.generation, 250
	return f
}
