//go:build system

package conformance

import "time"

// This file defines the protocol of the contract drivers. Such a driver reads requests from stdin and writes replies to
// stdout, as lines of JSON. A request is one call of the SDK's public API, and runs on a thread or task of its own. The
// driver only reports what happened; all expectations are in the scenarios. The SDK's warnings go to stderr.

// An op is the kind of a request.
type op string

const (
	opOpen op = "open" // creates a client

	// Calls on a client.
	opConnect   op = "connect"   // returns once a gateway has accepted the client
	opLock      op = "lock"      // acquires a bare grant
	opLockAll   op = "lock_all"  // acquires Names, and reports their Tokens; with Try, it does not wait
	opLockAny   op = "lock_any"  // acquires a bare grant of one of Names, and reports its Name; see also Count
	opScope     op = "scope"     // acquires a lock, and runs a body under it
	opCampaign  op = "campaign"  // runs a body in each term, until one returns with a valid grant
	opGenerator op = "generator" // reads a generator that yields an item every 100 ms from within a scope
	opReserve   op = "reserve"   // reserves a lock for Duration, and reports the Handle
	opUnreserve op = "unreserve" // ends the reservation of Handle, and reports whether it was Running
	opShow      op = "show"      // describes a strict lock, and reports its Reservation
	opList      op = "list"      // lists the locks with the prefix Name, and reports the Reservation of the first
	opCount     op = "count"     // lists all locks with the prefix Name, and reports their Count
	opWatch     op = "watch"     // returns at the first state of a lock
	opDescribe  op = "describe"  // reads a fast lock
	opClose     op = "close"
	opExit      op = "exit" // cancels the Cancellable call, and ends the program as soon as that has returned

	// opShare shares the Partitions of the group Name, until opCancel. Its function reports a Work when it begins,
	// waits until it is told to stop, pauses for Duration, and reports a Work again before it returns. For a
	// partition in Failing, it instead reports one Work that has Failed, and fails at once with the message
	// workFailure. If the worker leaves the group for that reason, the call returns errOther with that message.
	opShare op = "share"

	// Calls on a grant. The first two also apply to the result of opLockAll, and of opLockAny with a Count.
	opCheck       op = "check"
	opRelease     op = "release"
	opState       op = "state"        // reads the accessors
	opEnter       op = "enter"        // runs a body under the grant
	opAwaitStop   op = "await_stop"   // waits until the SDK tells the body, or else the grant's holder, to stop
	opAwaitResume op = "await_resume" // waits while the grant is suspended
	opForget      op = "forget"       // drops all references to the grant, and runs the garbage collector
	opExtend      op = "extend"       // extends the reservation to Duration
	opEnd         op = "end"          // ends the reservation
	opSetMinHold  op = "set_min_hold" // sets it to Duration, and reports whether it was Running
	// opFence runs fencedWrite in a fenced transaction. The first opFence of a grant connects to the PostgreSQL server
	// whose URL is Endpoint, and the others reuse that connection.
	opFence op = "fence"

	opNext   op = "next"   // returns at the next state of an opWatch, and reports its Reservation
	opCancel op = "cancel" // cancels a Cancellable call or an opShare

	// A body reports that it was Entered, and then runs the requests that name it as In. It does so even after it was
	// told to stop, like work that is slow to end, and returns without an error at opLeave. That has no reply.
	opLeave op = "leave"
)

const (
	fencedWrite = "UPDATE counter SET n = n + 1"
	workFailure = "a failing partition"
)

type request struct {
	ID uint64 `json:"id"`
	Op op     `json:"op"`
	// On is the ID of the request that has produced the client or grant, or that is to be cancelled.
	On uint64 `json:"on,omitempty"`
	// In is the ID of the request whose body makes the call, on its thread or task, or with its context.
	In uint64 `json:"in,omitempty"`

	// The settings of opOpen.
	Endpoint            string `json:"endpoint,omitempty"` // or several, separated by commas
	TTL                 millis `json:"ttl_ms,omitempty"`
	RequestTimeout      millis `json:"request_timeout_ms,omitempty"` // Go has no such setting
	Redis               string `json:"redis,omitempty"`              // the address for direct Redis, which only Go has
	CAFile              string `json:"ca_file,omitempty"`
	Token               string `json:"token,omitempty"`
	HangingToken        bool   `json:"hanging_token,omitempty"` // the token callback takes a minute
	AllowPlaintextToken bool   `json:"allow_plaintext_token,omitempty"`

	// The hook of opOpen.
	Hook   hookKind `json:"hook,omitempty"`
	HookAt string   `json:"hook_at,omitempty"`

	// The arguments of an acquire.
	Name       string   `json:"name"`
	Names      []string `json:"names,omitempty"`
	Partitions int      `json:"partitions,omitempty"`
	Mode       string   `json:"mode,omitempty"`    // of opLock and opScope: "shared" or "counted"
	Permits    int      `json:"permits,omitempty"` // of a counted lock; 0 means 1
	Limit      int      `json:"limit,omitempty"`   // of a counted lock; 0 omits it
	Try        bool     `json:"try,omitempty"`
	Timeout    millis   `json:"timeout_ms,omitempty"`
	FastTTL    millis   `json:"fast_ttl_ms,omitempty"` // selects the fast tier
	LockDelay  millis   `json:"lock_delay_ms,omitempty"`
	Handle     string   `json:"handle,omitempty"` // makes opLock or opScope a claim
	Duration   millis   `json:"duration_ms,omitempty"`
	MinHold    millis   `json:"min_hold_ms,omitempty"`
	MaxHold    millis   `json:"max_hold_ms,omitempty"`
	MaxSuspend millis   `json:"max_suspend_ms,omitempty"`
	// A Count makes opLockAny call lock-some for that many of Names, and report the Names that it has got.
	Count int `json:"count,omitempty"`
	// Failing has the partitions for which the function of opShare fails.
	Failing []int `json:"failing,omitempty"`
	// Only one Cancellable acquire may wait in a process, because Python can interrupt only its main thread.
	Cancellable bool `json:"cancellable,omitempty"`
	// Bulk marks one of very many calls, for which a driver must not start a thread each.
	Bulk bool `json:"bulk,omitempty"`

	Close bool `json:"close,omitempty"` // opExit closes the client
}

// A reply reports that a call has returned with an Outcome, that its body was Entered, or a Work.
type reply struct {
	ID      uint64  `json:"id"`
	Entered bool    `json:"entered"`
	Work    *work   `json:"work"`
	Outcome outcome `json:"outcome"`
	Message string  `json:"message"` // of the error

	Name    string   `json:"name"`
	Names   []string `json:"names"` // in byte order
	Token   uint64   `json:"token"`
	Tokens  []uint64 `json:"tokens"` // parallel to the Names of the request
	Handle  string   `json:"handle"`
	Running bool     `json:"running"`
	Count   int      `json:"count"`
	// Reservation is also that of a "held" error.
	Reservation *reservation `json:"reservation"`
	// LateItems counts the items that opGenerator has produced with an invalid grant.
	LateItems int `json:"late_items"`
	// Started is the time at which the driver called the SDK for an acquire. It is optional: a driver reports it if
	// requests can wait long inside the driver.
	Started int64 `json:"started_unix_ms"`
	// The result of opState.
	accessors
	TimeLeft bool `json:"time_left"`
}

// work is the beginning or the end of the function of opShare for one partition.
type work struct {
	Partition int    `json:"partition"`
	Token     uint64 `json:"token"`
	Running   bool   `json:"running"`
	Failed    bool   `json:"failed"`
	// Valid is set at the end if the grant still passes the check that a fence makes, and the check at the service.
	Valid bool `json:"valid"`
}

// reservation is a running reservation, as the application sees it.
type reservation struct {
	Handle    string `json:"handle"`
	Client    string `json:"client"`
	Remaining millis `json:"remaining_ms"`
}

// accessors is the state of a grant, as the application sees it.
type accessors struct {
	Valid     bool `json:"valid"`
	Suspended bool `json:"suspended"`
}

// An outcome is success, or a kind of error. A driver reports any other error as errOther, which includes a request for
// a construct that its language lacks.
type outcome string

const (
	succeeded      outcome = "ok"
	errHeld        outcome = "held"
	errUnavailable outcome = "unavailable"
	errLost        outcome = "lost"
	errEnded       outcome = "ended"
	errInvalid     outcome = "invalid"
	errDenied      outcome = "denied"
	errQuota       outcome = "quota"
	errClosed      outcome = "closed"
	errCancelled   outcome = "cancelled"
	errOther       outcome = "other"
	// errUnknown is a release that continues in the background. Only Go's SDK reports such a release as an error.
	errUnknown outcome = "unknown"
)

// millis is a duration in milliseconds.
type millis int64

const second millis = 1000

func (m millis) duration() time.Duration { return time.Duration(m) * time.Millisecond }
