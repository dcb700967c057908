package core

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/mortise-lock/mortise/gateway/core/internal/route"
	"github.com/mortise-lock/mortise/gateway/core/internal/timer"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"
)

// fenceDelay is how long a revocation waits for its search to complete before it is recorded in the shards that have
// responded. A shard that takes longer probably has no leader.
const fenceDelay = time.Second

// revokeRetryDelay is the time after which a revocation repeats the steps that shards have rejected. It allows several
// tries within callTimeout.
const revokeRetryDelay = time.Second

func closeSession(cl *call, r *lockv1.CloseSessionRequest) *lockv1.Failure {
	badTags, badNames := checkCount("tags", len(r.Tags), maxTags), checkCount("names", len(r.Names), maxTags)
	if f := cmp.Or(cl.badSession, badTags, badNames, checkWatermark("nonce", r.Nonce)); f != nil {
		return f
	}
	shards, f := cl.shardsToClose(r)
	if f != nil {
		return f
	}
	if !cl.routes.HasMap() {
		return route.NoMap()
	}
	x := &closer{env: cl.env, cl: cl, id: *cl.session, nonce: r.Nonce}
	x.start()
	if len(shards) == 0 {
		x.startSearch()
		return nil
	}
	for _, to := range slices.Sorted(maps.Keys(shards)) {
		x.add(&closeStep{shard: to, names: shards[to]})
	}
	x.progress() // all the shards may have left the map
	return nil
}

// shardsToClose returns the shards of a request's tags and names, each with the names that the map routes to it.
func (e *env) shardsToClose(r *lockv1.CloseSessionRequest) (map[shard.ID][]*lockv1.HoldRef, *lockv1.Failure) {
	shards := map[shard.ID][]*lockv1.HoldRef{}
	for _, text := range r.Tags {
		t, f := parseTag(text)
		if f != nil {
			return nil, f
		}
		if e.routes.Shard(t.shard) == nil && !e.routes.Removed(t.shard) {
			e.out.WantMap = true
			f := route.NoMap()
			f.Message = fmt.Sprintf("tags: %q is either invalid, or newer than this gateway's placement map", text)
			return nil, f
		}
		shards[t.shard] = nil
	}
	for _, name := range r.Names {
		if checkName(name) != nil {
			continue // its acquire was rejected, which must not keep the session's holds from being released
		}
		id, ok := e.routes.Owner(name)
		if !ok {
			return nil, route.NoMap()
		}
		shards[id] = append(shards[id], &lockv1.HoldRef{Name: name})
	}
	return shards, nil
}

func revokeSession(cl *call, r *lockv1.RevokeSessionRequest) *lockv1.Failure {
	session, f := checkSessionHex(r.Id)
	if f != nil {
		return f
	}
	if f := checkText("reason", r.Reason, lockv1.MaxReasonBytes); f != nil {
		return f
	}
	if !cl.routes.HasMap() {
		return route.NoMap()
	}
	// The session's real TTL and client name are unknown. Placeholders suffice, because any registration
	// created with them is closed by the same log command.
	id := Identity{Session: session, TTL: lockv1.DefaultTTL, Client: cl.reader.caller}
	x := &closer{env: cl.env, cl: cl, id: id, revoke: r}
	x.start()
	x.startSearch()
	return nil
}

// closer ends a session's registrations, each as soon as it is found. It runs until the call's deadline even if the
// caller disconnects, so it takes over the call's charge.
//
// An incomplete revocation continues after its response, for as long as the shards that it has reached remember it. A
// closed session's client stops renewing, but a revoked one may never be notified and would keep its other locks.
type closer struct {
	*env
	cl     *call
	charge charge
	nonce  uint64
	id     Identity
	revoke *lockv1.RevokeSessionRequest // nil for CloseSession

	search    *route.Locate // nil unless a search of all shards is running
	steps     []*closeStep
	followed  map[followedName]bool
	timeout   timer.Timer
	fallback  timer.Timer // starts the fencing if a shard does not respond to the search
	retry     timer.Timer // repeats the failed steps of a revocation
	fencing   bool        // a revocation has found the session
	responded bool
	total     lockv1.RevokeSessionResponse
}

// closeStep ends the session in one shard. It sends Close, and then a HoldCheck to find the destinations of migrations.
// If the session has no registration there, Close still leaves a record that the session has ended, with which the
// shard rejects an acquire or an import that is still in flight.
type closeStep struct {
	shard shard.ID
	// source is the shard that migrated holds here, or 0. Each source gets its own step, because its import may
	// have created a registration after an earlier step.
	source  shard.ID
	names   []*lockv1.HoldRef // locks of the session that may have migrated from this shard
	fence   bool              // the search found no registration in this shard
	copied  bool              // the registration serves a copy of the client, and stays open
	rpc     *route.RPC
	failure *lockv1.Failure
}

// followedName records that a step covers a name in a shard.
type followedName struct {
	shard shard.ID
	name  string
}

func (x *closer) start() {
	x.followed = map[followedName]bool{}
	x.charge, x.cl.charge = x.cl.charge, charge{}
	x.timers.Stop(&x.cl.timer)
	x.timers.Set(&x.timeout, x.cl.softDeadline)
	x.timeout.Fire = func() {
		x.respond()
		if x.revoking[x.id.Session] != x {
			x.stop()
		}
	}
	x.retry.Fire = x.retryFailed
	if x.revoke != nil {
		x.timers.After(&x.retry, revokeRetryDelay)
	}
}

func (x *closer) startSearch() {
	x.search = x.routes.Locate(x.cl.account, x.id.Session, func(l *nodev1.Located) {
		if x.revoke != nil && !x.fencing {
			x.fencing, x.fallback.Fire = true, x.fenceShards
			x.timers.After(&x.fallback, min(fenceDelay, (x.cl.softDeadline-x.now())/2))
		}
		if l.Registration != 0 {
			x.add(&closeStep{shard: shard.ID(l.Shard)})
		}
	}, func() {
		x.search = nil
		if x.fencing {
			x.fenceShards()
		}
		x.progress()
	})
}

// fenceShards records the revocation in the shards in which the search found no registration. The client may not know
// of the revocation, and could otherwise acquire locks there.
func (x *closer) fenceShards() {
	for _, sh := range x.routes.Shards {
		if !sh.Skippable() && (x.search == nil || !x.search.Awaits(sh.ID)) {
			x.add(&closeStep{shard: sh.ID, fence: true})
		}
	}
}

// add starts a step, unless earlier steps cover its source and all its names.
func (x *closer) add(s *closeStep) {
	var names []*lockv1.HoldRef
	for _, h := range s.names {
		if key := (followedName{s.shard, h.Name}); !x.followed[key] {
			x.followed[key], names = true, append(names, h)
		}
	}
	sameSource := func(t *closeStep) bool { return t.shard == s.shard && t.source == s.source }
	if x.routes.Removed(s.shard) || len(names) == 0 && slices.ContainsFunc(x.steps, sameSource) {
		return
	}
	s.names, x.steps = names, append(x.steps, s)
	x.close(s)
}

func (x *closer) send(s *closeStep, q *nodev1.Request, next route.OwnerFunc) {
	q.Account = x.cl.account
	s.rpc = x.routes.Call(s.shard, q, func(resp *nodev1.Response) {
		// LIMIT_REACHED means that there is nothing to close: a full shard rejects only new registrations.
		f := resp.Failure
		if f == nil || rejectsSession(f) || reason.Of(f) == reason.LimitReached && !s.fence {
			next(resp)
		} else {
			s.failure = f
		}
		x.progress()
	})
}

// retryFailed repeats the failed steps. It drops those whose shards have left the map, and those that fenceShards would
// no longer start.
func (x *closer) retryFailed() {
	x.timers.After(&x.retry, revokeRetryDelay)
	x.steps = slices.DeleteFunc(x.steps, func(s *closeStep) bool {
		switch sh := x.routes.Shard(s.shard); {
		case x.routes.Removed(s.shard), s.fence && sh != nil && sh.Skippable():
			s.rpc.Stop()
			return true
		case s.failure != nil:
			s.failure = nil
			x.close(s)
		}
		return false
	})
	x.progress()
}

// close ends the session's registration, whatever its number.
func (x *closer) close(s *closeStep) {
	op := &nodev1.CloseRegistration{
		Reason: lockv1.LostReason_LOST_REASON_CLOSED,
		Header: &nodev1.SessionHeader{
			SessionId: x.id.Session[:], Client: x.id.Client, TtlMs: millis(x.id.TTL), Nonce: x.nonce,
		},
	}
	if x.revoke != nil {
		op.Reason, op.Actor, op.Comment = lockv1.LostReason_LOST_REASON_REVOKED, x.cl.reader.caller, x.revoke.Reason
	}
	q := &nodev1.Request{Op: &nodev1.Request_Close{Close: op}}
	x.send(s, q, func(resp *nodev1.Response) {
		if r, t := resp.GetClose(), &x.total; r != nil && (!s.fence || r.HoldsReleased+r.WaitsEnded > 0) {
			t.Shards++
			t.HoldsReleased += r.HoldsReleased
			t.WaitsEnded += r.WaitsEnded
			t.Released, t.Client = append(t.Released, r.Lost...), cmp.Or(t.Client, r.Client)
		}
		s.copied = reason.Of(resp.Failure) == reason.SessionCopied
		x.holdCheck(s)
	})
}

func (x *closer) holdCheck(s *closeStep) {
	q := holdCheckRequest(&nodev1.HoldCheck{SessionId: x.id.Session[:], Holds: s.names})
	x.send(s, q, func(resp *nodev1.Response) {
		p := resp.GetHoldCheck()
		if p.GetRegistration() != 0 && !s.copied { // a migration has created a new registration
			x.close(s)
		}
		moved := map[shard.ID][]*lockv1.HoldRef{}
		for _, to := range slices.Concat(p.GetMovedTo(), p.GetFrozenTo()) {
			moved[shard.ID(to)] = nil
		}
		for i, h := range p.GetNamed()[:min(len(p.GetNamed()), len(s.names))] {
			if to := shard.ID(h.MovedTo); to != 0 {
				moved[to] = append(moved[to], s.names[i])
			}
		}
		for _, to := range slices.Sorted(maps.Keys(moved)) {
			x.add(&closeStep{shard: to, source: s.shard, names: moved[to]})
		}
	})
}

func (x *closer) progress() {
	awaited := func(s *closeStep) bool { return s.rpc.Pending() }
	if x.search != nil || slices.ContainsFunc(x.steps, awaited) {
		return
	}
	x.respond()
	continues := func(s *closeStep) bool { return x.revoke != nil && s.failure != nil }
	if !slices.ContainsFunc(x.steps, continues) {
		x.stop()
	}
}

func (x *closer) stop() {
	x.charge.refund()
	if x.revoking[x.id.Session] == x {
		delete(x.revoking, x.id.Session)
	}
	x.timers.Stop(&x.timeout)
	x.timers.Stop(&x.retry)
	x.timers.Stop(&x.fallback)
	x.search.Stop()
	x.search = nil
	for _, s := range x.steps {
		s.rpc.Stop()
	}
}

// unfinished returns the shards in which the session may still have holds, and the error for one of them.
func (x *closer) unfinished() (shards []uint32, f *lockv1.Failure) {
	for _, s := range x.steps {
		if s.rpc.Pending() || s.failure != nil {
			shards, f = append(shards, uint32(s.shard)), cmp.Or(f, s.failure)
		}
	}
	if x.search != nil {
		for _, s := range x.routes.Shards {
			if x.search.Awaits(s.ID) {
				shards = append(shards, uint32(s.ID))
			}
		}
	}
	slices.Sort(shards)
	if f == nil && len(shards) > 0 {
		f = x.routes.Unreachable(shard.ID(shards[0]))
	}
	return slices.Compact(shards), f
}

func (x *closer) respond() {
	if x.responded {
		return
	}
	x.responded = true
	t := &x.total
	unfinished, f := x.unfinished()
	if x.revoke != nil && f != nil {
		first := cmp.Or(x.revoking[x.id.Session], x) // repeated calls add no background work
		x.revoking[x.id.Session], first.timeout.Fire = first, first.stop
		x.timers.After(&first.timeout, x.cfg.Retention.Tombstones)
	}
	switch {
	case x.revoke == nil:
		x.cl.respond(&lockv1.CloseSessionResponse{}, f)
	case f != nil && t.Shards == 0:
		f = proto.CloneOf(f)
		f.Code, f.Message = int32(codes.Unavailable), f.Message+"; the gateway keeps trying to revoke the session"
		x.cl.fail(f)
	case t.Shards == 0 && !slices.ContainsFunc(x.steps, func(s *closeStep) bool { return !s.fence }):
		message := "no shard has a live session with this id"
		if x.fencing {
			message += "; it was already revoked, and every shard has recorded that"
		}
		x.cl.fail(fail(codes.NotFound, reason.SessionEnded, "id", "must be a live session", message))
	default:
		// Respond with a copy: a continued revocation may still add to x.total while another goroutine encodes the
		// response.
		x.cl.respond(&lockv1.RevokeSessionResponse{HoldsReleased: t.HoldsReleased, Client: t.Client, Shards: t.Shards,
			WaitsEnded: t.WaitsEnded, Released: slices.Clone(t.Released), UnreachableShards: unfinished}, nil)
	}
}
