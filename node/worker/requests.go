package worker

import (
	"cmp"
	"errors"
	"slices"
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/limit"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc/codes"
)

const ms = int64(time.Millisecond)

// nanos converts milliseconds. It saturates far above any bound, so that no invalid value can wrap into a valid one.
func nanos(millis uint64) int64 { return int64(min(millis, 1<<40)) * ms }

// request validates a gateway's request and routes it to its shard.
func (w *Worker) request(q Request) {
	req := q.Req
	w.gatewayQueued = w.gatewayQueued || req.GetShedding()
	if _, ok := req.GetOp().(*nodev1.Request_Locate); ok {
		w.locate(q.Stream, req)
		return
	}
	r := w.lockReplica(shard.ID(req.GetShard()))
	if r == nil {
		f := fail(codes.Unavailable, reason.NotLeader, "node %d does not serve lock shard %d",
			w.cfg.Node, req.GetShard())
		f.Detail.Shard, f.Detail.RetryAfterMs = req.GetShard(), 100
		w.reject(q.Stream, req.GetId(), f, &nodev1.LeaderHint{Shard: req.GetShard()})
		return
	}
	if req.GetFast() != nil {
		r.admitFast(q.Stream, req)
		return
	}
	if req.GetHoldCheck() != nil {
		r.admitHoldCheck(q.Stream, req)
		return
	}
	if isRead(req) {
		r.admitRead(readItem{stream: q.Stream, req: req})
		return
	}
	var c shard.Command
	if f := r.command(req, &c); f != nil {
		w.reject(q.Stream, req.Id, f, nil)
		return
	}
	// Until a new leader has applied all committed entries, selectOwner can miss the hold.
	if r.leader == nil || len(req.OtherOwners) > 0 && !r.leader.ready {
		r.rejectNotLeader(q.Stream, req.Id)
		return
	}
	if _, ok := r.m.RepeatedWait(&c); ok {
		if it := (readItem{stream: q.Stream, req: req}); r.leader.reads.reserve(&it) {
			r.leader.reads.enqueue(it)
			return
		}
	}
	r.leader.submit(q.Stream, req, &c)
}

// submit queues a client command for its proposal, or rejects it.
func (l *leader) submit(s StreamID, req *nodev1.Request, c *shard.Command) {
	if f := l.checkShortage(c); f != nil {
		l.reject(s, req.Id, f, nil)
		return
	}
	if f := l.checkQuotas(c, req); f != nil {
		l.counters.QuotaRejected++
		l.reject(s, req.Id, f, nil)
		return
	}
	if l.proposer.admit(s, req, c) && c.Kind == shard.KindAcquire {
		l.stats.recordAdmitted(shard.HashName(c.Name))
		l.counters.Acquires++
	}
}

// serveRepeatedWait responds to the duplicate of a queued acquire after its ReadIndex round. It proposes the acquire
// only if the wait has ended meanwhile (T9).
func (l *leader) serveRepeatedWait(it *readItem) {
	var c shard.Command
	_ = l.command(it.req, &c) // it was valid on arrival
	if res, ok := l.m.RepeatedWait(&c); ok {
		o := op{stream: it.stream, id: it.req.Id, kind: c.Kind, reg: c.Registration, acq: c.Acquire, name: c.Name}
		l.responder.sendAcquire(o.stream, o.id, l.responder.trackAcquire(&o, &res, 0))
	} else {
		l.submit(it.stream, it.req, &c)
	}
}

// sender describes the registration of a command, or the one that the command would create.
func (r *shardEnv) sender(c *shard.Command) shard.RegistrationView {
	if c.NamesSession() {
		return shard.RegistrationView{Session: c.Session, Client: c.Client, TTL: c.TTL}
	}
	v, _ := r.m.Get(c.Registration)
	return v
}

// usageOf returns the name and the usage of the account that a command's state is charged to.
func (r *shardEnv) usageOf(c *shard.Command) (string, shard.Usage) {
	if c.NamesSession() {
		a := shard.AccountOf(c.Session, c.Client)
		return a.String(), r.m.AccountUsage(a)
	}
	return r.m.UsageOf(c.Registration)
}

func isRead(req *nodev1.Request) bool {
	switch req.Op.(type) {
	case *nodev1.Request_Describe, *nodev1.Request_List, *nodev1.Request_CheckToken, *nodev1.Request_ListRegistrations,
		*nodev1.Request_FindFree, *nodev1.Request_CheckLimits:
		return true
	}
	return false
}

// command turns a request into a valid state machine command, or rejects it. Gateways validate requests first, and
// explain their rejections in more detail.
func (r *shardEnv) command(req *nodev1.Request, c *shard.Command) *lockv1.Failure {
	var f *lockv1.Failure
	switch op := req.Op.(type) {
	case *nodev1.Request_Acquire:
		q := op.Acquire
		copyAcquire(q, c)
		f = cmp.Or(r.copySender(q.Header, c), copyAcquireID(q.Id, c))
	case *nodev1.Request_Cancel:
		c.Kind, c.Name = shard.KindCancel, op.Cancel.Name
		f = cmp.Or(r.copySender(op.Cancel.Header, c), copyAcquireID(op.Cancel.Id, c))
	case *nodev1.Request_Release:
		q := op.Release
		c.Kind, c.Name, c.Token, c.Owner = shard.KindRelease, q.Name, shard.Token(q.Token), shard.Owner(q.Owner)
		f = cmp.Or(r.copySender(q.Header, c), copyAcquireID(q.Id, c))
	case *nodev1.Request_Close:
		q := op.Close
		c.Kind, c.Reason = shard.KindClose, shard.ReasonClosed
		if q.Reason == lockv1.LostReason_LOST_REASON_REVOKED {
			c.Reason, c.Actor, c.Comment = shard.ReasonRevoked, q.Actor, q.Comment
		}
		f = r.copySender(q.Header, c)
	case *nodev1.Request_ForceRelease:
		q := op.ForceRelease
		c.Kind, c.Name, c.Token = shard.KindForceRelease, q.Name, shard.Token(q.Token)
		c.Actor, c.Comment = q.Actor, q.Reason
	case *nodev1.Request_TakeOver:
		q := op.TakeOver
		c.Kind, c.Name, c.Token, c.Options = shard.KindTakeOver, q.Name, shard.Token(q.Token), shard.Options(q.Options)
		c.Client, c.Owner, c.Actor, c.Comment = q.Client, shard.Owner(q.Owner), q.Actor, q.Reason
	case *nodev1.Request_SetLimit:
		if r.clusterVersion >= limit.Version { // the gateway's map is older
			return fail(codes.Aborted, reason.LimitsPending, "an upgrade has just been finalized; repeat the call")
		}
		c.Kind, c.Name, c.Limit = shard.KindSetLimit, op.SetLimit.Name, op.SetLimit.Limit
	case *nodev1.Request_SetMinHold:
		q := op.SetMinHold
		c.Kind, c.Name, c.Token, c.Owner = shard.KindSetMinHold, q.Name, shard.Token(q.Token), shard.Owner(q.Owner)
		c.MinHoldLeft, c.MinHoldSeq = nanos(q.MinHoldMs), q.Seq
	default:
		return invalid("op", "must be an operation that this node supports")
	}
	c.KeepsStart = c.Options.Reserves()
	c.Restrict(r.clusterVersion)
	if len(req.OtherOwners) > 0 {
		r.selectOwner(req.OtherOwners, c)
	}
	return cmp.Or(f, ruleFailure(c.Validate()))
}

// selectOwner lets a command act for the owner of the hold or reservation that it names, if that owner is among the
// caller's other owners. The state machine compares the owner again, so an outdated choice only causes a refusal.
func (r *shardEnv) selectOwner(others []uint64, c *shard.Command) {
	token := c.Token
	if c.Kind == shard.KindAcquire {
		token = c.Options.Claim()
	} else if c.Kind != shard.KindRelease && c.Kind != shard.KindSetMinHold {
		return
	}
	if owner := r.m.OwnerOfToken(c.Name, token); owner != 0 && slices.Contains(others, uint64(owner)) {
		c.Owner = owner
	}
}

// copyAcquire sets the kind and the parameters of an acquire, or of its confirmation.
func copyAcquire(q *nodev1.Acquire, c *shard.Command) {
	if q.Token != 0 {
		c.Kind, c.Name, c.Token = shard.KindConfirm, q.Name, shard.Token(q.Token)
		return
	}
	c.Kind, c.Name, c.Poll = shard.KindAcquire, q.Name, q.Poll
	c.Mode, c.Provisional = narrow[shard.Mode](q.Mode), q.Provisional
	c.Wait, c.Options = nanos(q.WaitMs), shard.Options(q.Options)
	c.ClaimsUnowned, c.KeepsValue = c.Options.IsClaim(), c.Options.ReservedValue() != ""
	if c.Mode == shard.Counted {
		c.Permits, c.Limit = q.Permits, q.Limit
	}
}

// copySender identifies the session of a command, if h has one. It uses the session's live registration, which shortens
// the entry; should that end first, the gateway repeats the request. A close must instead end whichever is live then.
func (r *shardEnv) copySender(h *nodev1.SessionHeader, c *shard.Command) *lockv1.Failure {
	switch len(h.GetSessionId()) {
	case 0:
		return nil
	case len(c.Session):
	default:
		return invalid("session_id", "must be 16 bytes")
	}
	session := shard.SessionID(h.SessionId)
	c.FirstIncompleteSeq, c.Nonce = h.FirstIncompleteSeq, h.Nonce
	if v, ok := r.m.Lookup(session); ok && c.Kind != shard.KindClose {
		c.Registration = v.Registration
	} else {
		c.Session, c.Client, c.TTL = session, h.Client, nanos(h.TtlMs)
	}
	return nil
}

func copyAcquireID(id *nodev1.AcquireId, c *shard.Command) *lockv1.Failure {
	if n := len(id.GetRequestId()); n != 0 && n != len(c.Acquire.RequestID) {
		return invalid("request_id", "must be 16 bytes")
	}
	c.Acquire.Seq = id.GetSeq()
	copy(c.Acquire.RequestID[:], id.GetRequestId())
	return nil
}

// ruleFailure converts the result of a validator of package shard.
func ruleFailure(err error) *lockv1.Failure {
	rule, ok := errors.AsType[*shard.RuleError](err)
	if !ok {
		return nil
	}
	f := invalid(rule.Field, rule.Rule)
	f.Message = err.Error()
	return f
}

// narrow converts a protobuf enum so that a value out of range stays invalid.
func narrow[To ~uint8, From ~int32](v From) To { return To(min(uint32(v), 255)) }
