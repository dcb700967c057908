package core

import (
	"encoding/hex"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sort"
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"
)

// This file models a cluster with exclusive locks, registrations and cached results. Commands apply immediately and
// state is never lost. Faults are injected only between the model and the gateway.

type acquireState int

const (
	stateGranted acquireState = iota + 1
	stateWaiting
	stateEnded
)

type modelAcquire struct {
	reg       *modelRegistration
	key       string
	id        *nodev1.AcquireId
	name      string
	token     uint64
	state     acquireState
	endReason nodev1.EndReason
	dead      bool // its registration ended while the lock was frozen
}

type modelRegistration struct {
	num, epoch uint64
	sess       shard.SessionID
	acquires   map[string]*modelAcquire
	live       bool
	endReason  lockv1.LostReason // set when it ends
	lost       []*lockv1.LostHold
	deadline   Time     // if the model has a TTL
	movedTo    []uint32 // destinations of completed migrations

	firstIncompleteSeq, highestSeq uint64
	affectedAt                     map[*modelAcquire]uint64 // the epoch at which an acquire left
}

type modelLock struct {
	holder *modelAcquire
	queue  []*modelAcquire
}

type modelShard struct {
	id     uint32
	leader uint64
	term   uint64
	next   uint64
	regs   map[uint64]*modelRegistration
	locks  map[string]*modelLock
	grants []string // "name token" in order, for FIFO checks
	// resolved lists the waits that were granted or ended, and have not been reported yet.
	resolved []*modelAcquire
	clock    func() Time
	migrator *migrator // nil unless migrations are enabled
}

func newShard(id uint32, leader uint64) *modelShard {
	return &modelShard{
		id: id, leader: leader, term: 5, next: 100, regs: map[uint64]*modelRegistration{},
		locks: map[string]*modelLock{},
	}
}

func (s *modelShard) lock(name string) *modelLock {
	l := s.locks[name]
	if l == nil {
		l = &modelLock{}
		s.locks[name] = l
	}
	return l
}

func (s *modelShard) free(o *modelAcquire, cause nodev1.EndReason) {
	l := s.lock(o.name)
	if l.holder == o {
		l.holder = nil
	}
	l.queue = slices.DeleteFunc(l.queue, func(w *modelAcquire) bool { return w == o })
	o.state, o.endReason = stateEnded, cause
	if l.holder == nil && len(l.queue) > 0 {
		w := l.queue[0]
		l.queue = l.queue[1:]
		s.grant(l, w)
		s.resolved = append(s.resolved, w)
	}
}

func (s *modelShard) grant(l *modelLock, o *modelAcquire) {
	s.next++
	o.state, o.token = stateGranted, s.next
	l.holder = o
	s.grants = append(s.grants, fmt.Sprint(o.name, " ", o.key))
}

// endedIdle is the cause for which an empty, unused registration ends. Clients never see it.
const endedIdle = lockv1.LostReason_LOST_REASON_UNSPECIFIED

func (s *modelShard) end(r *modelRegistration, cause lockv1.LostReason) {
	r.live, r.endReason = false, cause
	for _, k := range slices.Sorted(maps.Keys(r.acquires)) {
		if o := r.acquires[k]; o.state != stateEnded && !s.migrator.deferEnd(s, o) {
			if o.state == stateWaiting {
				s.resolved = append(s.resolved, o)
			} else if cause == lockv1.LostReason_LOST_REASON_EXPIRED || cause == lockv1.LostReason_LOST_REASON_REVOKED {
				r.lost = append(r.lost, &lockv1.LostHold{Name: o.name, Token: o.token, Reason: cause})
			}
			s.free(o, nodev1.EndReason_END_REASON_REGISTRATION_ENDED)
		}
	}
}

// lastEnd returns the session's newest ended registration in this shard, or nil.
func (s *modelShard) lastEnd(id shard.SessionID) (e *modelRegistration) {
	for _, r := range s.regs {
		if r.sess == id && !r.live && (e == nil || r.num > e.num) {
			e = r
		}
	}
	return e
}

func reject(code codes.Code, reason string) *nodev1.Response {
	return &nodev1.Response{Failure: fail(code, reason, "", "", reason)}
}

func idKey(id *nodev1.AcquireId) string {
	if id == nil {
		return ""
	}
	return fmt.Sprint(id.Seq, hex.EncodeToString(id.RequestId))
}

func (s *modelShard) result(o *modelAcquire) *nodev1.Response {
	a := &nodev1.AcquireResult{}
	switch o.state {
	case stateGranted:
		a.State = &nodev1.AcquireResult_Granted{Granted: &nodev1.Granted{
			Token: o.token, LeaseMs: 9000, Shard: s.id, Registration: o.reg.num, Epoch: o.reg.epoch,
		}}
	case stateWaiting:
		a.State = &nodev1.AcquireResult_Waiting{Waiting: &nodev1.Waiting{
			Shard: s.id, Registration: o.reg.num, Epoch: o.reg.epoch,
			Position: uint64(slices.Index(s.lock(o.name).queue, o)),
		}}
	case stateEnded:
		a.State = &nodev1.AcquireResult_Ended{Ended: &nodev1.Ended{Reason: o.endReason}}
	}
	return &nodev1.Response{Result: &nodev1.Response_Acquire{Acquire: a}}
}

func done() *nodev1.Response {
	return &nodev1.Response{Result: &nodev1.Response_Done{Done: &nodev1.Done{}}}
}

func (s *modelShard) byToken(name string, token uint64) *modelAcquire {
	if l := s.locks[name]; l != nil && l.holder != nil && l.holder.token == token {
		return l.holder
	}
	return nil
}

func (s *modelShard) apply(req *nodev1.Request) *nodev1.Response {
	if r := s.migrator.checkOwnership(s, req); r != nil {
		return r
	}
	switch q := req.Op.(type) {
	case *nodev1.Request_Fast:
		return &nodev1.Response{Result: &nodev1.Response_Fast{Fast: &nodev1.FastResult{}}}
	case *nodev1.Request_HoldCheck:
		return s.holdCheck(q.HoldCheck)
	case *nodev1.Request_Acquire:
		r, rejection := s.useSession(q.Acquire.Header, q.Acquire.Id)
		if rejection != nil {
			return rejection
		}
		k := idKey(q.Acquire.Id)
		o := r.acquires[k]
		if seq := q.Acquire.Id.Seq; o == nil && seq != 0 && seq < r.firstIncompleteSeq {
			return reject(codes.FailedPrecondition, reason.StaleRequest)
		}
		if o == nil {
			o = &modelAcquire{reg: r, key: k, id: q.Acquire.Id, name: q.Acquire.Name}
			r.acquires[k] = o
			l := s.lock(o.name)
			switch {
			case l.holder == nil:
				s.grant(l, o)
			case q.Acquire.WaitMs == 0 && !q.Acquire.Poll:
				o.state, o.endReason = stateEnded, nodev1.EndReason_END_REASON_BUSY
			default:
				o.state = stateWaiting
				l.queue = append(l.queue, o)
			}
		}
		return s.result(o)
	case *nodev1.Request_Cancel:
		r, rejection := s.useSession(q.Cancel.Header, q.Cancel.Id)
		if rejection != nil {
			return rejection
		}
		k := idKey(q.Cancel.Id)
		o := r.acquires[k]
		if o == nil {
			r.acquires[k] = &modelAcquire{
				reg: r, key: k, name: q.Cancel.Name, state: stateEnded,
				endReason: nodev1.EndReason_END_REASON_CANCELLED,
			}
		} else if o.state != stateEnded {
			s.resolved = append(s.resolved, o)
			s.free(o, nodev1.EndReason_END_REASON_CANCELLED)
		}
		return done()
	case *nodev1.Request_Release:
		if h := q.Release.Header; len(h.GetSessionId()) > 0 && s.lookup(shard.SessionID(h.SessionId)) == nil {
			return s.releaseUnregistered(shard.SessionID(h.SessionId))
		}
		if q.Release.Header != nil {
			r, rejection := s.useSession(q.Release.Header, q.Release.Id)
			if rejection != nil {
				return rejection
			}
			if o := r.acquires[idKey(q.Release.Id)]; o != nil && o.token == q.Release.Token {
				if o.state == stateGranted {
					s.free(o, nodev1.EndReason_END_REASON_HOLD_ENDED)
				}
				return done()
			}
		}
		o := s.byToken(q.Release.Name, q.Release.Token)
		if o == nil {
			return reject(codes.FailedPrecondition, reason.TokenNotCurrent)
		}
		o.reg.raiseEpoch(o)
		s.free(o, nodev1.EndReason_END_REASON_HOLD_ENDED)
		return done()
	case *nodev1.Request_Close:
		session := shard.SessionID(q.Close.Header.SessionId)
		r := s.lookup(session)
		if e := s.lastEnd(session); r == nil && e != nil && endsSession(e.endReason) {
			return sessionEnded()
		}
		if r == nil {
			r = s.register(session)
		}
		s.end(r, q.Close.Reason)
		return &nodev1.Response{Result: &nodev1.Response_Close{Close: &nodev1.CloseResult{Client: "c",
			HoldsReleased: uint64(len(r.lost)), Lost: r.lost}}}
	case *nodev1.Request_Describe:
		d := &lockv1.DescribeResponse{}
		if l := s.locks[q.Describe.Name]; l != nil && l.holder != nil {
			d.Holders = []*lockv1.Holder{{Client: "c", Token: l.holder.token}}
			d.Waiters = uint64(len(l.queue))
		}
		return &nodev1.Response{Result: &nodev1.Response_Describe{Describe: d}}
	case *nodev1.Request_List:
		l := &nodev1.ListResult{Owns: s.migrator.owns(s)}
		var names []string
		for n, k := range s.locks {
			if k.holder != nil && n > q.List.After && len(n) >= len(q.List.Prefix) &&
				n[:len(q.List.Prefix)] == q.List.Prefix {
				names = append(names, n)
			}
		}
		sort.Strings(names)
		for _, n := range names {
			if len(l.Locks) == int(q.List.Max) {
				l.More = true
				break
			}
			l.Locks = append(l.Locks, &lockv1.DescribeResponse{Name: n})
		}
		return &nodev1.Response{Result: &nodev1.Response_List{List: l}}
	case *nodev1.Request_ListRegistrations:
		l := &nodev1.ListRegistrationsResult{}
		for _, r := range s.regs {
			if r.live {
				l.Registrations = append(l.Registrations, &nodev1.RegistrationInfo{SessionId: r.sess[:], Client: "c"})
			}
		}
		return &nodev1.Response{Result: &nodev1.Response_ListRegistrations{ListRegistrations: l}}
	}
	return reject(codes.Internal, "UNKNOWN_OP")
}

// modelNode is a node's end of its stream to one gateway.
type modelNode struct {
	id    uint64
	up    bool
	in    []*nodev1.Request
	renew []*nodev1.Renew
	out   []*nodev1.ExchangeResponse
	waits map[string]uint64 // "shard/reg/key" -> request id
}

// sim runs cores against a modelled cluster in one thread, from a seed.
type sim struct {
	rng    *rand.Rand
	now    Time
	core   *Core
	out    Output
	shards []*modelShard
	nodes  []*modelNode
	m      *placementv1.Map
	// Fault probabilities, per thousand.
	unknown, reorder, duplicate int
	// reject, if set, intercepts requests to leaders. A non-nil result replaces the shard's response.
	reject func(req *nodev1.Request) *nodev1.Response
	// wrongHint, if set, replaces the leader hint in NOT_LEADER responses.
	wrongHint func(attempts uint64) *nodev1.LeaderHint

	// incomplete has the calls that have had no final reply, and blocking the calls from Output.Blocking.
	incomplete map[*Call]bool
	blocking   []*Call

	streams     map[StreamID]*streamClient
	results     map[unaryID][]Reply
	calls       unaryID // started by sim.start
	mapRequests int     // steps that set Output.WantMap
	// observe, if set, observes each request that reaches a node.
	observe func(op any)
	// region is the gateway's region.
	region string
}

type hashRouter int

func (r hashRouter) Route(name string) (shard.ID, bool) {
	h := uint32(2166136261)
	for i := range len(name) {
		h = (h ^ uint32(name[i])) * 16777619
	}
	return shard.ID(h%uint32(r) + 1), true
}

type plainSessions struct{}

func (plainSessions) Mint(id Identity) string {
	return fmt.Sprintf("%x:%d %s", id.Session[:], id.TTL, id.Client)
}

func (plainSessions) Replace(string) string { return "" }

func (plainSessions) Verify(s string) (Identity, error) {
	var id Identity
	var b []byte
	if _, err := fmt.Sscanf(s, "%32x:%d %s", &b, &id.TTL, &id.Client); err != nil {
		return id, fmt.Errorf("malformed")
	}
	copy(id.Session[:], b)
	return id, nil
}

func newSim(seed uint64, shards, nodes int) *sim {
	w := &sim{rng: rand.New(rand.NewPCG(seed, 7)), streams: map[StreamID]*streamClient{},
		results: map[unaryID][]Reply{}, incomplete: map[*Call]bool{}}
	w.m = &placementv1.Map{Generation: 1, Shards: []*placementv1.Shard{{Id: 0}}}
	for i := range nodes {
		w.nodes = append(w.nodes, &modelNode{id: uint64(i + 1), waits: map[string]uint64{}})
		w.m.Nodes = append(w.m.Nodes, &placementv1.Node{Id: uint64(i + 1)})
	}
	for i := range shards {
		w.shards = append(w.shards, newShard(uint32(i+1), uint64(i%nodes+1)))
		w.shards[i].clock = func() Time { return w.now }
		ms := &placementv1.Shard{Id: uint32(i + 1)}
		for j := range nodes {
			ms.Replicas = append(ms.Replicas, &placementv1.Replica{Id: uint64(j + 1), Node: uint64(j + 1)})
		}
		w.m.Shards = append(w.m.Shards, ms)
	}
	w.core = w.newCore()
	return w
}

func (w *sim) newCore() *Core {
	return New(Config{Tokens: plainSessions{}, Random: w.rng.Uint64, Region: w.region})
}

// boot gives the core its map and nodes.
func (w *sim) boot() {
	w.step(Input{Kind: MapUpdate, Map: w.m, Router: hashRouter(len(w.shards))})
	for _, n := range w.nodes {
		w.up(n)
	}
	w.settle()
}

func (w *sim) step(in Input) {
	for _, c := range in.Calls {
		if !c.Abort {
			w.incomplete[c] = true
		}
	}
	w.core.Step(&in, w.now, &w.out)
	for i := range w.out.Nodes {
		s := &w.out.Nodes[i]
		if n := w.nodes[s.Node-1]; n.up {
			n.in = append(n.in, s.Requests...)
			n.renew = append(n.renew, s.Renew...)
		}
	}
	for i := range w.out.Streams {
		frame := &w.out.Streams[i]
		for _, r := range frame.Replies {
			w.checkReply(r)
		}
		if frame.Stream >= unaryStreams {
			w.receiveUnary(frame)
		} else {
			w.streams[frame.Stream].receive(frame)
		}
	}
	for _, r := range w.out.Undeliverable {
		w.checkReply(r)
		r.Call.State.(*streamClient).receiveUndeliverable(r)
	}
	w.blocking = append(w.blocking, w.out.Blocking...)
	if w.out.WantMap {
		w.mapRequests++
	}
	w.out.Reset()
}

// checkReply panics if a reply violates G2.
func (w *sim) checkReply(r Reply) {
	if !w.incomplete[r.Call] || (r.Response == nil) == (r.Failure == nil) {
		panic(fmt.Sprintf("%v got %+v, which is malformed or follows its final reply", r.Call.Request, r))
	}
	if !r.More {
		delete(w.incomplete, r.Call)
	}
}

func (w *sim) up(n *modelNode) {
	n.up = true
	n.in, n.renew, n.out = nil, nil, nil
	clear(n.waits)
	w.step(Input{Kind: NodeUp, Node: n.id})
	f := &nodev1.ExchangeResponse{NodeTimeMs: millis(w.now)}
	for _, s := range w.shards {
		f.Leaders = append(f.Leaders, w.hint(s))
	}
	n.out = append(n.out, f)
}

func (w *sim) down(n *modelNode) {
	n.up = false
	n.in, n.renew, n.out = nil, nil, nil
	w.step(Input{Kind: NodeDown, Node: n.id})
}

func (w *sim) hint(s *modelShard) *nodev1.LeaderHint {
	return &nodev1.LeaderHint{Shard: s.id, Term: s.term, Node: s.leader}
}

// elect starts a new term with the given leader. Queued acquires get no response from the old leader.
func (w *sim) elect(s *modelShard, node uint64) {
	s.term++
	s.leader = node
	for _, n := range w.nodes {
		for k := range n.waits {
			var id uint32
			fmt.Sscanf(k, "%d/", &id)
			if id == s.id {
				delete(n.waits, k)
			}
		}
		if n.up && (n.id == node || w.rng.IntN(4) > 0) {
			n.out = append(n.out, &nodev1.ExchangeResponse{
				NodeTimeMs: millis(w.now), Leaders: []*nodev1.LeaderHint{w.hint(s)},
			})
		}
	}
}

func (w *sim) serve(n *modelNode, req *nodev1.Request) {
	reply := func(r *nodev1.Response) {
		r.Id = req.Id
		n.out = append(n.out, &nodev1.ExchangeResponse{NodeTimeMs: millis(w.now), Responses: []*nodev1.Response{r}})
	}
	if w.observe != nil {
		if q := req.GetLocate(); q != nil {
			w.observe(q)
		} else {
			w.observe(req)
		}
	}
	if q := req.GetLocate(); q != nil {
		const revoked = lockv1.LostReason_LOST_REASON_REVOKED
		res := &nodev1.LocateResult{MapGeneration: w.m.Generation}
		id, _ := sessionID(q.SessionId)
		for _, s := range w.shards {
			if !slices.ContainsFunc(w.m.Shards[s.id].Replicas, func(r *placementv1.Replica) bool {
				return r.Node == n.id
			}) {
				continue
			}
			if s.leader != n.id || w.rng.IntN(10) == 0 {
				res.LeaderHints = append(res.LeaderHints, w.hint(s))
				continue
			}
			for _, r := range s.regs {
				if r.live && r.sess == id {
					res.Located = append(res.Located, &nodev1.Located{Shard: s.id, Registration: r.num})
				}
			}
			if e := s.lastEnd(id); e != nil && e.endReason == revoked {
				res.Located = append(res.Located, &nodev1.Located{Shard: s.id})
			}
		}
		reply(&nodev1.Response{Result: &nodev1.Response_Locate{Locate: res}})
		return
	}
	s := w.shards[req.Shard-1]
	if s.leader != n.id {
		r := reject(codes.Unavailable, "NOT_LEADER")
		if w.rng.IntN(3) > 0 {
			r.Leader = w.hint(s)
		}
		if w.wrongHint != nil {
			r.Leader = w.wrongHint(n.id)
		}
		reply(r)
		return
	}
	if w.reject != nil {
		if r := w.reject(req); r != nil {
			reply(r)
			return
		}
	}
	if w.rng.IntN(1000) < w.unknown {
		if w.rng.IntN(2) == 0 {
			s.apply(req)
			w.notify(s)
		}
		reply(reject(codes.Unavailable, "OUTCOME_UNKNOWN"))
		return
	}
	if req.GetAcquire() == nil && w.rng.IntN(1000) < w.unknown {
		reply(reject(codes.ResourceExhausted, "SHARD_OVERLOADED"))
		return
	}
	r := s.apply(req)
	if wait := r.GetAcquire().GetWaiting(); wait != nil {
		n.waits[fmt.Sprint(s.id, "/", wait.Registration, "/", idKey(req.GetAcquire().Id))] = req.Id
	}
	reply(r)
	if w.rng.IntN(1000) < w.duplicate {
		reply(proto.Clone(r).(*nodev1.Response))
	}
	w.notify(s)
}

// notify sends the responses for the shard's resolved waits.
func (w *sim) notify(s *modelShard) {
	for _, o := range s.resolved {
		for _, n := range w.nodes {
			k := fmt.Sprint(s.id, "/", o.reg.num, "/", o.key)
			if id, ok := n.waits[k]; ok && n.up && n.id == s.leader {
				delete(n.waits, k)
				r := s.result(o)
				r.Id = id
				n.out = append(n.out, &nodev1.ExchangeResponse{
					NodeTimeMs: millis(w.now), Responses: []*nodev1.Response{r},
				})
			}
		}
	}
	s.resolved = nil
}

// deliverOne delivers one randomly chosen message. It returns false if there is none.
func (w *sim) deliverOne() bool {
	var can []func()
	for _, n := range w.nodes {
		if len(n.in) > 0 {
			can = append(can, func() {
				q := n.in[0]
				n.in = n.in[1:]
				w.serve(n, q)
			})
		}
		if len(n.renew) > 0 {
			can = append(can, func() {
				r := n.renew[0]
				n.renew = n.renew[1:]
				w.serveRenew(n, r)
			})
		}
		if len(n.out) > 0 {
			can = append(can, func() {
				i := 0
				if w.rng.IntN(1000) < w.reorder {
					i = w.rng.IntN(len(n.out))
				}
				f := n.out[i]
				n.out = append(n.out[:i:i], n.out[i+1:]...)
				w.step(Input{Kind: NodeFrame, Node: n.id, Response: f})
			})
		}
	}
	if len(can) == 0 {
		return false
	}
	w.now += time.Duration(w.rng.IntN(200)) * time.Microsecond
	can[w.rng.IntN(len(can))]()
	return true
}

// settle runs the simulation for a second, and then until no message has been delivered for 50 ms.
func (w *sim) settle() { w.settleFor(time.Second) }

func (w *sim) settleFor(quiet time.Duration) {
	end := w.now + quiet
	for w.now < end {
		if w.deliverOne() {
			end = max(end, w.now+50*time.Millisecond)
			continue
		}
		w.advance(end)
	}
}

// advance moves time to the next timer, at most to limit.
func (w *sim) advance(limit Time) {
	at, ok := w.core.Next()
	if !ok || at > limit {
		w.now = limit
		return
	}
	w.now = max(w.now, at)
	for _, n := range w.nodes {
		if n.up && len(n.out) == 0 {
			n.out = append(n.out, &nodev1.ExchangeResponse{NodeTimeMs: millis(w.now)}) // ping
		}
	}
	w.step(Input{Kind: Tick})
}
