package worker

import (
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/node/fastlock"
	"github.com/mortise-lock/mortise/proto/fast"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc/codes"
)

const (
	// fastExpiriesPerTick bounds the expired fast locks that one shard removes in a tick.
	fastExpiriesPerTick = 16384
	// maxFastScan bounds the locks that a step scans for departed names. A million would stall the worker, and with it
	// the strict renewals, for about a second.
	maxFastScan = 65536
)

// fastServer serves the fast tier during one term, without the log and without confirming leadership (W22).
type fastServer struct {
	*termEnv
	quotas  *nameQuotas
	budget  *fastlock.Budget
	fetch   *fastFetch
	retired *retiredFastLocks

	table fastlock.Table
	// hasDeparted is set if the table may contain locks whose names have migrated away.
	hasDeparted bool
}

// admitFast executes a fast operation, or rejects it.
func (r *replica) admitFast(s StreamID, req *nodev1.Request) {
	switch f := checkFast(req.GetFast()); {
	case f != nil:
		r.reject(s, req.Id, f, nil)
	case !r.readyLeader():
		// A new leader knows which names it owns only once its first entry has applied.
		r.admitRead(readItem{stream: s, req: req})
	default:
		resp := &nodev1.Response{Id: req.Id}
		r.leader.stats.recordUnlogged()
		r.leader.fast.serve(req, resp)
		r.respond(s, resp)
	}
}

// checkFast validates all fields but the name.
func checkFast(op *nodev1.Fast) *lockv1.Failure {
	verb := fast.Verb(op.Verb)
	switch minMS, maxMS := uint64(fast.MinTTL.Milliseconds()), uint64(fast.MaxTTL.Milliseconds()); {
	case verb < fast.Acquire || verb > fast.Describe:
		return invalid("verb", "must be acquire, extend, release or describe")
	case verb != fast.Describe && (op.Token == 0 || op.Token > lockv1.MaxToken):
		return invalid("token", "must be 1 to 9007199254740991")
	case (verb == fast.Acquire || verb == fast.Extend) && (op.TtlMs < minMS || op.TtlMs > maxMS):
		return invalid("ttl_ms", "must be 100 to 600000")
	case verb == fast.Acquire:
		return ruleFailure(shard.ValidateClient(op.Client))
	}
	return nil
}

// serve executes a valid operation and fills in its response. The leader must be ready.
func (s *fastServer) serve(req *nodev1.Request, resp *nodev1.Response) {
	op := req.GetFast()
	if s.failUnlessServed(op.Name, resp) {
		return
	}
	now, ttl := s.now, time.Duration(op.TtlMs)*time.Millisecond
	if s.fetch.active() && s.table.Get(now, op.Name) == nil {
		resp.Failure = fail(codes.Unavailable, reason.Frozen,
			"the new leader of shard %d is fetching the fast locks; retry shortly", s.shard)
		return
	}
	result := new(nodev1.FastResult)
	switch fast.Verb(op.Verb) {
	case fast.Acquire:
		resp.Failure = s.quotas.checkFast(op.Name, ttl)
		if resp.Failure != nil {
			s.counters.QuotaRejected++
			return
		}
		l := s.table.Acquire(now, op.Name, op.Token, ttl, op.Client, req.Account)
		if l == nil {
			resp.Failure = s.limitReached("fast_lock_bytes", uint64(s.budget.Bytes.Capacity))
			return
		}
		result.Ok = l.Token == op.Token
		if !result.Ok {
			result.Holder = s.holder(l)
		}
	case fast.Extend:
		result.Ok = s.table.Extend(now, op.Name, op.Token, ttl)
	case fast.Release:
		result.Ok = s.table.Release(now, op.Name, op.Token)
	case fast.Describe:
		if l := s.table.Get(now, op.Name); l != nil {
			result.Ok, result.Holder = true, s.holder(l)
		}
	}
	resp.Result = &nodev1.Response_Fast{Fast: result}
}

func (s *fastServer) holder(l *fastlock.Lock) *lockv1.Holder {
	heldMS := (s.now - l.GrantedAt).Milliseconds()
	return &lockv1.Holder{Client: l.Client, Token: l.Token, Mode: lockv1.Mode_MODE_EXCLUSIVE, Permits: 1,
		HeldForMs: uint64(heldMS), GrantedUnixMs: s.in.WallMS - heldMS}
}

// takeBack continues with the table that this replica had as the leader of the given term, if it still has that table.
func (s *fastServer) takeBack(term uint64) { s.hasDeparted = s.retired.takeBack(term, &s.table) }

// stop retires the table at the end of the given term.
func (s *fastServer) stop(term uint64) {
	if s.servesLocks() {
		s.retired.keep(s.table, term)
	}
}

func (s *fastServer) tick() { s.table.Expire(s.now, fastExpiriesPerTick) }

// applied tracks the commands that change the shard's names. The lock of a departed name is unreachable and expires by
// itself. It must be removed before the name can return, or its holder could extend it although another shard has
// granted the lock in between. Deferring the scan until then avoids one for each span of a migration.
func (s *fastServer) applied(kind shard.Kind) {
	switch {
	case kind == shard.KindPurge:
		s.hasDeparted = true
	case kind == shard.KindBeginMigration && s.hasDeparted:
		s.table.Retain(maxFastScan, s.m.Owns)
		s.hasDeparted = false
	case kind == shard.KindAssign:
		s.fetch.stop()
		s.table.Clear()
	}
}
