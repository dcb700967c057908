package core

import (
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
)

// failure is the outcome of an attempt that has no result.
type failure struct {
	*lockv1.Failure
	// broken is set if the attempt has failed because its stream has failed.
	broken bool
}

// StreamEnded is the failure of an attempt that no gateway has answered.
var StreamEnded = &lockv1.Failure{Code: int32(codes.Unavailable), Message: "the stream to the gateway ended"}

func (f failure) code() codes.Code { return codes.Code(f.GetCode()) }

func (f failure) reason() string { return reason.Of(f.Failure) }

// hint returns the delay that the server requires before a retry, or 0.
func (f failure) hint() time.Duration {
	return fromMillis(f.GetDetail().GetRetryAfterMs(), maxRetryHint)
}

// transient reports whether the same request may succeed later or at another gateway (H11).
func (f failure) transient() bool {
	switch f.code() {
	case codes.ResourceExhausted:
		return f.broken || f.hint() > 0
	case codes.Aborted:
		return f.broken || f.reason() != reason.Cancelled
	}
	return f.inconclusive() || f.stalled() || f.backendFailed()
}

// inconclusive reports whether the attempt may have taken effect.
func (f failure) inconclusive() bool {
	switch f.code() {
	case codes.Unavailable, codes.DeadlineExceeded, codes.Canceled, codes.Aborted, codes.Internal, codes.Unknown:
		return !f.stalled() && !(f.backendFailed() && f.hint() > 0) // H20
	}
	return f.broken
}

// stalled reports whether a gateway has rejected the attempt because its shard does not respond.
func (f failure) stalled() bool { return !f.broken && f.reason() == reason.ShardStalled }

// backendFailed reports whether the external store of the fast tier has failed.
func (f failure) backendFailed() bool { return !f.broken && f.reason() == reason.FastBackend }

// rejectsToken reports whether a gateway does not accept the session's token.
func (f failure) rejectsToken() bool {
	return f.reason() == reason.SessionInvalid || f.reason() == reason.SessionForeign
}

// unavailableShard returns the shard for which the call has to wait, or 0.
func (f failure) unavailableShard() uint32 {
	if f.code() != codes.Unavailable {
		return 0
	}
	return f.GetDetail().GetShard()
}

// congested reports whether a gateway has rejected the call for overload or for one of its own limits. Other
// rejections, such as by a quota or a shard's limit, may concern only some names.
func (f failure) congested() bool {
	if f.broken {
		return false
	}
	return f.reason() == reason.Overloaded || f.reason() == reason.LimitReached && f.Detail.Shard == 0
}

// pushback reports whether a server has rejected the call in order to reduce the rate of attempts.
func (f failure) pushback() bool { return f.code() == codes.ResourceExhausted || f.congested() }

// endsTry reports whether a try-lock gives up at this failure, which failures includes. A try-lock fails at once in an
// overload. After any other pushback it retries once, and the delay before that retry also slows down a caller that
// tries in a loop.
func (f failure) endsTry(failures int32) bool { return f.congested() || f.pushback() && failures > 1 }
