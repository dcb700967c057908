package core

import (
	"fmt"
	"time"

	"github.com/mortise-lock/mortise/gateway/core/internal/admit"
	"github.com/mortise-lock/mortise/gateway/core/internal/route"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
)

// fail builds a Failure. field and rule name the offending request field and its constraint, if there is one.
func fail(code codes.Code, reason, field, rule, message string) *lockv1.Failure {
	return &lockv1.Failure{Code: int32(code), Message: message,
		Detail: &lockv1.ErrorDetail{Reason: reason, Field: field, Rule: rule}}
}

// invalid returns the failure for a request field that violates a rule.
func invalid(field, rule string) *lockv1.Failure {
	return fail(codes.InvalidArgument, reason.InvalidField, field, rule, field+" "+rule)
}

// LimitReached returns the RESOURCE_EXHAUSTED failure for a request that exceeds the named limit of this gateway.
func LimitReached(name string, value int) *lockv1.Failure {
	f := fail(codes.ResourceExhausted, reason.LimitReached, "", fmt.Sprintf("at most %d", value),
		fmt.Sprintf("this gateway has reached its %s limit of %d; retry later or use another gateway", name, value))
	f.Detail.LimitName, f.Detail.LimitValue, f.Detail.RetryAfterMs = name, uint64(value), route.RetryAfterMS
	return f
}

func shuttingDown() *lockv1.Failure {
	return fail(codes.Unavailable, reason.ShuttingDown, "", "", "this gateway is shutting down; use another one")
}

func callerGone() *lockv1.Failure {
	return fail(codes.Canceled, reason.Cancelled, "", "", "the caller aborted the call or disconnected")
}

func unexpectedAcquireResult() *lockv1.Failure {
	return fail(codes.Internal, reason.Internal, "", "", "the shard returned an unexpected result for an acquire")
}

// ambiguousAcquire converts the rejection of a retry into UNAVAILABLE, because an earlier attempt may have been
// applied. The result omits the shard, because a client would conclude from that field that the shard is unavailable.
func ambiguousAcquire(rejection *lockv1.Failure) *lockv1.Failure {
	f := fail(codes.Unavailable, reason.Of(rejection), "", "",
		rejection.Message+"; an earlier attempt may have been applied: retry with the same ID, or cancel the acquire")
	d := rejection.GetDetail()
	f.Detail.RetryAfterMs, f.Detail.LimitName, f.Detail.LimitValue =
		d.GetRetryAfterMs(), d.GetLimitName(), d.GetLimitValue()
	return f
}

// isOverQuota reports whether f is a rejection from which existing holds and waits are exempt.
func isOverQuota(f *lockv1.Failure) bool {
	return reason.Of(f) == reason.QuotaExceeded || reason.Of(f) == reason.MemoryLow
}

// alreadyReleased reports whether the retry of a release failed only because the hold no longer exists. An earlier
// attempt may have ended it, so the release counts as successful.
func alreadyReleased(r *route.Request, f *lockv1.Failure) bool {
	return r.Ambiguous && reason.Of(f) == reason.TokenNotCurrent
}

func overloaded(cause string, delay time.Duration) *lockv1.Failure {
	return &lockv1.Failure{
		Code:    int32(codes.ResourceExhausted),
		Message: cause + "; retry later",
		Detail:  &lockv1.ErrorDetail{Reason: reason.Overloaded, RetryAfterMs: millis(delay)},
	}
}

// Overloaded returns the rejection of a call for which the gateway has no time or room.
func (c *Call) Overloaded() *lockv1.Failure {
	f := overloaded("this gateway is overloaded", admit.MaxWait)
	if _, isNewSession := c.Request.(*lockv1.OpenSessionRequest); !isNewSession && !c.IsNewAcquire() {
		f.Code = int32(codes.Unavailable) // an earlier attempt may have taken effect (G4)
	}
	return f
}
