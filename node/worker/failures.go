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
	return &lockv1.Failure{Code: int32(code), Message: fmt.Sprintf(format, args...), Detail: &lockv1.ErrorDetail{Reason: reason}}
}

func invalid(field, rule string) *lockv1.Failure {
	f := fail(codes.InvalidArgument, reason.InvalidField, "%s %s", field, rule)
	f.Detail.Field, f.Detail.Rule = field, rule
	return f
}

func (r *replica) hint() *nodev1.LeaderHint {
	return &nodev1.LeaderHint{Shard: uint32(r.shard), Term: r.term, Node: uint64(r.node(r.lead))}
}

// reject answers a request with a failure.
func (w *Worker) reject(s StreamID, id uint64, f *lockv1.Failure, leader *nodev1.LeaderHint) {
	w.respond(s, &nodev1.Response{Id: id, Failure: f, Leader: leader})
}

func (w *Worker) respond(s StreamID, resp *nodev1.Response) {
	if s == 0 {
		return
	}
	w.out.Replies = append(w.out.Replies, Reply{Stream: s, Response: resp})
}

// failed answers with why a shard did not do something.
func (r *replica) failed(o *op, res *shard.Result) *nodev1.Response {
	return &nodev1.Response{Id: o.id, Failure: r.failure(o, res), MovedTo: uint32(res.Shard)}
}

func (r *replica) notLeader(s StreamID, id uint64) {
	f := fail(codes.Unavailable, reason.NotLeader, "node %d does not lead shard %d", r.w.cfg.Node, r.shard)
	f.Detail.Shard = uint32(r.shard)
	hint := r.hint()
	if hint.Node == uint64(r.w.cfg.Node) {
		hint.Node = 0 // it is about to be otherwise
	}
	if hint.Node == 0 {
		f.Detail.RetryAfterMs = 50
	}
	r.w.reject(s, id, f, hint)
}

func (r *replica) outcomeUnknown(s StreamID, id uint64) {
	r.w.counters.OutcomeUnknown++
	f := fail(codes.Unavailable, reason.OutcomeUnknown, "shard %d changed its leader before the outcome was known; ask the same again", r.shard)
	f.Detail.Shard = uint32(r.shard)
	r.w.reject(s, id, f, r.hint())
}

func (r *replica) overloaded(s StreamID, id uint64, limit string, value int) {
	r.w.counters.Rejected++
	f := fail(codes.ResourceExhausted, reason.ShardOverloaded, "shard %d has reached the limit %s of %d; ask again in a moment", r.shard, limit, value)
	f.Detail.Shard, f.Detail.LimitName, f.Detail.LimitValue, f.Detail.RetryAfterMs = uint32(r.shard), limit, uint64(value), 100
	r.w.reject(s, id, f, nil)
}

func (r *replica) shed(s StreamID, id uint64) {
	r.w.counters.Rejected++
	f := fail(codes.ResourceExhausted, reason.Overloaded, "shard %d is overloaded; retry later", r.shard)
	f.Detail.Shard, f.Detail.RetryAfterMs = uint32(r.shard), uint64(maxQueueDelay/ms)
	r.w.reject(s, id, f, nil)
}

// Errors of MapProposed and TransferDone.
var (
	// ErrNotLeader: this node does not lead the shard; nothing was proposed.
	ErrNotLeader = errors.New("this node does not lead the shard")
	// ErrInvalid: the command can't be applied; nothing was proposed.
	ErrInvalid = errors.New("no legal map command")
	// ErrOverloaded: too much waits already; nothing was proposed.
	ErrOverloaded = errors.New("too many proposals wait")
	// ErrOutcomeUnknown: the leader lost its office before the entry applied.
	ErrOutcomeUnknown = errors.New("leadership was lost before the outcome was known")
	// ErrTransferBusy: another transfer of the shard, or a change of its members, is
	// in progress.
	ErrTransferBusy = errors.New("a leader transfer of this shard or a change of its members is in progress")
	// ErrTransferTarget: the target can't lead: it is no voter, or lags, or is down.
	ErrTransferTarget = errors.New("the target is not a caught-up voter of the shard")
	// ErrTransferFailed: the target did not take over in time; the old leader goes on.
	ErrTransferFailed = errors.New("the target did not take over in time")
	// ErrOtherLeader: another replica than the target came to lead.
	ErrOtherLeader = errors.New("another replica than the target took over")
)
