package core

import (
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// Time is a point on a clock that runs on while the host is suspended.
type Time = time.Duration

// Limits and intervals.
const (
	// MaxWait is the longest wait that the service accepts for one acquire;
	// longer ones are asked for again.
	MaxWait = 24 * time.Hour
	// MaxLockDelay is the longest lock-delay that the service accepts.
	MaxLockDelay = 60 * time.Second
	// minAllowance is the least scheduling allowance of a deadline.
	minAllowance = 20 * time.Millisecond
	// inventoryEvery is how long checksums may fail to match before an inventory is requested.
	inventoryEvery = 60 * time.Second
	// inventoryGap is the least time between two comparisons on suspicion, with a
	// short TTL an eighth of that: while names move, leases wait for comparisons.
	inventoryGap = time.Second
	// rememberedRenewals bounds the renewals whose sending times are kept.
	rememberedRenewals = 64
	maxDialBackoff     = time.Second
	// maxDial is the longest that a dial nearby may take.
	maxDial = 4 * time.Second
)

// Config of a session.
type Config struct {
	Client    string        // shown to others
	TTL       time.Duration // asked for; the service has the last word
	DriftPPM  int           // clock-rate margin, in millionths of the TTL
	Endpoints int           // how many gateways there are, 1 or more
	First     int           // the most preferred one; the others follow in order
	RetryBase time.Duration // first delay after a rejection that may be retried
	RetryMax  time.Duration // longest such delay
	Rand      func() uint64
}

// StreamID names one attempt to have a stream. Never reused.
type StreamID uint64

// ID names an acquire of a caller, over all the seqs it may need.
type ID uint64

// Request is what a caller wants.
type Request struct {
	Name    string
	Mode    lockv1.Mode
	Permits uint32 // counted only
	Limit   uint32 // counted only
	// NoSuspect suppresses ResultSuspect. Late renewals then cost no timer per hold,
	// work that would delay them further.
	NoSuspect bool
	Wait      time.Duration
	LockDelay time.Duration
	MaxHold   time.Duration // 0: no cap
}

// Registration names a session's presence in a shard.
type Registration struct {
	Shard  uint32
	Number uint64
}

// Dial asks for a stream to a gateway; answer with Connected or Broken.
type Dial struct {
	Stream   StreamID
	Endpoint int
	// Fresh: a connection in use to that gateway may be dead; make a new one.
	Fresh bool
	// Alive: there is a stream, which may be no worse than this one. Answer with
	// Connected only when the gateway has given a sign of life on it.
	Alive bool
	// Rebalance means that the current stream is healthy. Report Connected only if the gateway
	// says that it is ready, else Broken. It implies Alive.
	Rebalance bool
}

// Cover moves the deadline of every hold of a registration.
type Cover struct {
	Registration Registration
	Deadline     Time
}

// Move gives a hold to another registration: from now on that one's covers move its
// deadline, and no longer those of the one before.
type Move struct {
	ID ID
	// Registration with number 0: none for now, and no cover moves the deadline.
	Registration Registration
	// Deadline of the grant by itself; not before what it was.
	Deadline Time
}

// ResultKind says what happened to a caller's acquire.
type ResultKind uint8

// Kinds of results.
const (
	// ResultGranted: held. Token, Registration, Deadline and CapAt are set.
	ResultGranted ResultKind = iota + 1
	// ResultFailed: over without a grant. Reason, Holders, Failure.
	ResultFailed
	// ResultQueued: waiting. Position, Holders.
	ResultQueued
	// ResultRetrying: rejected for now and asked anew later. Failure.
	ResultRetrying
	// ResultSuspect: renewals are late. Deadline.
	ResultSuspect
	// ResultLost: a hold is over. Lost.
	ResultLost
	// ResultReleased: the answer to a release; Failure if it was not held.
	ResultReleased
)

// LostReason says why a hold ended without a release.
type LostReason uint8

// Reasons. The first two are the client's own conclusions.
const (
	// LostDeadline: no renewal was acknowledged in time.
	LostDeadline LostReason = iota + 1
	// LostMaxHold: the request's MaxHold was over.
	LostMaxHold
	// LostClosed: the session or the client was closed.
	LostClosed
	// LostExpired: the service ended the hold since no renewal came in time.
	LostExpired
	// LostForced: an operator released it.
	LostForced
	// LostRevoked: an operator ended the session.
	LostRevoked
	// LostReleasedByToken: somebody who knew the token released it.
	LostReleasedByToken
	// LostSession: the service rejected the session.
	LostSession
)

var lostWords = [...]string{"for an unknown reason", "deadline passed without an acknowledged renewal", "maximum hold time passed",
	"session closed", "expired at the service", "released by an operator", "session revoked by an operator",
	"released by another who knew the token", "session rejected by the service"}

// String says it in words.
func (r LostReason) String() string {
	if int(r) >= len(lostWords) {
		r = 0
	}
	return lostWords[r]
}

// Loss is why a hold was lost, and by whom and why where an operator did it.
type Loss struct {
	Reason  LostReason
	By, Why string
}

// Result is news for a caller.
type Result struct {
	ID   ID
	Kind ResultKind
	// Seq is the acquire's at the service (ResultGranted, ResultQueued): a new
	// one when it was asked for anew.
	Seq          uint64
	Token        uint64
	Registration Registration
	// Deadline of the grant by itself (ResultGranted) or at present
	// (ResultSuspect). Covers of the registration may move it later.
	Deadline Time
	CapAt    Time // end by MaxHold; 0: none
	Lost     LostReason
	By, Why  string // ResultLost, where an operator did it
	Reason   lockv1.EndReason
	Position uint64
	Holders  []*lockv1.Holder
	Failure  *lockv1.Failure
}

// Output is what must be done. Its slices are appended to; the shell empties
// them. Moves are carried out first, then Covers, then Results.
type Output struct {
	Dial    []Dial
	Drop    []StreamID
	Ops     []*lockv1.SessionOp // for Stream, in order
	Stream  StreamID            // the stream in use; 0: none
	Results []Result
	Moves   []Move
	Covers  []Cover
	Ended   []Registration // no cover will follow
	Late    int            // holds and waits whose renewals have just become late
	// Closed: the session is over, by Close (Failure nil) or by rejection.
	Closed  bool
	Failure *lockv1.Failure
	// Wake is when to call Tick at the latest; 0: no need.
	Wake Time
}

// Reset empties an output for reuse.
func (o *Output) Reset() {
	clear(o.Ops)
	clear(o.Results)
	if cap(o.Results) > 256 {
		o.Results = nil // a mass loss has one result per hold
	}
	*o = Output{Dial: o.Dial[:0], Drop: o.Drop[:0], Ops: o.Ops[:0], Results: o.Results[:0],
		Moves: o.Moves[:0], Covers: o.Covers[:0], Ended: o.Ended[:0]}
}

type phase uint8

const (
	phaseQueued     phase = iota // not sent under this seq
	phaseAsked                   // sent, not answered
	phaseWaiting                 // queued at the shard
	phasePaused                  // rejected for now; asks anew when due
	phaseBacked                  // granted, but its lease is over: waits for a cover
	phaseHeld                    // the caller has it
	phaseLingering               // lost here; cancelled after its lock-delay, or by cancelQueue
	phaseReleasing               // release is sent, or to be sent again
	phaseCancelling              // cancel is sent, or to be sent again
)

// acquire is one row of the table. id is 0 once no caller is interested.
type acquire struct {
	id        ID
	seq       uint64
	req       Request
	firstSent Time
	at        Time // when it was granted (received) or found under reg, or began to wait
	toldAt    Time // when its caller was told of the grant
	own       Time // lease by the grant itself, without margin
	capAt     Time
	reg       Registration // number 0 with a token: it left one, and is in no list yet
	token     uint64
	epoch     uint64 // of reg, when it was granted
	tries     int
	member    int32 // index in the members of reg
	phase     phase
	shed      bool // rejected because of overload, and not admitted since
	resent    bool // its release was sent more than once
	// doubt: it was asked for more than once under this seq, so that an end
	// may be that of one asking only.
	doubt   bool
	suspect bool
	listed  bool // the list that is being read shows the hold

	due Time // when it needs attention; 0: never
	idx int  // in the heap; -1: not there
}

// registration is a session's presence in one shard as far as it is known.
type registration struct {
	number  uint64
	ended   uint64 // every number up to this one is over
	known   uint64 // newest epoch applied (K6); 0: none
	covered Time   // sending time of the newest covering renewal
	isCov   bool
	// The members need timers of their own from lateAt, or with NoSuspect from
	// deadline. Each is 0 once it has passed.
	lateAt, deadline Time

	members  []*acquire // holds and waits, in no particular order
	checksum uint64     // sum of their seqs
	used     bool       // a member joined since the last renewal
	listed   bool       // in the last renewal
	// mayHaveStrays is set for the source and the destinations of migrating holds.
	mayHaveStrays bool

	// diff is the checksum difference reported for renewal diffNumber. No checksum has matched since diffSince.
	diff       int64
	diffNumber uint64
	diffSince  Time

	// Inventories.
	resync  bool // the shard may have an orphan
	asked   Time // since when the one to come has been asked for
	pending bool
	parts   *lockv1.InventoryEvent // of the one that is arriving
	// owed are acknowledgements of epochs that are not known here.
	owed []owing
}

// owing is an acknowledgement that counts once a list of its epoch, or of a later one,
// has come (K6).
type owing struct {
	epoch uint64
	sent  Time // of the renewal
}

// maxOwed is more than there are heartbeats in a TTL: what is older gives nothing.
const maxOwed = 8

// needed is the newest epoch that is not known here; 0: none is missing.
func (r *registration) needed() (epoch uint64) {
	for _, o := range r.owed {
		epoch = max(epoch, o.epoch)
	}
	return epoch
}

func (r *registration) owe(epoch uint64, sent Time) {
	if len(r.owed) == maxOwed { // the oldest two wait for the later list
		r.owed[1].epoch, r.owed[1].sent = max(r.owed[0].epoch, r.owed[1].epoch), max(r.owed[0].sent, r.owed[1].sent)
		r.owed = r.owed[1:]
	}
	r.owed = append(r.owed, owing{epoch, sent})
}
