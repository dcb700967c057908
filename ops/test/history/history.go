// Package history defines the record of a test run that package checker verifies. One observer, the simulator
// or a test that drives real servers, timestamps all events with a single clock.
//
// # Contract
//
// Events are ordered by At, and by occurrence if At is equal. Times never come from a client's or node's own
// clock, which may have offset and drift. An operation has one Invoke and at most one Return. Without a
// Return, or with OutcomeUnknown, it may take effect at any time after its Invoke, or never.
package history

// Time is a reading of the observer's clock, in nanoseconds.
type Time int64

// Kind is the kind of an Event.
type Kind uint8

// Kinds of events, and the fields that each uses besides At and Client.
const (
	// Invoke starts an operation. Fields: Op, Call, Session, Name; Mode, Permits, Limit, WaitFor, MinHold and
	// Value for an acquire; Token for a release; Of for a cancel.
	Invoke Kind = iota + 1
	// Return ends an operation. Fields: Op, Call, Outcome, Name; Token and Seq for a grant; Holders and Waiters
	// for a Describe call, and Listed if its result is from a List, which omits values.
	Return
	// BeliefBegins marks when the client starts to act as the lock's holder. Fields: Call (of the acquire),
	// Session, Name, Mode, Permits, Limit, Token.
	BeliefBegins
	// BeliefEnds marks when the client stops acting as holder: the first time at which Grant.Err would return
	// an error. For a paused client, that is when its clock passed the lease deadline, or when it resumed and
	// was notified of the loss. Fields: Call, Name, Token; MaxSuspend if the hold may resume, which another
	// BeliefBegins then marks.
	BeliefEnds
	// Paused and Resumed delimit a pause of a client's process.
	Paused
	Resumed
	// ClientDied means that the client crashed without closing its sessions. Fields: Session.
	ClientDied
	// SessionOpened starts a session. Fields: Session, TTL.
	SessionOpened
	// SessionOver means that the client knows its session has ended. Fields: Session.
	SessionOver
	// Write is a write to the fenced store, a test resource that rejects stale fencing tokens. Fields: Name,
	// Token, Accepted, and Unchecked if fencing was disabled.
	Write
	// Applied records a replica's state hash after a log entry. Fields: Node, Shard, Index, Hash.
	Applied
	// Fault marks an injected fault. Fields: Node or Client, Note (the fault's name).
	Fault
	// Healed means that no fault is active until the next Fault.
	Healed
	// Served means that a shard granted an acquire invoked after Healed. Fields: Shard.
	Served
	// Baseline counts a resource that remains after all clients have gone. Fields: Note (the resource),
	// Count.
	Baseline
	// Waiting means that the client was notified that its acquire is queued. Fields: Call, Seq.
	Waiting
	// Forced marks that holds whose acquires were invoked earlier may end from now on without their clients' consent.
	// Fields: Name, Session or both, and optionally Token, to select the holds. With Session, minimum holds remain.
	Forced
	// Regranted marks a grant to a call that a hung client left connected after SessionOver. The service must take
	// that caller for alive, so the grant has a lease of its own. Fields: Session, Name, Token.
	Regranted
	// RolledBack marks that an unsafe recovery may have lost, shortened or revived the reservations of a lock that were
	// requested earlier. With a token, it marks instead that the recovery has revived that hold. Fields: Name, Token,
	// NextToken.
	RolledBack
)

// Op is the kind of an operation.
type Op uint8

// Operations.
const (
	Acquire Op = iota + 1
	Release
	Cancel
	Describe
	CloseSession
	// ForceRelease is an admin's release of a hold on the lock Event.Name. Event.Token selects the hold by
	// fencing token; 0 selects all holds. The Return event lists the released holds in Event.Holders.
	ForceRelease
	// Revoke is an admin's termination of Event.Session, which releases all of its holds.
	Revoke
	// SetMinHold makes the minimum hold of the grant with Event.Name and Event.Token end after Event.MinHold. Event.Seq
	// numbers the changes of one grant from 1. Under a reservation, a MinHold of 0 ends it, and any other extends it.
	SetMinHold
	// SetLimit gives the counted locks that match Event.Name the limit Event.Limit, or removes that setting if
	// Event.Remove is set. The name may be a prefix followed by *, and the most specific setting applies.
	SetLimit
)

// Mode of a lock.
type Mode uint8

// Modes.
const (
	Exclusive Mode = iota + 1
	Shared
	Counted
)

// Outcome of an operation.
type Outcome uint8

// Outcomes.
const (
	// OutcomeUnknown means that the operation may have taken effect, or still may.
	OutcomeUnknown Outcome = iota
	// OK means that the server confirmed the operation. A release that completed only because its session
	// ended is OutcomeUnknown.
	OK
	// Busy means that an acquire was not granted within its wait time.
	Busy
	// Cancelled means that the caller abandoned an acquire.
	Cancelled
	// Rejected means that the operation had no effect and never will.
	Rejected
	// Lost means that the session, or the hold to be released, had already ended.
	Lost
	// Ended means that the reservation to claim or extend was not running. An earlier attempt may have taken effect.
	Ended
	// Unconfirmed means that a SetLimit was stored, but that the previous limits may remain in force.
	Unconfirmed
)

// Holder is one holder in the result of a Describe call or forced release.
type Holder struct {
	Session string // empty if unknown
	Client  string
	Token   uint64
	Mode    Mode
	Permits uint32
	Value   string // in the result of a Describe call only
}

// Event is one entry of a history. The Kind constants list the fields that each kind uses.
type Event struct {
	At     Time
	Kind   Kind
	Client int // index of the client's process, -1 for none; never reused
	Node   int // index of the node, -1 for none

	Op      Op
	Call    uint64 // joins the events of one operation; never reused in a run
	Outcome Outcome
	// Of is set only for a Cancel. It is the call ID of the acquire being cancelled.
	Of uint64
	// Seq is the acquire's sequence number in its session, in Waiting and Return events; 0 if unknown.
	// It changes when the SDK resubmits the acquire, which forfeits its queue position. A non-zero Seq also
	// tells the checker that the client is an SDK, which retries acquires and releases abandoned holds.
	Seq uint64

	Session string
	Name    string
	Mode    Mode
	Permits uint32
	Limit   uint32 // 0 if an acquire omits it
	Token   uint64
	TTL     Time
	WaitFor Time // 0: don't wait; -1: without limit
	MinHold Time
	Value   string

	// Key is set in an acquire that makes or claims a reservation. Reservation is the token of the reserving grant: in
	// a claim, in a SetMinHold of a claim, in a ForceRelease of that token, whose Token is then 0, and in the result of
	// a Describe call. That grant must be in the history if it is claimed.
	Key, Reservation uint64

	MaxSuspend Time

	Holders []Holder
	Waiters int

	Accepted, Unchecked, Listed, Remove bool

	Shard uint32
	Index uint64
	Hash  uint64
	Count int64
	Note  string
	// NextToken is the first fencing token of a recovered shard.
	NextToken uint64
}
