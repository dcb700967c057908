// Package reason declares every value of ErrorDetail.reason. Reasons are stable, so programs may branch on them; error
// messages can change. Clients should handle an unknown reason by the error's gRPC code.
package reason

import (
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/grpc/codes"
)

// Reasons for invalid requests. Retrying the same request fails again.
const (
	// InvalidField means that a field violates a rule; see ErrorDetail.field and ErrorDetail.rule.
	InvalidField = "INVALID_FIELD"
	// SessionInvalid means that the session token is malformed or was not issued by this cluster.
	SessionInvalid = "SESSION_INVALID"
	// WrongCluster means that lockv1.ClusterIDHeader names another cluster. The request had no effect.
	WrongCluster = "WRONG_CLUSTER"
	// RequestIDReused means that the seq or request ID already identifies an acquire with different parameters.
	RequestIDReused = "REQUEST_ID_REUSED"
	// StrictOnly means that the request selects the fast tier for a name that matches a strict-only pattern.
	StrictOnly = "STRICT_ONLY"
	// Unimplemented means that the server does not support the operation.
	Unimplemented = "UNIMPLEMENTED"
)

// Reasons that depend on the state of a lock or session.
const (
	// SessionEnded means that the session or its registration expired, was closed or was revoked.
	SessionEnded = "SESSION_ENDED"
	// SessionCopied means that a copy of the client's process uses the session too.
	SessionCopied = "SESSION_COPIED"
	// SessionRevoked means that an admin revoked the session. Only the SDK produces it.
	SessionRevoked = "SESSION_REVOKED"
	// TokenNotCurrent means that the fencing token does not belong to a current hold of the lock.
	TokenNotCurrent = "TOKEN_NOT_CURRENT"
	// ReservationEnded means that the reservation was ended, has expired, or never existed in this cluster.
	ReservationEnded = "RESERVATION_ENDED"
	// NotHolder means that the hold or reservation belongs to another session or identity.
	NotHolder = "NOT_HOLDER"
	// ModeConflict means that the lock is in use in an incompatible mode.
	ModeConflict = "MODE_CONFLICT"
	// LimitMismatch means that the semaphore is in use with a different limit, or that the acquire needs more permits
	// than the limit.
	LimitMismatch = "LIMIT_MISMATCH"
	// NoLimit means that a counted acquire has no limit, and no setting matches its name.
	NoLimit = "NO_LIMIT"
	// HoldEnded means that the retried acquire was granted, but its hold has since ended or predates a recovery.
	HoldEnded = "HOLD_ENDED"
	// Cancelled means that the acquire or call was cancelled.
	Cancelled = "CANCELLED"
	// CallSuperseded means that a newer call with the same seq or request ID took over the acquire.
	CallSuperseded = "CALL_SUPERSEDED"
	// LeaseUnconfirmed means that the lock was granted, but its lease could not be confirmed in time.
	LeaseUnconfirmed = "LEASE_UNCONFIRMED"
	// StaleRequest means that the seq is below first_incomplete_seq, or the gateway's frame was older than 30 s.
	StaleRequest = "STALE_REQUEST"
)

// Reasons of access control. The request had no effect.
const (
	// CredentialMissing means that the cluster requires a client certificate or a bearer token.
	CredentialMissing = "CREDENTIAL_MISSING"
	// CredentialInvalid means that the credential is malformed, or matches no identity of the policy.
	CredentialInvalid = "CREDENTIAL_INVALID"
	// CredentialExpired means that the token or certificate has expired. A session can continue with a new one.
	CredentialExpired = "CREDENTIAL_EXPIRED"
	// CredentialRevoked means that the credential is on the policy's deny list. A session can continue with another.
	CredentialRevoked = "CREDENTIAL_REVOKED"
	// IssuerUnavailable means that the gateway could not fetch the keys to verify a JWT. It is transient.
	IssuerUnavailable = "ISSUER_UNAVAILABLE"
	// AccessDenied means that the identity lacks the required verb.
	AccessDenied = "ACCESS_DENIED"
	// SessionForeign means that another identity opened the session.
	SessionForeign = "SESSION_FOREIGN"
	// PolicyLockout means that the author of a new policy would not be an admin under it.
	PolicyLockout = "POLICY_LOCKOUT"
)

// Reasons that end the stream of a client.
const (
	// Protocol means that the client violated the stream protocol.
	Protocol = "PROTOCOL"
	// FrameTooLarge means that a frame has too many calls.
	FrameTooLarge = "FRAME_TOO_LARGE"
	// StreamIdleTimeout means that the client sent no frame for 30 s.
	StreamIdleTimeout = "STREAM_IDLE_TIMEOUT"
)

// Reasons for exhausted resources. ErrorDetail.retry_after_ms, if set, suggests a backoff.
const (
	// LimitReached means that the limit in ErrorDetail.limit_name was reached.
	LimitReached = "LIMIT_REACHED"
	// QuotaExceeded means that a client, lock or prefix exceeds the quota in ErrorDetail.limit_name. Without
	// ErrorDetail.retry_after_ms, a retry fails again.
	QuotaExceeded = "QUOTA_EXCEEDED"
	// Overloaded means that a request was rejected because of queueing delay, and had no effect. The request is a new
	// acquire or session, or has a JWT that the gateway found no time to verify. With the code UNAVAILABLE it can be
	// another request, of which an earlier attempt may have taken effect.
	Overloaded = "OVERLOADED"
	// ShardOverloaded means that a queue limit of the shard's leader was reached.
	ShardOverloaded = "SHARD_OVERLOADED"
	// DiskFull means that the leader is low on disk space and rejects new locks.
	DiskFull = "DISK_FULL"
	// MemoryLow means that the gateway, or a node with a replica of the shard, is near its memory limit and rejects new
	// locks of this client or of all clients.
	MemoryLow = "MEMORY_LOW"
)

// Reasons for an unavailable or failing service.
const (
	// NotInitialized means that the node belongs to no cluster yet.
	NotInitialized = "NOT_INITIALIZED"
	// EarlierLeases means that a cluster cannot be initialized until the leases of the one that it replaces have ended.
	EarlierLeases = "EARLIER_LEASES"
	// NoMap means that the gateway has no placement map, or timed out waiting for a newer one.
	NoMap = "NO_MAP"
	// NoLeader means that the gateway did not reach the shard's leader in time.
	NoLeader = "NO_LEADER"
	// ShardStalled means that a call with fail_fast was rejected, because the shard in ErrorDetail.shard has stopped
	// responding to the gateway or is migrating the lock. It had no effect.
	ShardStalled = "SHARD_STALLED"
	// Frozen means that the lock is in a span that is being migrated.
	Frozen = "FROZEN"
	// LimitsPending means that a shard has yet to apply a change of the limits of counted locks.
	LimitsPending = "LIMITS_PENDING"
	// FastBackend means that the external store of a fast lock, such as a Redis primary, failed or did not respond.
	// With ErrorDetail.retry_after_ms, the store was known to be down, and the request has had no effect.
	FastBackend = "FAST_BACKEND"
	// OutcomeUnknown means that the request may or may not have been applied.
	OutcomeUnknown = "OUTCOME_UNKNOWN"
	// ShuttingDown means that the gateway is shutting down; use another one.
	ShuttingDown = "SHUTTING_DOWN"
	// UpgradeRequired means that a request for the socket arrived without its upgrade headers, usually through a proxy.
	UpgradeRequired = "UPGRADE_REQUIRED"
	// Internal means that the server reached an unexpected state.
	Internal = "INTERNAL"
)

// Reasons that nodes return to gateways, which reroute the request or translate the error.
const (
	// NotLeader means that the node does not lead the shard. Nothing was proposed.
	NotLeader = "NOT_LEADER"
	// NotOwner means that the shard does not own the lock name.
	NotOwner = "NOT_OWNER"
	// Moved means that the lock or the registration's state migrated to another shard.
	Moved = "MOVED"
	// NoRegistration means that the shard has no such live registration.
	NoRegistration = "NO_REGISTRATION"
)

// Of returns the reason of f, or "" if f is nil or has none.
func Of(f *lockv1.Failure) string { return f.GetDetail().GetReason() }

// FromError returns the reason of a gRPC status error, or "" if err is nil or has none.
func FromError(err error) string { return Of(lockv1.FailureOf(err)) }

// Error returns a gRPC status error that carries a reason.
func Error(code codes.Code, reason, message string) error {
	return (&lockv1.Failure{Code: int32(code), Message: message, Detail: &lockv1.ErrorDetail{Reason: reason}}).Err()
}
