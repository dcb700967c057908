package worker

import (
	"cmp"
	"errors"
	"fmt"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc/codes"
)

func fail(code codes.Code, reason, format string, args ...any) *lockv1.Failure {
	return &lockv1.Failure{
		Code: int32(code), Message: fmt.Sprintf(format, args...), Detail: &lockv1.ErrorDetail{Reason: reason},
	}
}

func invalid(field, rule string) *lockv1.Failure {
	f := fail(codes.InvalidArgument, reason.InvalidField, "%s %s", field, rule)
	f.Detail.Field, f.Detail.Rule = field, rule
	return f
}

func notEnabled() *lockv1.Failure {
	return fail(codes.Unimplemented, reason.Unimplemented,
		"this operation needs a newer cluster version; see mortise cluster upgrade status")
}

func (e *env) reject(s StreamID, id uint64, f *lockv1.Failure, leader *nodev1.LeaderHint) {
	e.respond(s, &nodev1.Response{Id: id, Failure: f, Leader: leader})
}

func (e *env) respond(s StreamID, resp *nodev1.Response) {
	if s == 0 {
		return
	}
	e.out.Replies = append(e.out.Replies, Reply{Stream: s, Response: resp})
}

func (r *shardEnv) failAmbiguous(s StreamID, id uint64) {
	r.counters.OutcomeUnknown++
	f := fail(codes.Unavailable, reason.OutcomeUnknown,
		"the leader of shard %d changed before the outcome was known; retry the same request", r.shard)
	f.Detail.Shard = uint32(r.shard)
	r.reject(s, id, f, r.leaderHint())
}

func (e *env) rejectOverloaded(s StreamID, id uint64, of shard.ID, limit string, value int) {
	e.counters.Rejected++
	e.reject(s, id, overQueueShare(reason.ShardOverloaded, of, limit, value), nil)
}

// rejectOverShare rejects a request other than an acquire because its account has used its share of a queue. The
// gateway retries one that concerns a lease, and passes the rejection of any other to the client.
func (e *env) rejectOverShare(s StreamID, req *nodev1.Request, limit string, value int) {
	if concernsLease(req) {
		e.rejectOverloaded(s, req.Id, shard.ID(req.Shard), limit, value)
	} else {
		e.reject(s, req.Id, overQueueShare(reason.LimitReached, shard.ID(req.Shard), limit, value), nil)
	}
}

func overQueueShare(cause string, of shard.ID, limit string, value int) *lockv1.Failure {
	f := fail(codes.ResourceExhausted, cause,
		"this client has used its share of the limit %s of %d in shard %d; retry later", limit, value, of)
	f.Detail.Shard, f.Detail.RetryAfterMs = uint32(of), 100
	f.Detail.LimitName, f.Detail.LimitValue = limit, uint64(value)
	return f
}

// Errors of a CallResult.
var (
	// ErrNotLeader means that the request was not proposed and should be sent to the leader.
	ErrNotLeader = errors.New("this node does not lead the shard")
	// ErrInvalid means that a placement command could not be encoded and was not proposed.
	ErrInvalid = errors.New("invalid placement command")
	// ErrOverloaded means that a queue is full and the request was not proposed.
	ErrOverloaded = errors.New("too many pending requests")
	// ErrOutcomeUnknown means that the request was proposed and may still commit under another leader.
	ErrOutcomeUnknown = errors.New("leadership was lost before the outcome was known")
	// ErrTransferBusy means that the transfer was not started and may be retried.
	ErrTransferBusy = errors.New("a leadership transfer or membership change of this shard is in progress")
	// ErrTransferTarget means that the target is not a voter, lags, or is unreachable.
	ErrTransferTarget = errors.New("the target is not a caught-up voter of the shard")
	// ErrTransferImpaired means that the target would hand the shard over to another voter.
	ErrTransferImpaired = errors.New("the target is impaired and accepts no leaders; see mortise cluster diagnose")
	// ErrTransferFailed means that the transfer timed out or was aborted.
	ErrTransferFailed = errors.New("the target did not take over in time")
	// ErrOtherLeader means that leadership moved, but not to the target.
	ErrOtherLeader = errors.New("a replica other than the target became leader")
)

// remoteLeader returns the leader's node, or 0 if it is unknown or this node.
func (r *shardEnv) remoteLeader() NodeID {
	if n := r.group.LeaderNode(); n != r.cfg.Node {
		return n
	}
	return 0
}

// leaderHint returns the hint that redirects a gateway. It never points to this node.
func (r *shardEnv) leaderHint() *nodev1.LeaderHint {
	return &nodev1.LeaderHint{Shard: uint32(r.shard), Term: r.group.Term, Node: uint64(r.remoteLeader())}
}

func (r *shardEnv) rejectNotLeader(s StreamID, id uint64) {
	r.group.Expedite()
	f := fail(codes.Unavailable, reason.NotLeader, "node %d does not lead shard %d", r.cfg.Node, r.shard)
	f.Detail.Shard = uint32(r.shard)
	if r.remoteLeader() == 0 {
		f.Detail.RetryAfterMs = 50
	}
	r.reject(s, id, f, r.leaderHint())
}

// failProposal reports an unknown outcome for all commands of an unapplied proposal.
func (r *shardEnv) failProposal(p *proposal) {
	for i := range p.ops {
		switch o := &p.ops[i]; {
		case o.call != 0:
			r.out.complete(CallResult{ID: o.call, Err: ErrOutcomeUnknown})
		case o.stream != 0:
			r.failAmbiguous(o.stream, o.id)
		}
	}
}

// rejectQueued rejects the commands that a former leader never proposed.
func (r *shardEnv) rejectQueued(queue []queued) {
	for i := range queue {
		switch o := &queue[i].op; {
		case o.call != 0:
			r.out.complete(CallResult{ID: o.call, Err: ErrNotLeader, Leader: r.remoteLeader()})
		case o.stream != 0:
			r.rejectNotLeader(o.stream, o.id)
		}
	}
}

// rejectResult responds to a command that the state machine rejected.
func (r *shardEnv) rejectResult(o *op, res *shard.Result) {
	r.respond(o.stream, &nodev1.Response{Id: o.id, Failure: r.failure(o, res), MovedTo: uint32(res.Shard)})
}

// failure converts a state machine status other than StatusOK to its wire form.
func (r *shardEnv) failure(o *op, res *shard.Result) *lockv1.Failure {
	var f *lockv1.Failure
	switch res.Status {
	case shard.StatusNoRegistration:
		f = fail(codes.FailedPrecondition, reason.NoRegistration, "registration %d of shard %d is not live",
			o.reg, r.shard)
	case shard.StatusStaleSeq:
		f = fail(codes.FailedPrecondition, reason.StaleRequest,
			"the acquire with this seq has ended, or was declared finished; retry with a new seq")
		f.Detail.Field, f.Detail.Rule = "seq", "must not be below first_incomplete_seq"
	case shard.StatusRequestMismatch:
		field := "request_id"
		if o.acq.Seq != 0 {
			field = "seq"
		}
		f = fail(codes.InvalidArgument, reason.RequestIDReused, "%s was already used for an acquire with different "+
			"parameters (name, mode, permits, limit, poll, wait_ms without poll, or an option of the hold such as "+
			"lock_delay_ms)", field)
		f.Detail.Field, f.Detail.Rule = field, "must not be used for two acquires"
	case shard.StatusCopied:
		f = fail(codes.FailedPrecondition, reason.SessionCopied,
			"a copy of the client's process uses this session too; open a new session")
	case shard.StatusNotOwner:
		f = fail(codes.FailedPrecondition, reason.NotOwner, "shard %d does not own the name", r.shard)
	case shard.StatusFrozen:
		f = fail(codes.Unavailable, reason.Frozen, "shard %d is migrating the requested names; retry shortly", r.shard)
		f.Detail.RetryAfterMs = 10
	case shard.StatusMoved:
		f = fail(codes.FailedPrecondition, reason.Moved, "the lock has migrated from shard %d to shard %d",
			r.shard, res.Shard)
	case shard.StatusTokenNotCurrent:
		f = fail(codes.FailedPrecondition, reason.TokenNotCurrent, "the token does not belong to a current hold")
		f.Detail.Field, f.Detail.Rule = "token", "must belong to a current hold"
	case shard.StatusNotHolder:
		f = fail(codes.FailedPrecondition, reason.NotHolder,
			"the token belongs to another session; pass the holder's session_id or omit it")
		f.Detail.Field, f.Detail.Rule = "session_id", "must be the session that has the hold"
		if o.kind == shard.KindAcquire {
			f.Message = "the reservation belongs to another identity; claim it with the identity that made it"
			f.Detail.Field, f.Detail.Rule = "claim", "must be a reservation of the caller's identity"
		}
	case shard.StatusReservationEnded:
		f = fail(codes.FailedPrecondition, reason.ReservationEnded,
			"the reservation has ended, or never existed in this cluster")
	case shard.StatusSessionEnded:
		f = sessionEnded(res)
	case shard.StatusModeConflict:
		f = fail(codes.FailedPrecondition, reason.ModeConflict, "the lock is in use in mode %s",
			lockv1.Mode(res.Mode).Name())
		f.Detail.Field, f.Detail.Rule = "mode", "must be compatible with the mode in use"
	case shard.StatusPermitLimitMismatch:
		f = fail(codes.FailedPrecondition, reason.LimitMismatch,
			"the lock is in use with limit %d; pass that limit, or change it first with mortise lock set-limit",
			res.Limit)
		f.Detail.Field, f.Detail.Rule, f.Detail.LimitValue = "limit", "must equal the limit in use", uint64(res.Limit)
	case shard.StatusNoLimit:
		f = noLimit(o.name)
	case shard.StatusOverLimit:
		f = r.overLimit(o.name)
	case shard.StatusStaleLimits:
		f = limitsPending(r.shard)
	case shard.StatusLimitExceeded:
		f = r.limitReached(res.LimitName, res.LimitValue)
	default:
		f = fail(codes.InvalidArgument, reason.InvalidField, "shard %d rejected the command as invalid", r.shard)
	}
	switch o.kind {
	case shard.KindSetLimit:
		explainSetLimit(f, res)
	case shard.KindSetMinHold:
		explainSetMinHold(f, res)
	case shard.KindTakeOver:
		explainTakeOver(f, res)
	}
	f.Detail.Shard = uint32(r.shard)
	f.Detail.Holders = holders(res.Holders)
	return f
}

// explainSetMinHold replaces the texts of a failure that are worded for a release.
func explainSetMinHold(f *lockv1.Failure, res *shard.Result) {
	switch res.Status {
	case shard.StatusTokenNotCurrent:
		f.Message = "the token has no running minimum hold, and no current claim of a reservation"
		f.Detail.Rule = "must have a running minimum hold"
	case shard.StatusNotHolder:
		f.Message = "the token belongs to another identity"
		f.Detail.Field, f.Detail.Rule = "token", "must belong to the caller's identity"
	}
}

// explainTakeOver replaces the text of a failure that is worded for a claim.
func explainTakeOver(f *lockv1.Failure, res *shard.Result) {
	if res.Status == shard.StatusReservationEnded {
		f.Message = "the lock has no running reservation with this token; describe the lock and try again"
	}
}

// explainSetLimit replaces the texts of a failure that are worded for an acquire.
func explainSetLimit(f *lockv1.Failure, res *shard.Result) {
	switch res.Status {
	case shard.StatusModeConflict:
		f.Message = "the lock is not in use as a counted lock; a free lock takes its limit from the next acquire"
		f.Detail.Field, f.Detail.Rule = "name", "must be a counted lock with a holder or a waiter"
	case shard.StatusPermitLimitMismatch:
		f.Message = fmt.Sprintf("a waiter needs %d permits, so the limit cannot be lower while it waits", res.Permits)
		f.Detail.Rule, f.Detail.LimitValue = "must not be below the permits of a waiter", uint64(res.Permits)
	}
}

func (r *shardEnv) limitReached(name string, value uint64) *lockv1.Failure {
	f := fail(codes.ResourceExhausted, reason.LimitReached, "shard %d has reached the limit %s of %d",
		r.shard, name, value)
	f.Detail.Shard, f.Detail.LimitName, f.Detail.LimitValue, f.Detail.RetryAfterMs = uint32(r.shard), name, value, 1000
	return f
}

// sessionEnded returns the failure for a session that has ended in the shard.
func sessionEnded(res *shard.Result) *lockv1.Failure {
	cause, actor := "it expired because it was not renewed in time", ""
	switch res.Reason {
	case shard.ReasonClosed:
		cause = "it was closed"
	case shard.ReasonRevoked:
		actor = cmp.Or(res.Actor, "an admin") // clients recognize a revocation by its actor
		cause = fmt.Sprintf("it was revoked by %s: %s", actor, res.Comment)
	}
	f := fail(codes.FailedPrecondition, reason.SessionEnded, "the session has ended: %s; open a new session", cause)
	f.Detail.Field, f.Detail.Rule = "session_id", "must be live"
	f.Detail.Actor, f.Detail.Comment = actor, res.Comment
	return f
}
