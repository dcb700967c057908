package core

import (
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// Time is a reading of a monotonic clock with an arbitrary origin. The clock should advance during host
// suspension.
type Time = time.Duration

// Limits and intervals.
const (
	// MaxWait is the longest wait that the server accepts. An acquire with a longer wait is retried, at the
	// back of the queue, whenever MaxWait elapses.
	MaxWait = lockv1.MaxWait
	// minSchedulingMargin is the minimum allowance for scheduling delay in a hold's deadline.
	minSchedulingMargin = 20 * time.Millisecond
	// checksumMismatchTimeout is how long the client's and the shard's checksums of a registration's seqs may
	// differ before an inventory is requested.
	checksumMismatchTimeout = 60 * time.Second
	// minInventoryInterval rate-limits inventory requests. TTL/8 applies if shorter, because lease extensions
	// depend on inventories during a migration.
	minInventoryInterval = time.Second
	// renewalLogSize is the number of renewal send times retained. Acks of older renewals are ignored.
	renewalLogSize = 64
	maxDialBackoff = time.Second
	// maxDialTimeout caps the dial timeout, excluding its allowance for the RTT.
	maxDialTimeout = 4 * time.Second
	// overloadedDialTimeout applies after a rejection for overload, when a slow handshake is to be expected.
	overloadedDialTimeout = 20 * time.Second
)

// Config configures a Session.
type Config struct {
	Client    string        // client name shown to admins and waiters
	TTL       time.Duration // requested TTL; the gateway may override it
	DriftPPM  int           // clock-rate margin, in millionths of the TTL
	Endpoints int           // number of gateway endpoints; at least 1
	First     int           // index of the preferred endpoint; the others follow in order
	RetryBase time.Duration // initial backoff after a retryable rejection
	RetryMax  time.Duration // maximum backoff
	Rand      func() uint64
	// Sessions with the same RenewPhase and TTL renew at the same instants, so those that share a connection also share
	// its packets and wakeups. 0 selects a random phase.
	RenewPhase uint64
}

// StreamID identifies a dial and the resulting stream. IDs are never reused.
type StreamID uint64

// ID identifies an acquire for the application. It is the acquire's first seq, and is stable across retries.
type ID uint64

// Request holds the parameters of an acquire.
type Request struct {
	// The fields with pointers come first, here and in acquire, because the garbage collector scans up to the last one.

	// Owner is returned in the acquire's Results and Moves, so that the caller needs no table of IDs.
	Owner   any
	Name    string
	Value   string
	Mode    lockv1.Mode
	Permits uint32 // counted only
	Limit   uint32 // counted only
	// NoSuspect suppresses ResultSuspect. The hold then needs no timer of its own when renewals are late.
	// With many holds, setting those timers would delay the renewals further.
	NoSuspect bool
	Wait      time.Duration
	LockDelay time.Duration
	MaxHold   time.Duration // 0: no cap
	MinHold   time.Duration
}

// Registration identifies a session's record in one shard.
type Registration struct {
	Shard  uint32
	Number uint64
}

// Dial asks the caller to open a stream to a gateway. The caller reports the outcome with [Session.Connected]
// or [Session.Broken].
type Dial struct {
	Stream   StreamID
	Endpoint int
	// Fresh requests a new connection, because the pooled one may be dead.
	Fresh bool
	// AwaitHeader tells the caller to wait for the gateway's response header before it calls
	// [Session.Connected]. It is set when the dial would replace an existing stream.
	AwaitHeader bool
	// Rebalance marks a dial that would move a healthy session to a preferred gateway. The caller must report
	// it as failed unless the response header says that the gateway is ready.
	Rebalance bool
}

// LeaseExtension extends the deadline of every hold in a registration.
type LeaseExtension struct {
	Registration Registration
	Deadline     Time
}

// Move reassigns a hold to another registration. From then on, only that registration extends its deadline.
type Move struct {
	ID    ID
	Owner any // from the Request
	// Registration is zero while the hold is detached: it has left one shard and has not been found on
	// another yet.
	Registration Registration
	// Deadline is the hold's own deadline, including all extensions by its previous registration.
	Deadline Time
}

// ResultKind is the type of a Result.
type ResultKind uint8

// Each kind lists the Result fields that it sets.
const (
	// ResultGranted delivers a hold: Seq, Token, Registration, Deadline and MaxHoldAt.
	ResultGranted ResultKind = iota + 1
	// ResultFailed ends an acquire without a grant: Reason, Holders and Failure.
	ResultFailed
	// ResultQueued reports a wait in the lock's queue: Seq, Position and Holders.
	ResultQueued
	// ResultRetrying reports a rejection that will be retried: Failure.
	ResultRetrying
	// ResultSuspect warns that a hold's renewals are late: Deadline.
	ResultSuspect
	// ResultLost ends a hold without a release: Token, Lost, Actor and Comment.
	ResultLost
	// ResultReleased completes a release: Failure, if the server rejected it.
	ResultReleased
)

// LostReason says why a hold ended without a release.
type LostReason uint8

// The reasons are documented with the public constants of the same names in package sdk.
const (
	LostDeadline LostReason = iota + 1
	LostMaxHold
	LostClosed
	LostExpired
	LostForced
	LostRevoked
	LostReleasedByToken
	LostSession
	LostStrictOnly
	LostDenied
)

var lostReasonText = [...]string{
	0:                   "unknown reason",
	LostDeadline:        "lease was not renewed in time",
	LostMaxHold:         "maximum hold time reached",
	LostClosed:          "session closed",
	LostExpired:         "lease expired on the server",
	LostForced:          "force-released by an admin",
	LostRevoked:         "session revoked by an admin",
	LostReleasedByToken: "released by another client using its fencing token",
	LostSession:         "session rejected by the server",
	LostStrictOnly:      "the name became strict-only",
	LostDenied:          "renewal denied",
}

// String returns a description for error messages.
func (r LostReason) String() string {
	if int(r) >= len(lostReasonText) {
		r = 0
	}
	return lostReasonText[r]
}

// Loss is the reason for a lost hold, with the admin's identity and comment if an admin caused it.
type Loss struct {
	Reason         LostReason
	Actor, Comment string
}

// Result reports the progress or outcome of an acquire. Kind determines which fields are set.
type Result struct {
	ID    ID
	Owner any // from the Request
	Kind  ResultKind
	// Seq is the acquire's current sequence number, which changes with each retry.
	Seq          uint64
	Token        uint64
	Registration Registration
	// Deadline is the time at which the hold will be lost. For ResultGranted it ignores the registration's
	// LeaseExtensions, which the caller tracks separately. For ResultSuspect it includes them.
	Deadline       Time
	MaxHoldAt      Time // when Request.MaxHold elapses; 0 if unlimited
	Lost           LostReason
	Actor, Comment string // set if an admin caused the loss
	Reason         lockv1.EndReason
	Position       uint64
	Holders        []*lockv1.Holder
	Failure        *lockv1.Failure
}

// Output accumulates the actions that a Session requests. The caller performs them and then calls Reset. It
// must apply the fields Moves, Extensions and Results in that order.
type Output struct {
	Dial       []Dial
	Drop       []StreamID
	Ops        []*lockv1.SessionOp // to send on Stream, in order
	Stream     StreamID            // the current stream; 0 if none
	Results    []Result
	Moves      []Move
	Extensions []LeaseExtension
	Ended      []Registration // registrations whose leases will not be extended again
	Late       int            // number of holds and waits whose renewals have just become late
	// Closed reports that the session has ended. Failure is nil unless the server reported an error.
	Closed  bool
	Failure *lockv1.Failure
	// Wake is the time of the next Tick, or 0 if none is needed.
	Wake Time
}

func (o *Output) send(op *lockv1.SessionOp) { o.Ops = append(o.Ops, op) }

// Reset empties an output for reuse.
func (o *Output) Reset() {
	clear(o.Ops)
	clear(o.Results)
	clear(o.Moves)
	if cap(o.Results) > 256 {
		o.Results = nil // free the large buffer left after many holds were lost at once
	}
	*o = Output{Dial: o.Dial[:0], Drop: o.Drop[:0], Ops: o.Ops[:0], Results: o.Results[:0],
		Moves: o.Moves[:0], Extensions: o.Extensions[:0], Ended: o.Ended[:0]}
}
