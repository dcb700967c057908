package core

import (
	"container/list"
	"slices"
	"time"

	"github.com/mortise-lock/mortise/gateway/core/internal/route"
	"github.com/mortise-lock/mortise/gateway/core/internal/timer"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
)

const (
	// maxEvictionScan bounds the sessions that one call examines to find idle ones.
	maxEvictionScan = 256
	// sessionUnitBytes is about the memory of a session, and lossBytes that of a remembered loss without its strings.
	sessionUnitBytes, lossBytes = 1 << 10, 192
)

// unaryTable holds the unary sessions that recently used this gateway.
type unaryTable struct {
	*env
	sessions map[shard.SessionID]*unarySession
	byUse    list.List                   // of the *unarySession in sessions, least recently used first
	acquires map[acquireKey]*acquireCall // in progress
	size     int                         // the sum over sessions
}

// unarySession caches the state of a session for unary calls. Any gateway can rebuild it from the shards.
type unarySession struct {
	*env
	session
	table  *unaryTable
	root   Root
	ended  *lockv1.Failure // set once the session is known to have ended
	losses lossLog
	size   int // counts against Limits.UnarySessions; 0 once evicted

	acquires   []*acquireCall // in progress
	opCalls    int            // Release and Cancel calls in progress
	evictTimer timer.Timer
	use        *list.Element // in table.byUse

	// renewTimer schedules renewals on behalf of waiting acquires. No such renewal starts before nextRenewal.
	renewTimer  timer.Timer
	nextRenewal Time
	// detached is the latest sweep that no call waits for. Keeping only one bounds the work left by finished calls.
	detached *sweep
}

// open handles OpenSession by registering a new session in its root shard.
func (t *unaryTable) open(cl *call, r *lockv1.OpenSessionRequest) *lockv1.Failure {
	id, f := t.newIdentity(cl.owner, r.Client, r.TtlMs)
	if f == nil {
		f = t.admitter.admitSession(cl.account)
	}
	if f != nil {
		return f
	}
	root := t.chooseRoot()
	if root == nil {
		return route.NoMap()
	}
	// Bypass the shard's admission control: a nearly full disk in the root shard must not keep the client from locks in
	// other shards.
	msg := registerRequest(id.Session, id.Client, id.TTL)
	msg.Account, msg.GetRegister().Root = cl.account, true
	cl.await(t.routes.Call(root.ID, msg, func(resp *nodev1.Response) {
		f := resp.Failure
		if reason.Of(f) == reason.SessionEnded { // an earlier attempt registered the session, which then expired
			f = t.routes.Unreachable(root.ID)
		}
		id.Root = Root{root.ID, resp.GetRegister().GetRegistration()}
		cl.respond(&lockv1.OpenSessionResponse{SessionId: t.cfg.Tokens.Mint(id), TtlMs: millis(id.TTL)}, f)
	}))
	return nil
}

// chooseRoot ranks the shards by criteria of decreasing weight, and picks one of the best at random.
func (t *unaryTable) chooseRoot() *route.Shard {
	var best []*route.Shard
	bestRank := 0
	for _, s := range t.routes.Shards {
		permanent := len(s.Owns) > 0 || len(s.Voters) > 1 // the map may drop a new shard that has only one voter
		rank := 0
		for _, ok := range []bool{permanent, s.Connected(), s.Local, s.Ready(), len(s.Owns) > 0} {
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
	return best[t.cfg.Random()%uint64(len(best))]
}

// verifyUnary is like verify, but rejects the token of a stream session, which has no root shard.
func (t *unaryTable) verifyUnary(token string) (Identity, *lockv1.Failure) {
	id, f := t.verify(token)
	if f == nil && id.Root == (Root{}) {
		f = invalid("session_id", "must come from OpenSession; a stream's session acquires and renews on its stream")
	}
	return id, f
}

// session returns the cached state of a session, adding it if necessary, and postpones its eviction.
func (t *unaryTable) session(id Identity, account string) *unarySession {
	s := t.sessions[id.Session]
	if s == nil {
		t.makeRoom(1)
		s = &unarySession{env: t.env, table: t, root: id.Root, size: 1,
			session: session{id: id.Session, ttl: id.TTL, client: id.Client, account: account}}
		s.renewTimer.Fire, s.evictTimer.Fire = s.renewWhileWaiting, s.evictIfIdle
		t.sessions[id.Session], s.use, t.size = s, t.byUse.PushBack(s), t.size+1
	}
	s.postponeEviction()
	return s
}

// makeRoom evicts the least recently used idle sessions. The cache rejects nothing: it exceeds its limit only while it
// has many busy sessions, whose calls are charged to their accounts.
func (t *unaryTable) makeRoom(size int) {
	for n := min(len(t.sessions), maxEvictionScan); n > 0 && t.size+size > t.cfg.Limits.UnarySessions; n-- {
		t.byUse.Front().Value.(*unarySession).evictIfIdle()
	}
}

// resize accounts for a change of the session's losses. The next KeepAlive of any session makes room for them.
func (s *unarySession) resize() {
	bytes := 0
	for _, l := range s.losses.losses {
		bytes += lossBytes + len(l.hold.GetName()) + len(l.hold.GetActor()) + len(l.hold.GetComment())
	}
	if size := 1 + bytes/sessionUnitBytes; s.size > 0 {
		s.table.size, s.size = s.table.size+size-s.size, size
	}
}

func (s *unarySession) postponeEviction() {
	s.table.byUse.MoveToBack(s.use)
	s.timers.After(&s.evictTimer, max(2*s.ttl, time.Minute))
}

// evictIfIdle drops the cached session unless it has a call or an operation in progress.
func (s *unarySession) evictIfIdle() {
	isOp := func(r *route.Request) bool { _, ok := r.Owner.(operation); return ok }
	if len(s.acquires)+s.opCalls > 0 || slices.ContainsFunc(s.requests.Requests, isOp) ||
		slices.ContainsFunc(s.regs, func(g *registration) bool { return len(g.queue) > 0 }) {
		s.postponeEviction()
		return
	}
	s.discard()
	s.timers.Stop(&s.evictTimer)
	s.table.byUse.Remove(s.use)
	s.table.size, s.size = s.table.size-s.size, 0
	delete(s.table.sessions, s.id)
}

// renewWhileWaiting keeps the session alive while one of its acquires is queued or in flight.
func (s *unarySession) renewWhileWaiting() {
	waiting := func(a *acquireCall) bool { return !a.op.done }
	if s.now() < s.nextRenewal || !slices.ContainsFunc(s.acquires, waiting) {
		return
	}
	s.nextRenewal = s.now() + s.ttl/3
	s.timers.Set(&s.renewTimer, s.nextRenewal)
	w := s.newSweep(renewUnlessHolding)
	w.done = func() {
		if s.ended == nil {
			return
		}
		for _, a := range slices.Clone(s.acquires) {
			if waiting(a) {
				a.abort(s.ended)
			}
		}
	}
	w.start()
}

// handleRegistrationEnded handles a shard's notification that one of the session's registrations has ended.
func (s *unarySession) handleRegistrationEnded(e *lockv1.RegistrationEndedEvent) {
	if endsSession(e.Reason) || s.root == (Root{shard.ID(e.Shard), e.Registration}) {
		s.ended = sessionEndedBy(e.Reason, e.Actor, e.Comment)
	}
	if g := s.find(shard.ID(e.Shard)); g != nil && g.num == e.Registration {
		g.end(e)
	}
}

// call sends a request on behalf of the session.
func (s *unarySession) call(to shard.ID, q *nodev1.Request, done route.OwnerFunc) *route.RPC {
	q.Account = s.account
	return s.routes.Call(to, q, done)
}

func (s *unarySession) linkRequest(updates ...*nodev1.LinkUpdate) *nodev1.Request {
	return &nodev1.Request{Op: &nodev1.Request_UpdateLinks{UpdateLinks: &nodev1.UpdateLinks{
		SessionId: s.id[:], Registration: s.root.Registration, Updates: updates}}}
}

func probeRequest(q *nodev1.Probe) *nodev1.Request {
	return &nodev1.Request{Op: &nodev1.Request_Probe{Probe: q}}
}

// registerRequest returns a Register that is admitted even by a shard that rejects new work.
func registerRequest(id shard.SessionID, client string, ttl Time) *nodev1.Request {
	return &nodev1.Request{Op: &nodev1.Request_Register{Register: &nodev1.Register{
		SessionId: id[:], Client: client, TtlMs: millis(ttl), HasState: true}}}
}
