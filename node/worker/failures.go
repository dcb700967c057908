package worker

import (
	"errors"
	"fmt"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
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

func notEnabled(k shard.Kind) *lockv1.Failure {
	return fail(codes.Unimplemented, reason.Unimplemented,
		"this operation needs cluster version %d; see mortise cluster upgrade status", k.ClusterVersion())
}

func (w *Worker) reject(s StreamID, id uint64, f *lockv1.Failure, leader *nodev1.LeaderHint) {
	w.respond(s, &nodev1.Response{Id: id, Failure: f, Leader: leader})
}

func (w *Worker) respond(s StreamID, resp *nodev1.Response) {
	if s == 0 {
		return
	}
	w.out.Replies = append(w.out.Replies, Reply{Stream: s, Response: resp})
}

func (r *replica) failAmbiguous(s StreamID, id uint64) {
	r.w.counters.OutcomeUnknown++
	f := fail(codes.Unavailable, reason.OutcomeUnknown,
		"the leader of shard %d changed before the outcome was known; retry the same request", r.shard)
	f.Detail.Shard = uint32(r.shard)
	r.w.reject(s, id, f, r.leaderHint())
}

func (r *replica) rejectOverloaded(s StreamID, id uint64, limit string, value int) {
	r.w.counters.Rejected++
	f := fail(codes.ResourceExhausted, reason.ShardOverloaded, "shard %d has reached the limit %s of %d; retry later",
		r.shard, limit, value)
	f.Detail.Shard, f.Detail.RetryAfterMs = uint32(r.shard), 100
	f.Detail.LimitName, f.Detail.LimitValue = limit, uint64(value)
	r.w.reject(s, id, f, nil)
}

func (r *replica) shed(s StreamID, id uint64) {
	r.w.counters.Rejected++
	f := fail(codes.ResourceExhausted, reason.Overloaded, "shard %d is overloaded; retry later", r.shard)
	f.Detail.Shard, f.Detail.RetryAfterMs = uint32(r.shard), uint64(int64(maxQueueDelay)/ms)
	r.w.reject(s, id, f, nil)
}

// Errors in the responses to control requests, such as MapProposed and TransferDone.
var (
	// ErrNotLeader means that the request was not proposed and should be sent to the leader.
	ErrNotLeader = errors.New("this node does not lead the shard")
	// ErrInvalid means that a placement command could not be decoded and was not proposed.
	ErrInvalid = errors.New("invalid placement command")
	// ErrOverloaded means that a queue is full and the request was not proposed.
	ErrOverloaded = errors.New("too many pending requests")
	// ErrOutcomeUnknown means that the request was proposed and may still commit under another leader.
	ErrOutcomeUnknown = errors.New("leadership was lost before the outcome was known")
	// ErrTransferBusy means that the transfer was not started and may be retried.
	ErrTransferBusy = errors.New("a leadership transfer or membership change of this shard is in progress")
	// ErrTransferTarget means that the target is not a voter, lags, or is unreachable.
	ErrTransferTarget = errors.New("the target is not a caught-up voter of the shard")
	// ErrTransferFailed means that the transfer timed out or was aborted.
	ErrTransferFailed = errors.New("the target did not take over in time")
	// ErrOtherLeader means that leadership moved, but not to the target.
	ErrOtherLeader = errors.New("a replica other than the target became leader")
)

// remoteLeader returns the leader's node, or 0 if it is unknown or this node.
func (r *replica) remoteLeader() NodeID {
	if n := r.group.LeaderNode(); n != r.w.cfg.Node {
		return n
	}
	return 0
}

// leaderHint returns the hint that redirects a gateway. It never points to this node.
func (r *replica) leaderHint() *nodev1.LeaderHint {
	return &nodev1.LeaderHint{Shard: uint32(r.shard), Term: r.group.Term, Node: uint64(r.remoteLeader())}
}

func (r *replica) rejectNotLeader(s StreamID, id uint64) {
	r.group.Expedite()
	f := fail(codes.Unavailable, reason.NotLeader, "node %d does not lead shard %d", r.w.cfg.Node, r.shard)
	f.Detail.Shard = uint32(r.shard)
	if r.remoteLeader() == 0 {
		f.Detail.RetryAfterMs = 50
	}
	r.w.reject(s, id, f, r.leaderHint())
}

// failProposal reports an unknown outcome for all commands of an unapplied proposal.
func (r *replica) failProposal(p *proposal) {
	for i := range p.ops {
		switch o, out := &p.ops[i], r.w.out; {
		case o.mapID != 0:
			out.MapProposed = append(out.MapProposed, MapProposed{ID: o.mapID, Err: ErrOutcomeUnknown})
		case IsMigrationStep(o.kind):
			out.MigrationStepsDone = append(out.MigrationStepsDone, MigrationStepDone{ID: o.id, Err: ErrOutcomeUnknown})
		case o.stream != 0:
			r.failAmbiguous(o.stream, o.id)
		}
	}
}

// rejectQueued rejects the commands that a former leader never proposed.
func (r *replica) rejectQueued(queue []queued) {
	for i := range queue {
		switch o, out := &queue[i].op, r.w.out; {
		case o.mapID != 0:
			out.MapProposed = append(out.MapProposed, MapProposed{ID: o.mapID, Err: ErrNotLeader})
		case IsMigrationStep(o.kind):
			out.MigrationStepsDone = append(out.MigrationStepsDone, MigrationStepDone{
				ID: o.id, Err: ErrNotLeader, Leader: r.remoteLeader(),
			})
		case o.stream != 0:
			r.rejectNotLeader(o.stream, o.id)
		}
	}
}

// rejectResult responds to a command that the state machine rejected.
func (r *replica) rejectResult(o *op, res *shard.Result) {
	r.w.respond(o.stream, &nodev1.Response{Id: o.id, Failure: r.failure(o, res), MovedTo: uint32(res.Shard)})
}

// failure converts a state machine status other than StatusOK to its wire form.
func (r *replica) failure(o *op, res *shard.Result) *lockv1.Failure {
	var f *lockv1.Failure
	switch res.Status {
	case shard.StatusNoRegistration:
		f = fail(codes.FailedPrecondition, reason.NoRegistration, "registration %d of shard %d is not live",
			o.reg, r.shard)
	case shard.StatusOldStreamGen:
		f = fail(codes.Aborted, reason.OldStreamGen, "the session was resumed by a newer stream")
		f.Detail.Field = "stream_gen"
	case shard.StatusStaleSeq:
		f = fail(codes.FailedPrecondition, reason.StaleRequest,
			"seq is below first_incomplete_seq: that acquire was declared finished")
		f.Detail.Field, f.Detail.Rule = "seq", "must not be below first_incomplete_seq"
	case shard.StatusRequestMismatch:
		field := "request_id"
		if o.acq.Seq != 0 {
			field = "seq"
		}
		f = fail(codes.InvalidArgument, reason.RequestIDReused, "%s was already used for an acquire with different "+
			"parameters (name, mode, permits, limit, wait_ms, lock_delay_ms, poll, value, min_hold_ms)", field)
		f.Detail.Field, f.Detail.Rule = field, "must not be used for two acquires"
	case shard.StatusNotOwner:
		f = fail(codes.FailedPrecondition, reason.NotOwner, "shard %d does not own the name", r.shard)
	case shard.StatusFrozen:
		f = fail(codes.Unavailable, reason.Frozen, "shard %d is migrating the requested names; retry shortly", r.shard)
		f.Detail.RetryAfterMs = 10
	case shard.StatusMoved:
		f = fail(codes.FailedPrecondition, reason.Moved, "the requested state has migrated from shard %d to shard %d",
			r.shard, res.Shard)
	case shard.StatusTokenNotCurrent:
		f = fail(codes.FailedPrecondition, reason.TokenNotCurrent, "the token does not belong to a current hold")
		f.Detail.Field, f.Detail.Rule = "token", "must belong to a current hold"
	case shard.StatusNotHolder:
		f = fail(codes.FailedPrecondition, reason.NotHolder,
			"the token belongs to another session; pass the holder's session_id or omit it")
		f.Detail.Field, f.Detail.Rule = "session_id", "must be the session that has the hold"
	case shard.StatusSessionEnded:
		f = sessionEnded(res)
	case shard.StatusModeConflict:
		f = fail(codes.FailedPrecondition, reason.ModeConflict, "the lock is in use in mode %s", modeName(res.Mode))
		f.Detail.Field, f.Detail.Rule = "mode", "must be compatible with the mode in use"
	case shard.StatusPermitLimitMismatch:
		f = fail(codes.FailedPrecondition, reason.LimitMismatch, "the lock is in use with limit %d", res.Limit)
		f.Detail.Field, f.Detail.Rule, f.Detail.LimitValue = "limit", "must equal the limit in use", uint64(res.Limit)
	case shard.StatusLimitExceeded:
		f = r.limitReached(res.LimitName, res.LimitValue)
	default:
		f = fail(codes.InvalidArgument, reason.InvalidField, "shard %d rejected the command as invalid", r.shard)
	}
	if o.kind == shard.KindSetLimit {
		explainSetLimit(f, res)
	}
	f.Detail.Shard = uint32(r.shard)
	f.Detail.Holders = holders(res.Holders)
	return f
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

func (r *replica) limitReached(name string, value uint64) *lockv1.Failure {
	f := fail(codes.ResourceExhausted, reason.LimitReached, "shard %d has reached the limit %s of %d",
		r.shard, name, value)
	f.Detail.Shard, f.Detail.LimitName, f.Detail.LimitValue, f.Detail.RetryAfterMs = uint32(r.shard), name, value, 1000
	return f
}

// sessionEnded returns the failure for a session that has ended in the shard.
func sessionEnded(res *shard.Result) *lockv1.Failure {
	cause := "it expired because it was not renewed in time"
	switch res.Reason {
	case shard.ReasonNone:
		cause = "it expired, or was closed or revoked"
	case shard.ReasonClosed:
		cause = "it was closed"
	case shard.ReasonRevoked:
		cause = fmt.Sprintf("it was revoked by %s: %s", res.Actor, res.Comment)
	}
	f := fail(codes.FailedPrecondition, reason.SessionEnded, "the session has ended: %s; open a new session", cause)
	f.Detail.Field, f.Detail.Rule = "session_id", "must be live"
	return f
}
