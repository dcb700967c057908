package route

import (
	"cmp"
	"fmt"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc/codes"
)

// RetryAfterMS is the delay, in milliseconds, that a gateway suggests to clients in its retryable failures.
const RetryAfterMS = 250

// IsNotAdmitted reports whether a node's admission control or a shard's limit rejected a request. Such a rejection is
// not cached, so that of a retry says nothing about earlier attempts.
func IsNotAdmitted(f *lockv1.Failure) bool {
	r := reason.Of(f)
	return r == reason.Overloaded || r == reason.ShardOverloaded || r == reason.DiskFull || r == reason.MemoryLow ||
		r == reason.QuotaExceeded || r == reason.LimitReached
}

// NoMap returns the failure for a request that cannot be routed because the gateway has no placement map.
func NoMap() *lockv1.Failure {
	return &lockv1.Failure{
		Code:    int32(codes.Unavailable),
		Message: "this gateway has no current placement map; check that it can reach the nodes",
		Detail:  &lockv1.ErrorDetail{Reason: reason.NoMap, RetryAfterMs: RetryAfterMS},
	}
}

// Unreachable returns the failure for a request that timed out on a shard, which need not be in the map.
func (d *Dispatcher) Unreachable(id shard.ID) *lockv1.Failure {
	s := cmp.Or(d.shards[id], &Shard{ID: id, d: d})
	cause := "no leader is known"
	if s.LeaderID != 0 {
		cause = fmt.Sprintf("its leader, node %d, did not respond", s.LeaderID)
	}
	return s.failure(codes.Unavailable, reason.NoLeader, RetryAfterMS,
		fmt.Sprintf("request to shard %d timed out: %s (term %d, map generation %d)", id, cause, s.Term, d.generation))
}

// TimeoutFailure explains why r, which was last routed to s, did not complete in time.
func (s *Shard) TimeoutFailure(r *Request) *lockv1.Failure {
	if !r.idempotent() && (r.Ambiguous || r.Sent()) {
		return s.outcomeUnknown()
	}
	if f := r.QueueFailure(); f != nil {
		return f
	}
	if !r.Frozen {
		return s.d.Unreachable(s.ID)
	}
	if r.awaitsLimits {
		return s.failure(codes.Unavailable, reason.LimitsPending, RetryAfterMS,
			fmt.Sprintf("timed out waiting for the leader of shard %d to learn the newest limits; retry later", s.ID))
	}
	dest := "another shard"
	if r.frozenDest != 0 {
		dest = fmt.Sprintf("shard %d", r.frozenDest)
	}
	return s.failure(codes.Unavailable, reason.Frozen, RetryAfterMS,
		fmt.Sprintf("timed out waiting for a migration of locks from shard %d to %s; retry later", s.ID, dest))
}

// outcomeUnknown returns the failure for an ambiguous ForceRelease that cannot be retried safely.
func (s *Shard) outcomeUnknown() *lockv1.Failure {
	return s.failure(codes.Unknown, reason.OutcomeUnknown, 0,
		fmt.Sprintf("shard %d did not respond and may have released the lock; check its current holders and retry "+
			"with the fencing token of the hold to release", s.ID))
}

func (s *Shard) failure(code codes.Code, cause string, retryAfterMS uint64, message string) *lockv1.Failure {
	return &lockv1.Failure{Code: int32(code), Message: message, Detail: &lockv1.ErrorDetail{
		Reason: cause, Shard: uint32(s.ID), MapGeneration: s.d.generation, RetryAfterMs: retryAfterMS}}
}
