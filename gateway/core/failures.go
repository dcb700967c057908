package core

import (
	"fmt"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
)

// fail builds a Failure.
func fail(code codes.Code, reason, field, rule, message string) *lockv1.Failure {
	return &lockv1.Failure{Code: int32(code), Message: message,
		Detail: &lockv1.ErrorDetail{Reason: reason, Field: field, Rule: rule}}
}

// invalid is the rejection of one field.
func invalid(field, rule string) *lockv1.Failure {
	return fail(codes.InvalidArgument, reason.InvalidField, field, rule, field+" "+rule)
}

// LimitReached is the rejection because of a limit of this gateway.
func LimitReached(name string, value int) *lockv1.Failure {
	f := fail(codes.ResourceExhausted, reason.LimitReached, "", fmt.Sprintf("at most %d", value),
		fmt.Sprintf("this gateway's limit %s of %d is reached; retry later or at another gateway", name, value))
	f.Detail.LimitName, f.Detail.LimitValue, f.Detail.RetryAfterMs = name, uint64(value), 250
	return f
}

func sessionEnded() *lockv1.Failure {
	return fail(codes.FailedPrecondition, reason.SessionEnded, "session_id", "must be live",
		"the session has ended where it held or waited (expired, closed or revoked); what it held there is free")
}

func superseded() *lockv1.Failure {
	return fail(codes.Aborted, reason.StreamGenSuperseded, "attachment", "must be the session's newest",
		"the session was resumed by a newer stream; this one is over")
}

// isRegistrationGone: the shard says that the registration is not live. What it
// had may live on at another shard (reason.Moved).
func isRegistrationGone(f *lockv1.Failure) bool {
	switch reason.Of(f) {
	case reason.NoRegistration, reason.SessionEnded, reason.Moved:
		return true
	}
	return false
}

// isOldStreamGen: a newer stream of the session is in force.
func isOldStreamGen(f *lockv1.Failure) bool {
	switch reason.Of(f) {
	case reason.OldStreamGen, reason.StreamGenSuperseded:
		return true
	}
	return false
}

// isNotAdmitted: the node rejected before it looked whether the request is a
// repetition. For one that was sent before, that says nothing about the first.
func isNotAdmitted(f *lockv1.Failure) bool {
	switch reason.Of(f) {
	case reason.Overloaded, reason.ShardOverloaded, reason.DiskFull:
		return true
	}
	return false
}

// isRetryable: asking the same again makes sense, here or elsewhere.
func isRetryable(f *lockv1.Failure) bool {
	return codes.Code(f.GetCode()) == codes.Unavailable
}
