package worker

import (
	"time"

	"github.com/mortise-lock/mortise/node/fastlock"
	"github.com/mortise-lock/mortise/proto/fast"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc/codes"
)

const (
	// maxFastQueueDelay is the time that a fast acquire may wait for admission before it is rejected.
	maxFastQueueDelay = Time(100 * time.Millisecond)
	// maxFastBacklog bounds the queued fast operations, so that they cannot fill the host's inbox and block the streams
	// that carry strict requests. Acquires are rejected at half of it.
	maxFastBacklog = 16384
	// fastExpiriesPerTick bounds the expired fast locks that one shard removes in a tick.
	fastExpiriesPerTick = 16384
	// maxFastScan bounds the locks that a step scans for departed names. A million would stall the worker, and with it
	// the strict renewals, for about a second.
	maxFastScan = 65536
)

// fastServer serves the fast tier during one term, without the log and without confirming leadership (W22).
type fastServer struct {
	owners
	table fastlock.Table
	// hasDeparted is set if the table may contain locks whose names have migrated away.
	hasDeparted bool
}

// admitFast executes a fast operation that was queued for the given time, or rejects it.
func (r *replica) admitFast(s StreamID, req *nodev1.Request, queued Time) {
	switch f := checkFast(req.GetFast()); {
	case f != nil:
		r.w.reject(s, req.Id, f, nil)
	case r.leader != nil && !r.leader.ready && r.leader.reads.pending() >= r.w.cfg.Limits.Reads/2:
		r.w.shedFast(s, req) // the rest of the queue is reserved for strict reads
	case !r.readyLeader():
		// A new leader knows which names it owns only once its first entry has applied.
		r.admitRead(readItem{stream: s, req: req})
	case queued > maxFastQueueDelay && req.GetFast().Verb == fast.Acquire:
		r.w.shedFast(s, req)
	default:
		resp := &nodev1.Response{Id: req.Id}
		r.leader.fast.serve(req.GetFast(), resp)
		r.w.respond(s, resp)
	}
}

// fastBacklogFull reports whether q is a fast operation for which the admission queue has no room.
func (w *Worker) fastBacklogFull(q *nodev1.Request) bool {
	op, queued := q.GetFast(), len(w.admission.queues[priorityFast])
	return op != nil && (queued >= maxFastBacklog || queued >= maxFastBacklog/2 && op.Verb == fast.Acquire)
}

// shedFast rejects a fast operation. Unlike the rejection of strict work, it does not mark the node as overloaded.
func (w *Worker) shedFast(s StreamID, req *nodev1.Request) {
	f := fail(codes.ResourceExhausted, reason.Overloaded, "shard %d has no capacity for fast locks; retry later",
		req.Shard)
	f.Detail.Shard, f.Detail.RetryAfterMs = req.Shard, uint64(int64(maxFastQueueDelay)/ms)
	w.reject(s, req.Id, f, nil)
}

// checkFast validates all fields but the name.
func checkFast(op *nodev1.Fast) *lockv1.Failure {
	switch minMS, maxMS := uint64(fast.MinTTL.Milliseconds()), uint64(fast.MaxTTL.Milliseconds()); {
	case op.Verb < fast.Acquire || op.Verb > fast.Describe:
		return invalid("verb", "must be acquire, extend, release or describe")
	case op.Verb != fast.Describe && (op.Token == 0 || op.Token > maxToken):
		return invalid("token", "must be 1 to 9007199254740991")
	case (op.Verb == fast.Acquire || op.Verb == fast.Extend) && (op.TtlMs < minMS || op.TtlMs > maxMS):
		return invalid("ttl_ms", "must be 100 to 600000")
	case op.Verb == fast.Acquire && !isText(op.Client, maxClient):
		return invalid("client", "must be 1 to 256 bytes of UTF-8 without control characters")
	}
	return nil
}

// serve executes a valid operation and fills in its response. The leader must be ready.
func (s *fastServer) serve(op *nodev1.Fast, resp *nodev1.Response) {
	if s.r.failUnlessServed(op.Name, resp) {
		return
	}
	now, ttl, result := fastlock.Time(s.w.now), time.Duration(op.TtlMs)*time.Millisecond, &lockv1.FastEvent{}
	switch op.Verb {
	case fast.Acquire:
		if resp.Failure = s.w.checkFastQuota(op.Name, ttl); resp.Failure != nil {
			s.w.counters.QuotaRejected++
			return
		}
		l := s.table.Acquire(now, op.Name, op.Token, ttl, op.Client)
		if l == nil {
			resp.Failure = s.r.limitReached("fast_lock_bytes", uint64(s.w.fastBudget.MaxBytes))
			return
		}
		if result.Ok = l.Token == op.Token; !result.Ok {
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
	heldMS := (fastlock.Time(s.w.now) - l.GrantedAt).Milliseconds()
	return &lockv1.Holder{Client: l.Client, Token: l.Token, Mode: lockv1.Mode_MODE_EXCLUSIVE, Permits: 1,
		HeldForMs: uint64(heldMS), GrantedUnixMs: s.w.in.WallMS - heldMS}
}

func (s *fastServer) tick() { s.table.Expire(fastlock.Time(s.w.now), fastExpiriesPerTick) }

// applied tracks the commands that change the shard's names. The lock of a departed name is unreachable and expires by
// itself. It must be removed before the name can return, or its holder could extend it although another shard has
// granted the lock in between. Deferring the scan until then avoids one for each span of a migration.
func (s *fastServer) applied(kind shard.Kind) {
	switch {
	case kind == shard.KindPurge:
		s.hasDeparted = true
	case kind == shard.KindBeginMigration && s.hasDeparted:
		s.table.Retain(maxFastScan, s.r.m.Owns)
		s.hasDeparted = false
	case kind == shard.KindAssign:
		s.table.Clear()
	}
}
