package shard

// Command is one command of a batch. Which fields count depends on Kind; the
// others are zero.
type Command struct {
	Kind         Kind
	Registration Registration
	// StreamGen of the stream it came by; 0 for unary calls and for the
	// leader's own commands.
	StreamGen uint64
	// FirstIncompleteSeq lets the registration forget outcomes below it.
	FirstIncompleteSeq uint64
	Acquire            AcquireID
	Name               string

	// Acquire.
	Mode      Mode
	Permits   uint32
	Limit     uint32
	Wait      int64 // ns of leader time; 0: do not queue
	LockDelay int64 // ns of leader time
	Poll      bool  // stay queued for Wait plus one TTL; a duplicate extends the wait or collects the grant

	// Release, ForceRelease (0: every hold), Wake (the ended token).
	Token Token

	// Register.
	Session SessionID
	Client  string
	TTL     int64 // ns
	Home    bool  // create the home registration of a unary session

	// UpdateLinks, with Session.
	Links []LinkUpdate

	// Expire: the epoch it was decided at and the term of the deciding leader.
	// An entry of another term has no effect.
	Epoch uint64
	Term  uint64

	// Close: the kind of end. Close and ForceRelease: by whom and why, for the
	// audit log and for those who lose by it.
	Reason Reason
	By     string
	Why    string

	// LeaseCheckpoint.
	LeaseCheckpoint []Remaining

	// Begin, Freeze, Import, Purge, Reject, Unfreeze, Assign.
	Migration *Migration
}

// Remaining is what was left of a registration's deadline when a planned
// leader transfer began, or when a slice was frozen.
type Remaining struct {
	Registration Registration
	Epoch        uint64
	Left         int64 // ns
}

// Batch is the content of one log entry.
type Batch struct {
	// Time is the leader's time when it proposed the entry; Apply never lets
	// time fall.
	Time LeaderTime
	// WallMS is the proposing leader's wall clock, for people only.
	WallMS   int64
	Commands []Command
}

// Result answers one command of a batch, in the same order.
type Result struct {
	Status Status
	// Register: the registration and the attachment in force.
	Registration Registration
	StreamGen    uint64
	Epoch        uint64
	// Acquire: its present truth. Position counts the waiters in front.
	State    AcquireState
	Token    Token
	Reason   Reason // of AcquireEnded; of StatusSessionEnded, with By and Why; Close has these, too
	By, Why  string
	Position int
	// Activated is set if the acquire made an empty registration of a stream session non-empty.
	Activated bool
	// Rejections that name the present holders (at most MaxHoldersShown).
	Holders []HolderView
	// Mode and limit in force, for ModeConflict and LimitDisagrees.
	Mode  Mode
	Limit uint32
	// StatusLimit: which limit, and its value.
	LimitName  string
	LimitValue uint64
	// Close, Expire, ForceRelease: holds that ended.
	Ended int
	// ForceRelease: the holds that ended (at most MaxHoldersShown).
	EndedHolds []HolderView
	// Close: the client, its waits that ended, and, if it was revoked, what it
	// lost (nothing if that was more than MaxLostNamed).
	Client string
	Waits  int
	Lost   []LostHold
	// StatusFrozen and StatusMoved: the shard that the name, or the registration,
	// goes to or has gone to.
	Shard ID
	// Close: where holds and waits of the registration are going or went lately.
	// The session must be closed there, too, before the Close is answered; for a
	// frozen slice, until EventUnfrozen or its Purge settles it.
	Elsewhere []ID
	// Commands of migrations.
	Migration *MigrationResult
}

// EventKind is the kind of an event.
type EventKind uint8

// Kinds of events: what a command did to others than its own sender.
const (
	// EventGranted: a waiting acquire now holds its lock.
	EventGranted EventKind = 1
	// EventEnded: a waiting acquire came to nothing.
	EventEnded EventKind = 2
	// EventLost: a hold ended otherwise than by the session's own act.
	EventLost EventKind = 3
	// EventRegistered: a registration began. With a Shard, only because something
	// came from there: an EventImported of the same entry says what it has left.
	EventRegistered EventKind = 4
	// EventRegistrationEnded: a registration ended with all it had. No
	// EventLost is emitted for its holds; EventEnded is emitted for its waits.
	EventRegistrationEnded EventKind = 5
	// EventLeaseCheckpoint: a LeaseCheckpoint command was applied.
	EventLeaseCheckpoint EventKind = 6
	// The next four tell a registration that all it has in Selector is being
	// moved to Shard, stays after all, is at Shard now, or came here from Shard.
	EventFrozen   EventKind = 7
	EventUnfrozen EventKind = 8
	EventMoved    EventKind = 9
	EventImported EventKind = 10
)

// Event is news for a session or for the host.
type Event struct {
	Kind            EventKind
	Session         SessionID
	Registration    Registration
	Epoch           uint64
	Acquire         AcquireID
	Name            string
	Token           Token
	Reason          Reason
	By, Why         string // of EventLost and EventRegistrationEnded, where somebody did it
	TTL             int64  // EventRegistered
	Holders         []HolderView
	LeaseCheckpoint []Remaining
	Selector        *Selector // not to be changed, like that of EpochEvent
	Shard           ID
	// Left of EventImported is what remains of the session's deadline for what
	// came, counted from here; the later one counts.
	Left int64
}

// Outcome is what applying one entry did. The caller may reuse it: Apply
// truncates both slices first.
type Outcome struct {
	Results []Result
	Events  []Event
}

// MaxHoldersShown bounds the holders named in one answer.
const MaxHoldersShown = 16

// HolderView is one hold as others see it.
type HolderView struct {
	Client    string
	Session   SessionID
	Token     Token
	Mode      Mode
	Permits   uint32
	HeldFor   int64 // ns of leader time
	GrantedMS int64 // wall clock of the granting leader
}

// WaiterView is one queued acquire as others see it.
type WaiterView struct {
	Client  string
	Session SessionID
	Mode    Mode
	Permits uint32
	Waiting int64 // ns of leader time
}

// LockView is one name as others see it.
type LockView struct {
	Name    string
	Mode    Mode // 0 when free
	Limit   uint32
	Holders []HolderView // in order of grant
	Waiters int
	Queue   []WaiterView // first MaxQueueShown in order
	Delayed int64        // ns of lock-delay left
}

// MaxQueueShown bounds the waiters named in one answer.
const MaxQueueShown = 100

// EpochEvent is one numbered change of a registration's holds that was not the
// session's own act. Name to Why belong to ChangeLost, Selector and the other
// shard to the other changes.
type EpochEvent struct {
	Epoch   uint64
	Name    string
	Token   Token
	Acquire AcquireID
	Reason  Reason
	By, Why string // by whom and why, where an operator did it

	Change   Change
	Selector *Selector
	Shard    ID
}

// InventoryHold and InventoryWait list what a registration has.
type InventoryHold struct {
	Acquire AcquireID
	Name    string
	Token   Token
}

// InventoryWait is one wait of a registration.
type InventoryWait struct {
	Acquire AcquireID
	Name    string
}

// RegistrationView is one registration as the host sees it.
type RegistrationView struct {
	Session      SessionID
	Client       string
	TTL          int64
	Registration Registration
	Epoch        uint64
	StreamGen    uint64
	Holds        int
	Waits        int
	// Checksum is the sum of the seqs of the holds and waits, modulo 2^64.
	Checksum uint64
}

// NeedsLease reports whether the registration must expire when its deadline
// passes. An empty registration of a stream session protects no lock; Leave removes it.
func (v *RegistrationView) NeedsLease() bool { return v.StreamGen == 0 || v.Holds+v.Waits > 0 }
