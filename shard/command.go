package shard

// Command is one operation in a Batch. Kind determines which fields are used; the others are zero.
type Command struct {
	Kind Kind
	// Registration is 0 if Session identifies the sender instead, or if the command has no session.
	Registration Registration
	// FirstIncompleteSeq is the session's deduplication watermark. Cached results below it may be dropped.
	FirstIncompleteSeq uint64
	Acquire            AcquireID
	Name               string
	// Nonce tells copies of a client apart in KindAcquire, KindCancel and KindClose; see nonce.go.
	Nonce uint64

	// Parameters of KindAcquire. KindSetLimit also uses Limit, and KindTakeOver has its reservation in Options.
	Mode    Mode
	Permits uint32
	Limit   uint32 // as the caller has stated it, or 0
	Wait    int64  // ns of leader time; 0: do not queue
	Poll    bool   // stay queued after Wait; see acquire_poll.go
	Options Options
	// Provisional suspends the lock-delay and the minimum hold until KindConfirm.
	Provisional bool
	// ClaimsUnowned lets a claim take a reservation that was made before access control was enabled.
	ClaimsUnowned bool
	// KeepsValue gives the value in Options to the reservation that the acquire makes.
	KeepsValue bool
	// KeepsStart records when the reservation that a KindAcquire or KindTakeOver makes has started.
	KeepsStart bool
	// Setting is for a counted KindAcquire and for KindApplyLimit. It is no parameter of the acquire, so a retry can
	// have another stamp.
	Setting LimitStamp

	// Token selects the hold for KindConfirm, KindRelease, KindSetMinHold and KindForceRelease (where 0 selects all
	// holds). For KindEndLockDelay it is the token of the hold that started the delay. For KindRaiseToken it is the
	// counter's least value. For KindTakeOver it is the token of the reservation to replace.
	Token Token
	// Owner, if not 0, restricts a KindRelease by token or a KindSetMinHold to the holds of that owner's sessions.
	// For a claim, it is an owner whose reservation the sender may claim, besides the owner of the sender's session.
	// For KindTakeOver, Owner and Client are those of the new reservation.
	Owner Owner
	// For KindSetMinHold, the minimum hold ends after MinHoldLeft ns. MinHoldSeq orders the commands of one grant.
	MinHoldLeft int64
	MinHoldSeq  uint64

	// Parameters of an acquire, confirmation, cancel, release or close without a Registration.
	Session SessionID
	Client  string
	TTL     int64 // ns

	// Epoch and Term fence KindExpire: it has no effect unless they equal the registration's epoch and the
	// log entry's term.
	Epoch uint64
	Term  uint64

	// Reason is ReasonRevoked if a KindClose is a revocation. Actor and Comment are the audit fields of
	// KindClose, KindForceRelease and KindTakeOver; they are reported to the sessions that lose holds.
	Reason  Reason
	Actor   string
	Comment string

	// Checkpoints is the payload of KindCheckpoint.
	Checkpoints []Checkpoint

	// Migration holds the arguments of the migration commands and of KindAssign.
	Migration *Migration
}

// MayWait reports whether an acquire queues if its lock is unavailable.
func (c *Command) MayWait() bool { return c.Wait > 0 || c.Poll }

// NeedsStamp reports whether the leader must set c.Setting.
func (c *Command) NeedsStamp() bool {
	return c.Kind == KindApplyLimit || c.Kind == KindAcquire && c.Mode == Counted
}

// Batch is the content of one log entry.
type Batch struct {
	// Time is the leader time of the proposal. Apply ignores it if it is below that of an earlier entry.
	Time LeaderTime
	// WallMS is the proposer's wall clock in Unix milliseconds. It is used only for display.
	WallMS   int64
	Commands []Command
}

// Result is the result of one command.
type Result struct {
	Status Status
	// Registration and Epoch are the registration's values after the command.
	Registration Registration
	Epoch        uint64
	// State is the acquire's current state, Token its fencing token if granted, and Position the number of
	// waits ahead of it if queued.
	State          AcquireState
	Token          Token
	Reason         Reason // why the acquire, hold or session ended
	Actor, Comment string
	Position       int
	// Activated is set if the registration needed no lease before this acquire, and needs one from now on.
	Activated bool
	// Holders lists up to MaxHoldersShown current holders if the acquire waits, timed out, or found the lock
	// busy or in a conflicting mode.
	Holders []HolderView
	// Mode and Limit are the lock's current values, for StatusModeConflict and StatusPermitLimitMismatch.
	Mode  Mode
	Limit uint32
	// Permits is set by KindSetLimit, which also reports the previous limit in Limit. It is the number of permits in
	// use, or with StatusPermitLimitMismatch the largest number that a waiter needs.
	Permits uint32
	// LimitName and LimitValue identify the limit for StatusLimitExceeded.
	LimitName  string
	LimitValue uint64
	// NumEnded is the number of holds that a cancel, close, expiry or forced release ended.
	NumEnded int
	// EndedHolds lists up to MaxHoldersShown of the holds that KindForceRelease or KindTakeOver ended.
	EndedHolds []HolderView
	// MinHoldEnded is set if KindForceRelease ended the minimum hold of an ended hold.
	MinHoldEnded bool
	// MinHoldLeft is the rest of the minimum hold of Token in ns, after a KindSetMinHold. Both are 0 for a
	// reservation.
	MinHoldLeft int64
	// Client and Waits are the client name and wait count of the registration that KindClose ended. Lost
	// lists the holds of a revoked registration, unless there were more than MaxLostListed.
	Client string
	Waits  int
	Lost   []LostHold
	// Shard is the migration's destination, for StatusMoved, and for StatusFrozen at the source.
	Shard ID
	// Migration is set for migration commands and KindAssign.
	Migration *MigrationResult
	// TakeOver is set if a KindTakeOver succeeded.
	TakeOver *TakeOverResult
}

// EventKind is the kind of an event.
type EventKind uint8

// Event kinds.
const (
	// EventGranted: a waiting acquire now holds its lock.
	EventGranted EventKind = 1
	// EventWaitEnded: a wait ended without a grant.
	EventWaitEnded EventKind = 2
	// EventLost: a hold ended in a way that raises its registration's epoch (invariant 15).
	EventLost EventKind = 3
	// EventRegistered: a registration was created. If Shard is set, an import from that shard created it, and
	// its lease starts with a later EventImported.
	EventRegistered EventKind = 4
	// EventRegistrationEnded: a registration ended. Each of its waits gets an EventWaitEnded; its holds get
	// no EventLost.
	EventRegistrationEnded EventKind = 5
	// EventMoved: the registration's holds and waits in Selector were purged after their migration to Shard.
	EventMoved EventKind = 7
	// EventImported: the registration's holds and waits in Selector were activated after their migration from Shard.
	EventImported EventKind = 8
)

// Event reports a side effect of a command to the leader.
type Event struct {
	Kind         EventKind
	Session      SessionID
	Registration Registration
	Epoch        uint64
	Acquire      AcquireID
	Name         string
	Token        Token
	Reason       Reason
	Status       Status // for EventWaitEnded: the rejection of the wait, if a change of its lock's limit has ended it
	TTL          int64  // ns; set for EventRegistered
	MinHold      int64  // Options.PlainMinHold; set for EventGranted
	Client       string // set for EventGranted
	Holders      []HolderView
	Selector     *Selector // read-only
	Shard        ID
	// LeaseRemaining is the remaining lease of the imported holds and waits in ns, for EventImported. It may extend the
	// registration's deadline but never shortens it.
	LeaseRemaining int64
	// LosesHolds is set if the event ends holds whose client may still use them: it has not cancelled them or closed
	// the session, and they do not continue in another shard.
	LosesHolds bool
}

// ApplyResult is the output of one log entry: a result per command, in order, and the events. It may be reused
// across calls to Apply, which resets it.
type ApplyResult struct {
	Results []Result
	Events  []Event
	Losses  []Loss
}

// MaxHoldersShown is the maximum number of holders listed in a Result or Event.
const MaxHoldersShown = 16

// HolderView describes a hold.
type HolderView struct {
	Client    string
	Session   SessionID
	Token     Token
	Mode      Mode
	Permits   uint32
	HeldFor   int64 // ns of leader time
	GrantedMS int64 // wall clock of the granting leader
	// Options is set for all holders by Describe, and for the first of Result.Holders and Event.Holders.
	Options Options
}

// WaiterView describes a queued acquire.
type WaiterView struct {
	Client  string
	Session SessionID
	Mode    Mode
	Permits uint32
	Waiting int64 // ns of leader time
}

// LockView describes a lock.
type LockView struct {
	Name  string
	Mode  Mode // 0 when free
	Limit uint32
	// Permits is the number of permits in use of a counted lock. OverriddenLimit is the limit that its latest acquire
	// with a limit has stated, if a setting has another value.
	Permits, OverriddenLimit uint32

	Holders []HolderView // in order of grant
	Waiters int
	Queue   []WaiterView // first MaxQueueShown in order
	Delayed int64        // ns of lock-delay or minimum hold left
	// MinHoldToken is the token of the ended hold, if Delayed includes a minimum hold other than a reservation.
	MinHoldToken Token
	MinHoldOwner Owner // set with MinHoldToken
	Reservation  ReservationView
	Version      HoldersVersion
}

// MaxQueueShown is the maximum length of LockView.Queue.
const MaxQueueShown = 100

// RegistrationView describes a live registration.
type RegistrationView struct {
	Session      SessionID
	Client       string
	TTL          int64
	Registration Registration
	Epoch        uint64
	Holds        int
	Waits        int
	// Incoming is the number of those holds and waits that were imported in a span that is not active yet.
	Incoming int
	// Checksum is the sum of the seqs of the holds and waits, modulo 2^64.
	Checksum uint64
}

// NeedsLease reports whether the registration must expire when its deadline passes. Incoming holds and waits cannot
// expire. An empty registration protects no lock; KindDropIdle removes it.
func (v *RegistrationView) NeedsLease() bool { return v.Holds+v.Waits > v.Incoming }
