// Package fast defines the operations of the best-effort fast tier, and the interface of a store that executes them.
// The SDK and the gateway both use the package. See docs/internals/fast-tier.md.
package fast

import (
	"context"
	"errors"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
)

// The default and the range of a fast lock's TTL.
const (
	DefaultTTL = 8 * time.Second
	MinTTL     = 100 * time.Millisecond
	MaxTTL     = 10 * time.Minute
)

// Verb selects an operation. Every operation is idempotent.
type Verb uint32

// The verbs, with the meaning of Result.OK.
const (
	// Acquire takes the lock if it is free or already has Op.Token. OK: the lock has Op.Token, and expires no earlier
	// than Op.TTL after the operation was sent.
	Acquire Verb = iota + 1
	// Extend is like Acquire, but never takes a free lock.
	Extend
	// Release frees the lock if it has Op.Token. OK: this operation freed it.
	Release
	// Describe reads the lock. OK: it is held.
	Describe
)

// String returns the verb's name in lower case.
func (v Verb) String() string {
	if v < Acquire || v > Describe {
		return "unknown"
	}
	return [...]string{Acquire: "acquire", Extend: "extend", Release: "release", Describe: "describe"}[v]
}

// Op is one operation on one lock.
type Op struct {
	Verb Verb
	// Name is the full lock name.
	Name string
	// Token identifies the hold: 1 to 2^53-1. It is optional for Describe.
	Token uint64
	// TTL is a whole number of milliseconds from MinTTL to MaxTTL. Only Acquire and Extend use it.
	TTL time.Duration
	// Client is the holder's name, for Acquire. A backend need not store it.
	Client string
}

// Holds reports whether op starts or prolongs a hold. Strict-only patterns apply to these operations.
func (op Op) Holds() bool { return op.Verb == Acquire || op.Verb == Extend }

// Result is the outcome of an Op.
type Result struct {
	// OK is defined with each verb.
	OK bool
	// Holder describes the current hold after a Describe with OK or an Acquire without, and is nil otherwise. A backend
	// leaves the fields that it does not know zero, and need not report a token other than Op.Token.
	Holder *lockv1.Holder
}

// Backend stores fast locks. It must be safe for concurrent use.
type Backend interface {
	// Do executes op, and returns promptly once ctx ends. A busy lock or a mismatched token is a Result, not an error.
	// After an error other than ErrNotSent, the operation may or may not have been applied.
	Do(ctx context.Context, op Op) (Result, error)
}

// MaxToken is the highest result of NewToken.
const MaxToken = 1 << 50

// NewToken turns 64 random bits into a token from 1 to 2^50. Fencing tokens start above that range unless the cluster
// was given a lower token floor, so a fast token that reaches a fenced store by mistake cannot fence out later grants.
func NewToken(random uint64) uint64 { return random>>14 + 1 }

// ErrNotSent is wrapped by the error of a Backend that has not sent the operation, usually because its store is down.
// Such an operation needs no cleanup, so the failed acquires of an outage do not accumulate in their clients.
var ErrNotSent = errors.New("the operation was not sent")

// ProbeInterval is the least time between two checks of a store that is down.
const ProbeInterval = 100 * time.Millisecond

// BackendFailure describes an error of a Backend to clients. It has a retry delay only for ErrNotSent.
func BackendFailure(err error) *lockv1.Failure {
	detail := &lockv1.ErrorDetail{Reason: reason.FastBackend}
	if errors.Is(err, ErrNotSent) {
		detail.RetryAfterMs = uint64(ProbeInterval.Milliseconds())
	}
	return &lockv1.Failure{Code: int32(codes.Unavailable), Message: "the fast tier's backend failed: " + err.Error(),
		Detail: detail}
}
