package mortise

import (
	"errors"
	"fmt"
	"strings"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/sdk/core"
	"google.golang.org/grpc/codes"
)

// Sentinel errors. Test for them with [errors.Is]; one error may match several.
var (
	// ErrReleased is the result of [Grant.Err], and the cause of the grant's context, after [Grant.Release].
	ErrReleased = errors.New("mortise: lock released")
	// ErrNotHeld means that the lock has been lost. Every [*LostError] matches it.
	ErrNotHeld = errors.New("mortise: lock not held")
	// ErrHeld means that an acquire failed because the lock is busy. [HeldError] has the details.
	ErrHeld = errors.New("mortise: lock is already held")
	// ErrReservationEnded means that a reservation was ended, has expired, or never existed in this cluster. It does
	// not show that the work was done.
	ErrReservationEnded = errors.New("mortise: reservation ended")
	// ErrSessionEnded means that the session or client was closed, or that the server revoked or permanently
	// rejected the session.
	ErrSessionEnded = errors.New("mortise: session ended")
	// ErrDenied means that authentication or authorization failed.
	ErrDenied = errors.New("mortise: permission denied")
	// ErrQuota means that a quota or server limit was reached, or that the cluster is overloaded. [Reason] and
	// [ExceededLimit] identify which.
	ErrQuota = errors.New("mortise: resource exhausted")
	// ErrUnavailable means that the cluster was unreachable or could not serve the request in time.
	ErrUnavailable = errors.New("mortise: cluster unavailable")
	// ErrUnknown means that [Grant.Release] or [Session.Close] was not acknowledged in time and may or may
	// not have taken effect. The caller need not retry.
	ErrUnknown = errors.New("mortise: outcome unknown")
	// ErrInvalid means that a name, option or configuration is invalid. Retrying cannot succeed.
	ErrInvalid = errors.New("mortise: invalid argument")
	// ErrStrictOnly means that the name matches a strict-only pattern of the cluster, and so cannot be acquired in the
	// [Fast] tier.
	ErrStrictOnly = errors.New("mortise: name is strict-only")
	// ErrWrongCluster means that every endpoint belongs to a cluster other than the client's. See
	// Config.ClusterID.
	ErrWrongCluster = errors.New("mortise: wrong cluster")
)

var (
	errClientClosed  = fmt.Errorf("%w: the client is closed", ErrSessionEnded)
	errSessionClosed = fmt.Errorf("%w: closed by the client", ErrSessionEnded)
	errNilOption     = fmt.Errorf("%w: an option must not be nil", ErrInvalid)
	errNilFunc       = fmt.Errorf("%w: fn must not be nil", ErrInvalid)
)

// HeldError reports that a lock was not granted because of a conflicting holder, earlier waiters, a lock-delay, a
// minimum hold, a reservation or a limit of 0. It matches [ErrHeld].
type HeldError struct {
	// Name is the lock name, including the namespace.
	Name string
	// Holder is one of the holders, or the zero value if the server reported none. A holder with this client's name
	// takes precedence.
	Holder Holder
	// Reservation is nil unless the lock is reserved.
	Reservation *Reservation
	// Stale reports that Holder and Reservation date from the start of the wait, and may have ended since.
	Stale bool
	// Position is the last reported number of waiters ahead. It is set only when the caller's context ended the
	// wait.
	Position int
	// SameClient reports that Holder has this client's name, which suggests a self-deadlock: locks are not
	// reentrant.
	SameClient bool
	Paused     string // the server's explanation if the lock's limit is 0
}

// Error names the lock and, if known, its holder or its reservation.
func (e *HeldError) Error() string {
	if e.Paused != "" {
		return fmt.Sprintf("mortise: %q is %s", e.Name, e.Paused)
	}
	s := fmt.Sprintf("mortise: %q is held", e.Name)
	reserved := e.Reservation != nil && e.Holder.ClientName == ""
	if reserved {
		s = fmt.Sprintf("mortise: %q is reserved by %q for another %v", e.Name, e.Reservation.ClientName,
			e.Reservation.Remaining.Round(time.Second))
	}
	if e.Holder.ClientName != "" {
		s += fmt.Sprintf(" by %q for %v", e.Holder.ClientName, e.Holder.HeldFor.Round(time.Millisecond))
	}
	if e.SameClient {
		s += " (this client's own name; locks are not reentrant)"
	} else if e.Stale && (reserved || e.Holder.ClientName != "") {
		s += " (when the wait began)"
	}
	return s
}

// Unwrap returns ErrHeld.
func (e *HeldError) Unwrap() error { return ErrHeld }

// LostReason is the reason why a grant stopped being valid without [Grant.Release].
type LostReason uint8

// Values of [LostReason].
const (
	// LostDeadline means that [Grant.Deadline] passed before a renewal was acknowledged, typically because of a
	// network partition, an outage or a process pause. It also ends a suspension that has reached its limit.
	LostDeadline = LostReason(core.LostDeadline)
	// LostSuspended means that [Grant.Deadline] has passed, but the grant may resume; see [WithMaxSuspend]. It is the
	// only reason that is not final.
	LostSuspended = LostReason(core.LostSuspended)
	// LostMaxHold means that the limit set by [WithMaxHold] was reached.
	LostMaxHold = LostReason(core.LostMaxHold)
	// LostClosed means that the session or client was closed.
	LostClosed = LostReason(core.LostClosed)
	// LostExpired means that the server expired the lease or no longer has the hold. A [Fast] lock is also
	// dropped in a failover or a migration.
	LostExpired = LostReason(core.LostExpired)
	// LostForced means that an admin force-released the lock.
	LostForced = LostReason(core.LostForced)
	// LostRevoked means that an admin revoked the session.
	LostRevoked = LostReason(core.LostRevoked)
	// LostReleasedByToken means that another client released the hold by presenting its fencing token.
	LostReleasedByToken = LostReason(core.LostReleasedByToken)
	// LostSession means that the server permanently rejected the session. [Session.Err] has the details.
	LostSession = LostReason(core.LostSession)
	// LostStrictOnly means that an admin barred the name of a [Fast] lock from that tier while it was held.
	LostStrictOnly = LostReason(core.LostStrictOnly)
	// LostDenied means that [Grant.Deadline] passed while the server denied renewals, typically because the credential
	// was revoked or has expired. LostError.Cause has the details.
	LostDenied = LostReason(core.LostDenied)
	// LostUnconfirmed means that the server could not confirm that a suspended hold was never interrupted: it expired,
	// an admin ended it, or it was affected by a migration or a recovery.
	LostUnconfirmed = LostReason(core.LostUnconfirmed)
)

// String returns a human-readable description, whose wording may change between releases.
func (r LostReason) String() string { return core.LostReason(r).String() }

// Name returns a stable identifier for a metric label, such as "max_hold". The other SDKs use the same ones.
func (r LostReason) Name() string { return core.LostReason(r).Name() }

// LostError reports that a grant was lost or suspended. Another client may already hold the lock, so
// the caller must stop using the protected resource. It matches [ErrNotHeld].
type LostError struct {
	Name   string
	Token  Token
	Reason LostReason
	// The admin's identity and comment, for [LostForced] and [LostRevoked].
	Actor, Comment string
	// Cause is the server's error, for [LostDenied]. It matches [ErrDenied].
	Cause error
	// At is the time at which the client detected the loss.
	At time.Time
}

// Error names the lock, its token and the reason for the loss.
func (e *LostError) Error() string {
	s := fmt.Sprintf("mortise: lost %q (token %d): %v", e.Name, e.Token, e.Reason)
	if e.Comment != "" {
		s += fmt.Sprintf(" (%s: %s)", e.Actor, e.Comment)
	}
	if e.Cause != nil {
		s += ": " + strings.TrimPrefix(e.Cause.Error(), "mortise: ")
	}
	return s
}

// Unwrap returns e.Cause.
func (e *LostError) Unwrap() error { return e.Cause }

// Is reports whether target is [ErrNotHeld].
func (e *LostError) Is(target error) bool { return target == ErrNotHeld }

// serviceError is a failure reported by the server or by gRPC.
type serviceError struct {
	kind    error // the matching sentinel error, if any
	code    codes.Code
	message string
	detail  *lockv1.ErrorDetail
}

func (e *serviceError) Error() string {
	s := e.message
	if s == "" {
		s = "rejected with code " + e.code.String()
	}
	if r := e.detail.GetReason(); r != "" {
		s += " (" + r + ")"
	}
	return "mortise: " + s
}

func (e *serviceError) Unwrap() error { return e.kind }

// FromServer reports whether err wraps a response from the server, as opposed to a condition that the client
// detected: a passed deadline, a closed session, a cancelled context or a broken connection.
func FromServer(err error) bool {
	if e, ok := errors.AsType[*LostError](err); ok {
		return e.Reason > LostClosed
	}
	if e, ok := errors.AsType[*serviceError](err); ok {
		return e.code != codes.Unavailable && e.code != codes.DeadlineExceeded || e.detail != nil
	}
	_, ok := errors.AsType[*HeldError](err)
	return ok
}

// Reason returns the server's stable reason code in err, such as "OVERLOADED", or "" if there is none.
// Package [reason] declares the codes.
func Reason(err error) string {
	if e, ok := errors.AsType[*serviceError](err); ok {
		return e.detail.GetReason()
	}
	return ""
}

// ExceededLimit returns the name of the server limit that caused err, such as "client_rate", and the delay after which
// a retry may succeed. name is empty if no limit was reached, and retryAfter is 0 if a retry would fail again.
func ExceededLimit(err error) (name string, retryAfter time.Duration) {
	if e, ok := errors.AsType[*serviceError](err); ok && e.detail.GetLimitName() != "" {
		return e.detail.LimitName, time.Duration(e.detail.RetryAfterMs) * time.Millisecond
	}
	return "", 0
}

// failureError converts f to an error that wraps the matching sentinel. It returns nil if f is nil.
func failureError(f *lockv1.Failure) error {
	if f == nil {
		return nil
	}
	e := &serviceError{code: codes.Code(f.Code), message: f.Message, detail: f.Detail}
	switch e.code {
	case codes.Unavailable, codes.DeadlineExceeded:
		e.kind = ErrUnavailable
	case codes.ResourceExhausted:
		e.kind = ErrQuota
	case codes.PermissionDenied, codes.Unauthenticated:
		e.kind = ErrDenied
	case codes.InvalidArgument:
		e.kind = ErrInvalid
	case codes.FailedPrecondition:
		switch f.Detail.GetReason() {
		case reason.TokenNotCurrent, reason.HoldEnded:
			e.kind = ErrNotHeld
		case reason.SessionEnded, reason.SessionCopied, reason.SessionInvalid:
			e.kind = ErrSessionEnded
		case reason.ReservationEnded:
			e.kind = ErrReservationEnded
		case reason.LimitMismatch:
			e.kind = ErrInvalid
		case reason.NotHolder:
			e.kind = ErrDenied
		case reason.StrictOnly:
			e.kind = ErrStrictOnly
		case reason.WrongCluster:
			e.kind = ErrWrongCluster
		}
	}
	return e
}
