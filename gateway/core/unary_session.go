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

// maxEvictionScan bounds the busy sessions that one call skips to find an idle one.
const maxEvictionScan = 256

// unaryTable holds the unary sessions that recently used this gateway.
type unaryTable struct {
	*env
	sessions          map[shard.SessionID]*unarySession
	byUse             list.List                   // of the *unarySession in sessions, least recently used first
	acquires          map[acquireKey]*acquireCall // in progress
	backgroundCancels int                         // cancels that outlive their calls (G8)
	keepAliveBytes    int                         // of the KeepAlive requests in progress
}

// unarySession caches the state of a session for unary calls. Any gateway can rebuild it from the shards.
type unarySession struct {
	*env
	session
	table  *unaryTable
	home   Home
	ended  *lockv1.Failure // set once the session is known to have ended
	losses lossLog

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

// open handles OpenSession by registering a new session in its home shard.
func (t *unaryTable) open(cl *call, r *lockv1.OpenSessionRequest) *lockv1.Failure {
	id, f := t.newIdentity(cl.owner, r.Client, r.TtlMs)
	if f != nil {
		return f
	}
	home := t.chooseHome()
	if home == nil {
		return route.NoMap()
	}
	// Bypass admission control: a nearly full disk in the home shard must not keep the client from locks in other
	// shards.
	msg := registerRequest(id.Session, id.Client, id.TTL)
	msg.GetRegister().Home = true
	cl.await(t.routes.Call(home.ID, msg, func(resp *nodev1.Response) {
		f := resp.Failure
		if reason.Of(f) == reason.SessionEnded { // an earlier attempt registered the session, which then expired
			f = t.routes.Unreachable(home.ID)
		}
		id.Home = Home{home.ID, resp.GetRegister().GetRegistration()}
		cl.respond(&lockv1.OpenSessionResponse{SessionId: t.cfg.Tokens.Mint(id), TtlMs: millis(id.TTL)}, f)
	}))
	return nil
}

// chooseHome ranks the shards by criteria of decreasing weight, and picks one of the best at random.
func (t *unaryTable) chooseHome() *route.Shard {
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

// verifyUnary is like verify, but rejects the token of a stream session, which has no home shard.
func (t *unaryTable) verifyUnary(token string) (Identity, *lockv1.Failure) {
	id, f := t.verify(token)
	if f == nil && id.Home == (Home{}) {
		f = invalid("session_id", "must come from OpenSession; a stream's session acquires and renews on its stream")
	}
	return id, f
}

// session returns the cached state of a session, adding it if necessary, and postpones its eviction.
func (t *unaryTable) session(id Identity) (*unarySession, *lockv1.Failure) {
	s := t.sessions[id.Session]
	if s == nil {
		if len(t.sessions) >= t.cfg.Limits.UnarySessions && !t.makeRoom() {
			return nil, LimitReached("unary_sessions", t.cfg.Limits.UnarySessions)
		}
		s = &unarySession{
			env: t.env, table: t, home: id.Home, session: session{id: id.Session, ttl: id.TTL, client: id.Client},
		}
		s.renewTimer.Fire, s.evictTimer.Fire = s.renewWhileWaiting, s.evictIfIdle
		t.sessions[id.Session], s.use = s, t.byUse.PushBack(s)
	}
	s.postponeEviction()
	return s, nil
}

// makeRoom evicts the least recently used idle session, if it finds one. The tokens of ended sessions stay valid and
// count against no quota, so one client could otherwise keep the cache full.
func (t *unaryTable) makeRoom() bool {
	before := len(t.sessions)
	for range min(before, maxEvictionScan) {
		if t.byUse.Front().Value.(*unarySession).evictIfIdle(); len(t.sessions) < before {
			return true
		}
	}
	return false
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
	if endsSession(e.Reason) || s.home == (Home{shard.ID(e.Shard), e.Registration}) {
		s.ended = sessionEndedBy(e.Reason, e.Actor, e.Comment)
	}
	if g := s.find(shard.ID(e.Shard)); g != nil && g.num == e.Registration {
		g.end(e)
	}
}

func (s *unarySession) linkRequest(updates ...*nodev1.LinkUpdate) *nodev1.Request {
	return &nodev1.Request{Op: &nodev1.Request_UpdateLinks{UpdateLinks: &nodev1.UpdateLinks{
		SessionId: s.id[:], Registration: s.home.Registration, Updates: updates}}}
}

func probeRequest(q *nodev1.Probe) *nodev1.Request {
	return &nodev1.Request{Op: &nodev1.Request_Probe{Probe: q}}
}

// registerRequest returns a Register that is admitted even by a shard that rejects new work.
func registerRequest(id shard.SessionID, client string, ttl Time) *nodev1.Request {
	return &nodev1.Request{Op: &nodev1.Request_Register{Register: &nodev1.Register{
		SessionId: id[:], Client: client, TtlMs: millis(ttl), HasState: true}}}
}
