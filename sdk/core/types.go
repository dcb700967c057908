package core

import (
	"cmp"
	"time"

	"github.com/mortise-lock/mortise/proto/fast"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// Time is a reading of a monotonic clock with an arbitrary origin. The clock should advance during host
// suspension.
type Time = time.Duration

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
	// Fresh returns random numbers that differ between copies of the process, for the nonce (H8).
	Fresh func() uint64
	// Sessions with the same RenewPhase and TTL renew at the same instants, so sessions that share a connection also
	// share its packets and wakeups. 0 selects a random phase.
	RenewPhase uint64
	// NoSession makes the Session count as open without a session on the server. It then needs no permission to open a
	// session and counts against no quota of sessions, but serves only the calls that name no session.
	NoSession bool
	// FastBackend makes the caller execute the operations of the fast tier instead of the gateways; see [BackendOp].
	FastBackend bool
}

// StreamID identifies a dial and the resulting stream. IDs are never reused.
type StreamID uint64

// Request holds the parameters of an acquire.
type Request struct {
	// Owner is returned in the acquire's Results, so that the caller needs no table of acquires.
	Owner   any
	Name    string
	Options *lockv1.HoldOptions // may be nil; must not be modified after the call
	Mode    lockv1.Mode
	Permits uint32 // counted only
	Limit   uint32 // counted only; 0 omits it
	// Wait makes the acquire queue for the lock, and outlast overload and quotas, until it is cancelled.
	Wait bool
	// Warn requests ResultSuspect.
	Warn    bool
	MaxHold time.Duration // 0: no cap
	// MaxSuspend, if positive, suspends the hold at its deadline for at most that long (H15).
	MaxSuspend time.Duration
	// AwaitUse keeps a grant with a minimum hold or a lock-delay unused until [Session.Use]. Otherwise ResultGranted
	// counts as its use.
	AwaitUse bool
}

func (r *Request) lockDelay() time.Duration {
	return fromMillis(r.Options.GetLockDelayMs(), lockv1.MaxLockDelay)
}

// Dial asks the caller to open a stream to a gateway. The caller reports the outcome with [Session.Connected]
// or [Session.Broken].
type Dial struct {
	Stream StreamID
	// Gateway is below [Gateways]. Streams with the same value may share a connection; others must not.
	Gateway  int
	Endpoint int
}

// Send is a call to send on a connected stream.
type Send struct {
	Stream StreamID
	Call   *lockv1.Call
}

// ResultKind is the type of a Result.
type ResultKind uint8

// Each kind lists the Result fields that it sets.
const (
	// ResultGranted delivers a hold: Seq, Token, Lease, Deadline and MaxHoldAt.
	ResultGranted ResultKind = iota + 1
	// ResultBusy ends an acquire that does not wait: Holders and Reservation.
	ResultBusy
	// ResultFailed ends an acquire without a grant: Failure, which is nil if the session was closed.
	ResultFailed
	// ResultQueued reports a wait in the lock's queue, at least once for each seq: Seq, Position, Holders and
	// Reservation. A claim that waits has no place in the queue, and reports each seq that finds the lock busy.
	ResultQueued
	// ResultClaimed precedes the ResultGranted of a claim: Reservation, which is nil if the reservation has just ended.
	ResultClaimed
	// ResultRetrying reports a failure that will be retried: Failure.
	ResultRetrying
	// ResultMoved reports that another Lease extends a hold from now on: Lease and Deadline.
	ResultMoved
	// ResultSuspect warns that a hold's renewals are late: Deadline.
	ResultSuspect
	// ResultSuspended reports that a hold's deadline has passed, and that it may still resume: Token and Deadline.
	ResultSuspended
	// ResultResumed ends a suspension: Token, Lease and Deadline.
	ResultResumed
	// ResultLost ends a hold without a release: Token and Loss.
	ResultLost
	// ResultReleased completes a release: Failure, if the server rejected it or, in the fast tier, did not confirm it.
	ResultReleased
	// ResultExtended reports the renewal of a fast lock: Deadline.
	ResultExtended
	// ResultFast ends a FastCall: Fast or Failure.
	ResultFast
	// ResultReply ends a PlainCall: Reply or Failure.
	ResultReply
)

// LostReason says why a hold ended without a release.
type LostReason uint8

// The reasons are documented with the public constants of the same names in package sdk.
const (
	LostDeadline LostReason = iota + 1
	LostSuspended
	LostMaxHold
	LostClosed
	LostExpired
	LostForced
	LostRevoked
	LostReleasedByToken
	LostSession
	LostStrictOnly
	LostDenied
	LostUnconfirmed
)

var lostReasons = map[LostReason]struct{ name, text string }{
	LostDeadline:        {"deadline", "lease was not renewed in time"},
	LostSuspended:       {"suspended", "suspended until its lease is renewed"},
	LostMaxHold:         {"max_hold", "maximum hold time reached"},
	LostClosed:          {"closed", "session closed"},
	LostExpired:         {"expired", "lease expired on the server"},
	LostForced:          {"forced", "force-released by an admin"},
	LostRevoked:         {"revoked", "session revoked by an admin"},
	LostReleasedByToken: {"released_by_token", "released by another client using its fencing token"},
	LostSession:         {"session", "session rejected by the server"},
	LostStrictOnly:      {"strict_only", "the name became strict-only"},
	LostDenied:          {"denied", "renewal denied"},
	LostUnconfirmed:     {"unconfirmed", "the server could not confirm the suspended hold"},
}

// String returns a description for error messages.
func (r LostReason) String() string { return cmp.Or(lostReasons[r].text, "unknown reason") }

// Name returns a stable identifier.
func (r LostReason) Name() string { return lostReasons[r].name }

// Loss is the reason for a lost hold, with the admin's identity and comment if an admin caused it.
type Loss struct {
	Reason         LostReason
	Actor, Comment string
}

// Result reports the progress or outcome of an acquire or a call. Kind determines which fields are set.
type Result struct {
	Owner any // from the request
	Kind  ResultKind
	// Seq is the acquire's current sequence number, which changes if it has to start again.
	Seq   uint64
	Token uint64
	// The hold is valid until Deadline or the deadline of Lease, whichever is later, but not beyond MaxHoldAt.
	// A fast lock has no Lease.
	Lease     *Lease
	Deadline  Time
	MaxHoldAt Time // 0 if unlimited
	Loss      Loss
	Position  uint64
	Holders   []*lockv1.Holder
	Paused    string // of a ResultBusy or ResultQueued, if the lock's limit is 0
	Failure   *lockv1.Failure
	Fast      fast.Result
	Reply     *lockv1.Reply
	// Reservation is the lock's running reservation, if any.
	Reservation *lockv1.Reservation
}

// Extension sets the deadline of a Lease.
type Extension struct {
	Lease    *Lease
	Deadline Time
}

// Output accumulates the actions that a Session requests. The caller performs them in the order of the fields, and
// then calls Reset.
type Output struct {
	Results    []Result
	Extensions []Extension
	Dial       []Dial
	Sends      []Send
	// Submit has the operations to start on the caller's backend, and Abort has those whose results are not needed.
	Submit, Abort []*BackendOp
	// Drop has the streams to end. The connection of such a stream may be dead, unless the session has ended or the
	// caller has reported the stream as broken. If a possibly dead connection carries no other stream, no dial may
	// reuse the connection, not even a dial of this Output.
	Drop []StreamID
	// Silent has the streams of Drop that have timed out. No dial may use their connections, even if they are shared.
	Silent []StreamID
	Late   int // number of holds and waits whose renewals have just become overdue
	// The numbers of ResultSuspended and ResultResumed.
	Suspended, Resumed int
	// Closed reports that the session has ended. Failure is nil unless the server reported an error.
	Closed  bool
	Failure *lockv1.Failure
	// Wake is the time of the next Tick, or 0 if none is needed.
	Wake Time
}

// maxIdleResults is the capacity above which Reset frees the buffer, as after the loss of many holds.
const maxIdleResults = 256

// Reset empties an output for reuse.
func (o *Output) Reset() {
	clear(o.Results)
	clear(o.Extensions)
	clear(o.Sends)
	clear(o.Submit)
	clear(o.Abort)
	if cap(o.Results) > maxIdleResults {
		o.Results = nil
	}
	*o = Output{
		Results: o.Results[:0], Extensions: o.Extensions[:0], Dial: o.Dial[:0], Sends: o.Sends[:0], Drop: o.Drop[:0],
		Silent: o.Silent[:0], Submit: o.Submit[:0], Abort: o.Abort[:0],
	}
}
