package worker

import (
	"fmt"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
)

// client plays the gateway and SDK for one session in one shard.
type client struct {
	s       *sim
	shard   shard.ID
	session shard.SessionID
	name    string
	ttl     uint64 // ms
	stream  StreamID
	seq     uint64

	reg, epoch uint64          // the tag that renew lists
	number     uint64          // of the last renewal
	sent       map[uint64]Time // renewal number -> when sent
}

var clientSeq uint64

// session returns a client of shard 1 without a registration. Its account is its client name.
func (s *sim) session(name string, ttlMS uint64) *client {
	clientSeq++
	return &client{
		s: s, shard: 1, session: shard.NewSessionID(0, clientSeq, 0), name: name, ttl: ttlMS,
		stream: StreamID(clientSeq), sent: map[uint64]Time{},
	}
}

// client returns a client with an empty registration, and an owner of its own.
func (s *sim) client(id shard.ID, ttlMS uint64) *client {
	c := s.session(fmt.Sprintf("c%d", clientSeq+1), ttlMS)
	c.shard, c.session = id, shard.NewSessionID(shard.Owner(clientSeq), 0, 0)
	c.register()
	return c
}

// register registers the session with a cancel, which uses no seq.
func (c *client) register() {
	q := c.cancel(0, c.s.nameIn(c.shard, 0))
	q.GetCancel().Id.RequestId = []byte("registers client")
	if r := c.s.do(c.shard, c.stream, q); r.Failure != nil {
		c.s.t.Fatalf("register: %v", r)
	}
	v, _ := c.s.leader(c.shard).w.Machine(c.shard).Lookup(c.session)
	c.reg, c.epoch = uint64(v.Registration), v.Epoch
}

func (c *client) header() *nodev1.SessionHeader {
	return &nodev1.SessionHeader{SessionId: c.session[:], Client: c.name, TtlMs: c.ttl}
}

// send gives a request to a node and returns its id.
func (s *sim) send(n *simNode, stream StreamID, id shard.ID, req *nodev1.Request) uint64 {
	s.nextID++
	req.Id, req.Shard = s.nextID, uint32(id)
	n.in.Requests = append(n.in.Requests, Request{Stream: stream, Req: req})
	return req.Id
}

// do retries a request until the response is neither NOT_LEADER nor OUTCOME_UNKNOWN, and returns that response.
func (s *sim) do(id shard.ID, stream StreamID, req *nodev1.Request) *nodev1.Response {
	s.t.Helper()
	for end := s.now + 30*second; s.now < end; {
		n := s.leader(id)
		if n == nil {
			s.run(10 * milli)
			continue
		}
		rid := s.send(n, stream, id, req)
		for end := s.now + 3*second; len(s.responses[rid]) == 0 && s.now < end && n.up; {
			s.run(milli)
		}
		if rs := s.responses[rid]; len(rs) > 0 {
			switch rs[0].GetFailure().GetDetail().GetReason() {
			case reason.NotLeader, reason.OutcomeUnknown:
			default:
				return rs[0]
			}
		}
		s.run(10 * milli)
	}
	s.t.Fatalf("no response to %v", req)
	return nil
}

func (c *client) acquireReq(seq uint64, name string, waitMS uint64) *nodev1.Request {
	return &nodev1.Request{Op: &nodev1.Request_Acquire{Acquire: &nodev1.Acquire{
		Header: c.header(), Id: &nodev1.AcquireId{Seq: seq}, Name: name, Mode: lockv1.Mode_MODE_EXCLUSIVE,
		WaitMs: waitMS,
	}}}
}

// next returns an acquire with the next seq that does not wait.
func (c *client) next(name string) *nodev1.Request {
	c.seq++
	return c.acquireReq(c.seq, name, 0)
}

func (c *client) nextPoll(name string) *nodev1.Request {
	q := c.next(name)
	q.GetAcquire().Poll, q.GetAcquire().WaitMs = true, 1
	return q
}

func (c *client) cancel(seq uint64, name string) *nodev1.Request {
	return &nodev1.Request{Op: &nodev1.Request_Cancel{Cancel: &nodev1.Cancel{
		Header: c.header(), Id: &nodev1.AcquireId{Seq: seq}, Name: name,
	}}}
}

func (c *client) releaseReq(seq uint64, name string, token uint64) *nodev1.Request {
	return &nodev1.Request{Op: &nodev1.Request_Release{Release: &nodev1.Release{
		Header: c.header(), Id: &nodev1.AcquireId{Seq: seq}, Name: name, Token: token,
	}}}
}

func (c *client) closeReq(reason lockv1.LostReason, actor, comment string) *nodev1.Request {
	return &nodev1.Request{Op: &nodev1.Request_Close{Close: &nodev1.CloseRegistration{
		Header: c.header(), Reason: reason, Actor: actor, Comment: comment,
	}}}
}

// send gives a copy of a request to a node, and returns its ID.
func (c *client) send(n *simNode, q *nodev1.Request) uint64 {
	return c.s.send(n, c.stream, c.shard, &nodev1.Request{Op: q.Op, OverQuota: q.OverQuota, Account: c.name})
}

func (c *client) do(q *nodev1.Request) *nodev1.Response {
	c.s.t.Helper()
	return c.s.do(c.shard, c.stream, &nodev1.Request{Op: q.Op, Account: c.name})
}

func (c *client) acquire(name string, waitMS uint64) *nodev1.Response {
	c.s.t.Helper()
	c.seq++
	return c.s.do(c.shard, c.stream, c.acquireReq(c.seq, name, waitMS))
}

// mustAcquire acquires a lock and returns its fencing token.
func (c *client) mustAcquire(name string) uint64 {
	c.s.t.Helper()
	return c.mustGrant(name).Token
}

func (c *client) mustGrant(name string) *nodev1.Granted {
	c.s.t.Helper()
	r := c.acquire(name, 0)
	if r.GetAcquire().GetGranted() == nil {
		c.s.t.Fatalf("acquire %s: got %v, want a grant", name, r)
	}
	return r.GetAcquire().GetGranted()
}

func (c *client) mustWait(q *nodev1.Request) *nodev1.Waiting {
	c.s.t.Helper()
	r := c.do(q)
	if r.GetAcquire().GetWaiting() == nil {
		c.s.t.Fatalf("%v: got %v, want a wait", q, r)
	}
	return r.GetAcquire().GetWaiting()
}

func (c *client) release(seq uint64, name string, token uint64) *nodev1.Response {
	c.s.t.Helper()
	return c.s.do(c.shard, c.stream, c.releaseReq(seq, name, token))
}

// left returns the remaining lease at the leader, or 0 if the session has no registration.
func (c *client) left() Time {
	r := c.s.waitLeader(c.shard).w.byShard[c.shard]
	v, _ := r.m.Lookup(c.session)
	return Time(r.leader.leases.remaining(v.Registration, c.s.now))
}

// about reports whether a lease is at most want, and shorter only by the time that a few requests take.
func about(got, want Time) bool { return got <= want && got > want-400*milli }

func (s *sim) forceRelease(name string) {
	s.t.Helper()
	q := &nodev1.ForceRelease{Name: name, Actor: "op", Reason: "test"}
	if r := s.do(1, 9, &nodev1.Request{Op: &nodev1.Request_ForceRelease{ForceRelease: q}}); r.Failure != nil {
		s.t.Fatal(r.Failure)
	}
}

// renew sends one renewal to the nodes given, or to all that are up.
func (c *client) renew(nodes ...*simNode) uint64 {
	c.number++
	c.sent[c.number] = c.s.now
	if len(nodes) == 0 {
		nodes = c.s.nodes
	}
	for _, n := range nodes {
		if n.up {
			n.in.Renewals = append(n.in.Renewals, Renewals{Stream: c.stream,
				Batch: &nodev1.RenewBatch{Renewals: []*nodev1.Renew{{
					SessionId: c.session[:], Number: c.number, Account: fmt.Sprint(c.stream),
					Tags: []*nodev1.ListedTag{{Shard: uint32(c.shard), Registration: c.reg, Epoch: c.epoch}}}}}})
		}
	}
	return c.number
}

// acks records the results of renewals, and the loss hints.
type acks struct {
	covered map[StreamID]uint64 // newest number whose registration was renewed
	hints   map[StreamID]int
	byNode  map[NodeID]int // results of any kind
}

func (s *sim) watch() *acks {
	a := &acks{map[StreamID]uint64{}, map[StreamID]int{}, map[NodeID]int{}}
	prev := s.onReply
	s.onReply = func(n *simNode, r Reply) {
		if prev != nil {
			prev(n, r)
		}
		unchanged, changed := len(r.Renewed.GetUnchanged()) > 0, r.Renewed.GetTags()
		if unchanged || len(changed) > 0 {
			a.byNode[n.id]++
		}
		if unchanged || len(changed) > 0 && changed[0].Epoch != 0 {
			a.covered[r.Stream] = max(a.covered[r.Stream], r.Renewed.Number)
		}
		if r.Hint != nil {
			a.hints[r.Stream]++
		}
	}
	return a
}

// live reports whether the registration is live at the shard's leader. It is true while there is no leader.
func (c *client) live() bool {
	n := c.s.leader(c.shard)
	if n == nil {
		return true
	}
	_, ok := n.w.byShard[c.shard].m.Get(shard.Registration(c.reg))
	return ok
}

// nameIn returns a name that the shard owns.
func (s *sim) nameIn(id shard.ID, i int) string {
	for k := i * 1000; ; k++ {
		name := fmt.Sprintf("job/%d", k)
		for _, n := range s.nodes {
			if n.up && n.w.byShard[id] != nil && n.w.byShard[id].group.Initialized() {
				if n.w.byShard[id].m.Owns(name) {
					return name
				}
				break
			}
		}
	}
}
