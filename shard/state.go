package shard

import (
	"github.com/mortise-lock/mortise/shard/internal/slab"
)

// lockRec is a lock's 20-byte record. It suffices for the common case of one exclusive hold without waiters;
// any other state needs a lockExt.
type lockRec struct {
	cell    uint32 // location of the name in state.names
	hash    uint32 // of the name, under Machine.indexKey
	holder  uint32 // handle of the oldest hold
	ext     uint32
	length  uint16 // name length; 0 marks a free record
	mode    Mode   // mode of the holds, else of the first waiter, else 0
	hashTop uint8  // top byte of HashName; lets a hash range scan skip most names unhashed
}

// lockExt extends a lockRec with multiple holders, a wait queue and a delay.
type lockExt struct {
	lastHolder  uint32
	holders     uint32
	used        uint32 // permits in use
	limit       permitLimit
	firstWaiter uint32
	lastWaiter  uint32
	waiters     uint32
	lock        uint32
	delay       delay
}

// acqState is the state of an acquire.
type acqState uint8

const (
	acqFree acqState = iota
	acqGranted
	acqWaiting
	acqCached
)

// acqRec is a hold, a wait or a cached result. To fit in 64 bytes, several fields change meaning with the
// state.
type acqRec struct {
	// token is the fencing token of a hold or former hold. For a wait it is the shard-wide arrival number.
	token uint64
	// id is the seq, or a requestRec handle if flagRequestID is set.
	id uint64
	// at is the leader time at which the acquire entered its state.
	at int64
	// aux is a hold's wall-clock grant time in ms, a wait's waitRec handle, or a cached result's name hash.
	aux int64
	// lock is the lockRec handle. It is 0 for a cached result.
	lock uint32
	reg  uint32
	// next and prev link the acquire into one of its registration's lists; listOf selects which.
	next, prev uint32
	// lnext and lprev link the acquire into a second list: a hold into its lock's holders, a wait into its
	// lock's queue, and a cached result into state.results.
	lnext, lprev uint32
	// permits is the number of permits. A cached result packs reason | status<<8 here.
	permits uint32
	mode    Mode  // 0 if the acquire was cancelled before it arrived
	bits    uint8 // acqState and flags
}

const (
	stateMask       = 0x03
	flagRequestID   = 0x04 // id is a requestRec handle
	flagContended   = 0x08 // hold is shared, counted or has waiters, so it is in its registration's contended list
	flagRetained    = 0x10 // the registration has ended, but the acquire is kept because its span is frozen
	flagOptions     = 0x20 // state.options has a record for the acquire
	flagProvisional = 0x40 // the hold or wait awaits KindConfirm, and leaves no delay until then
	flagRecovered   = 0x80 // the hold predates a recovery, so no acquire returns it (invariant 16)
)

func (a *acqRec) state() acqState { return acqState(a.bits & stateMask) }

// checksum returns the acquire's contribution to RegistrationView.Checksum.
func (a *acqRec) checksum() uint64 {
	if a.bits&flagRequestID != 0 || a.state() == acqCached {
		return 0
	}
	return a.id
}

func (a *acqRec) setState(s acqState) { a.bits = a.bits&^stateMask | uint8(s) }

func (a *acqRec) reason() Reason { return Reason(a.permits) }
func (a *acqRec) status() Status { return Status(a.permits >> 8) }

// waitRec holds the fields that only a wait needs.
type waitRec struct {
	deadline int64 // leader time of the timeout, or never
	acq      uint32
	// stated is, while a setting limits the lock, the limit without that setting: the acquire's own, or the lock's if
	// the wait is older than the setting. Otherwise it is 0.
	stated uint32
}

// requestRec holds the fields that only an acquire with a request ID needs.
type requestRec struct {
	id [16]byte
	// fingerprint is a hash of the request's parameters (see fingerprintOf), or 0 if they are unknown.
	fingerprint uint32
	// pollDeadline is set for a polled wait and its uncollected grant; see acquire_poll.go.
	pollDeadline int64
}

// list holds the end handles of an intrusive doubly linked list.
type list struct{ head, tail uint32 }

// Indexes of regRec.results. Results with seqs have their own list because the first incomplete seq applies
// only to them.
const (
	bySeqList     = 0
	byRequestList = 1
)

type regState uint8

const (
	regFree regState = iota
	regLive
	// regEnded is an ended registration whose record is still referenced, by acquires that await GC or are in
	// a frozen span.
	regEnded
)

// regRec is one registration.
type regRec struct {
	number             Registration
	session            SessionID
	client             string
	ttl                int64
	epoch              uint64
	firstIncompleteSeq uint64
	highestSeq         uint64 // of any command, also in the sources of migrations
	nonce              uint64 // of its holds and waits, or of its latest acquire; see nonce.go
	checksum           uint64 // see RegistrationView.Checksum; derived, not in snapshots
	valueBytes         int    // of the linked holds and waits; derived, not in snapshots
	lastUsed           int64
	checkpoint         LeaderTime // see Checkpoint; 0 if there is none
	endedAt            int64
	losses             []lossRec // oldest first; append-only, because snapshots share the array
	uncontended        list      // exclusive holds without waiters, unordered
	contended          list      // all other holds, unordered
	waits              list      // in no particular order
	results            [2]list   // cached results, oldest first
	numResults         [2]uint32 // lengths of the results lists
	next, prev         uint32    // registrations in order of number
	numHolds           uint32
	numContended       uint32
	numWaits           uint32
	numRetained        uint32 // frozen holds and waits that outlive the registration
	state              regState
	reason             Reason // why it ended
	dormant            bool   // created by an import of cached results only; unknown to its session
}

// lossRec records why a hold left a live registration, for CauseOfLoss.
type lossRec struct {
	name           string
	token          Token
	reason         Reason
	actor, comment string // audit fields of a forced release
}

// state is the replicated state. A Snapshot is a shallow copy, so the lists of selectors, migrations and
// spans must be replaced rather than modified in place.
type state struct {
	headerRecord
	wallMS int64
	// limitsGeneration is the highest LimitStamp.Generation that has applied.
	limitsGeneration uint64

	migrations []migrationRec
	frozen     []frozenSpan
	moved      []movedSpan // oldest first
	staged     []stagedSpan

	locks    slab.Slab[lockRec]
	exts     slab.Slab[lockExt]
	acqs     slab.Slab[acqRec]
	waits    slab.Slab[waitRec]
	requests slab.Slab[requestRec]
	options  slab.Sparse[acquireOptions] // by acquire handle
	regs     slab.Slab[regRec]
	names    *slab.Strings

	firstReg, lastReg uint32 // live registrations in order of number
	results           list   // all cached results, oldest first, linked by lnext

	tombstones    slab.Slab[tombstone]
	tombstoneList list // oldest first
	numTombstones uint32

	numHolds uint64 // of live registrations only
	numWaits uint64
	numRegs  uint64

	numCheckpoints int

	valueBytes int // of the holds and waits of live registrations
}

func (s *state) nameOf(l *lockRec) []byte { return s.names.At(l.cell, l.length) }

func (s *state) acquireID(a *acqRec) AcquireID {
	if a.bits&flagRequestID != 0 {
		return AcquireID{RequestID: s.requests.At(uint32(a.id)).id}
	}
	return AcquireID{Seq: a.id}
}

// ownsName reports whether the shard owns the name.
func (s *state) ownsName(name string, hash uint64) bool {
	for i := range s.owns {
		if s.owns[i].contains(name, hash) {
			return true
		}
	}
	return false
}

// garbageHold returns the lock's hold and its registration if the registration has ended and the hold awaits
// GC. Such a lock has no other holds or waits.
func (s *state) garbageHold(l *lockRec) (*acqRec, *regRec) {
	if l.holder == none {
		return nil, nil
	}
	a := s.acqs.At(l.holder)
	r := s.regs.At(a.reg)
	if r.state != regEnded || a.bits&flagRetained != 0 {
		return nil, nil
	}
	return a, r
}

// lockState is the logical state of a lock, independent of GC progress.
type lockState struct {
	holder  uint32
	holders uint32
	waiter  uint32
	waiters uint32
	mode    Mode
	used    uint32
	limit   permitLimit
	delay   delay
}

// logicalLock returns a lock's state as if its garbage had been freed. ok is false if the lock is free.
func (s *state) logicalLock(l *lockRec) (v lockState, ok bool) {
	if a, _ := s.garbageHold(l); a != nil {
		v.delay = s.delayAfterRegistration(l.holder)
		return v, v.delay.until != 0
	}
	if l.ext == none {
		return lockState{holder: l.holder, holders: 1, mode: l.mode}, true
	}
	x := s.exts.At(l.ext)
	v = lockState{
		holder: l.holder, holders: x.holders, waiter: x.firstWaiter, waiters: x.waiters,
		mode: l.mode, used: x.used, limit: x.limit, delay: x.delay,
	}
	if x.waiters == 0 {
		if x.delay.until <= s.time {
			v.delay = delay{}
		}
		if x.holders == 0 && v.delay.until == 0 {
			return lockState{}, false
		}
	}
	return v, true
}
