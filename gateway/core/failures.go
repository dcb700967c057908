package core

import (
	"fmt"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/grpc/codes"
)

// Reasons are the stable words of ErrorDetail.reason that a gateway uses by
// itself; those of nodes are passed on.
const (
	ReasonInvalid         = "INVALID_FIELD"
	ReasonFastTierOff     = "FAST_TIER_OFF"
	ReasonBadSession      = "SESSION_INVALID"
	ReasonSessionEnded    = "SESSION_ENDED"
	ReasonSuperseded      = "STREAM_GEN_SUPERSEDED"
	ReasonStale           = "STALE_REQUEST"
	ReasonSeqReused       = "SEQ_REUSED"
	ReasonReused          = "REQUEST_ID_REUSED"
	ReasonProtocol        = "PROTOCOL"
	ReasonFrameTooLarge   = "FRAME_TOO_LARGE"
	ReasonSilent          = "STREAM_SILENT"
	ReasonLimit           = "LIMIT_REACHED"
	ReasonOverloaded      = "OVERLOADED"
	ReasonNoLeader        = "NO_LEADER"
	ReasonNoMap           = "NO_MAP"
	ReasonFrozen          = "FROZEN"
	ReasonShuttingDown    = "SHUTTING_DOWN"
	ReasonTokenNotCurrent = "TOKEN_NOT_CURRENT"
	ReasonCancelled       = "CANCELLED"
	ReasonHoldOver        = "HOLD_ENDED"
	ReasonLeaseOver       = "LEASE_OVER"
	ReasonRepeated        = "REPEATED"
	ReasonUnimplemented   = "UNIMPLEMENTED"
	ReasonInternal        = "INTERNAL"

	// Of nodes, acted upon here.
	reasonNotLeader      = "NOT_LEADER"
	reasonOutcomeUnknown = "OUTCOME_UNKNOWN"
	reasonNotOwner       = "NOT_OWNER"
	reasonMoved          = "MOVED"
	reasonOverloaded     = "SHARD_OVERLOADED"
	reasonTransferring   = "TRANSFERRING"
	reasonDiskFull       = "DISK_FULL"
	reasonNoRegistration = "NO_REGISTRATION"
	reasonOldStreamGen   = "OLD_STREAM_GEN"
)

// fail builds a Failure.
func fail(code codes.Code, reason, field, rule, message string) *lockv1.Failure {
	return &lockv1.Failure{Code: int32(code), Message: message,
		Detail: &lockv1.ErrorDetail{Reason: reason, Field: field, Rule: rule}}
}

// invalid is the rejection of one field.
func invalid(field, rule string) *lockv1.Failure {
	return fail(codes.InvalidArgument, ReasonInvalid, field, rule, field+" "+rule)
}

// LimitReached is the rejection because of a limit of this gateway.
func LimitReached(name string, value int) *lockv1.Failure {
	f := fail(codes.ResourceExhausted, ReasonLimit, "", fmt.Sprintf("at most %d", value),
		fmt.Sprintf("this gateway's limit %s of %d is reached; retry later or at another gateway", name, value))
	f.Detail.LimitName, f.Detail.LimitValue, f.Detail.RetryAfterMs = name, uint64(value), 250
	return f
}

func sessionEnded() *lockv1.Failure {
	return fail(codes.FailedPrecondition, ReasonSessionEnded, "session_id", "must be live",
		"the session has ended where it held or waited (expired, closed or revoked); what it held there is free")
}

func superseded() *lockv1.Failure {
	return fail(codes.Aborted, ReasonSuperseded, "attachment", "must be the session's newest",
		"the session was resumed by a newer stream; this one is over")
}

// reason returns the word of a failure, or "".
func reason(f *lockv1.Failure) string { return f.GetDetail().GetReason() }

// isRegistrationGone: the shard says that the registration is not live. What it
// had may live on at another shard (reasonMoved).
func isRegistrationGone(f *lockv1.Failure) bool {
	switch reason(f) {
	case reasonNoRegistration, ReasonSessionEnded, reasonMoved:
		return true
	}
	return false
}

// isOldStreamGen: a newer stream of the session is in force.
func isOldStreamGen(f *lockv1.Failure) bool {
	switch reason(f) {
	case reasonOldStreamGen, ReasonSuperseded:
		return true
	}
	return false
}

// isNotAdmitted: the node rejected before it looked whether the request is a
// repetition. For one that was sent before, that says nothing about the first.
func isNotAdmitted(f *lockv1.Failure) bool {
	switch reason(f) {
	case ReasonOverloaded, reasonOverloaded, reasonDiskFull:
		return true
	}
	return false
}

// isRetryable: asking the same again makes sense, here or elsewhere.
func isRetryable(f *lockv1.Failure) bool {
	return codes.Code(f.GetCode()) == codes.Unavailable
}
