package shard

// ID identifies a shard. 0 is the meta shard, which owns no lock names.
type ID uint32

// Token is a fencing token. The tokens of a lock strictly increase and stay below 2^53.
type Token uint64

// SessionID is the 128-bit identity of a session.
type SessionID [16]byte

// Registration is a registration number. It is unique within a shard and never reused; 0 means none.
type Registration uint64

// LeaderTime is a shard's monotonic time in nanoseconds, unrelated to any wall clock. Each leader continues
// from the highest value in the log.
type LeaderTime int64

// AcquireID identifies an acquire within its registration. Exactly one field is set.
type AcquireID struct {
	Seq       uint64
	RequestID [16]byte
}

// Kind is the kind of a command. The numbers are stored in logs: never reuse
// or renumber one.
type Kind uint8

// Command kinds.
const (
	// KindAcquire grants, enqueues or rejects an acquire.
	KindAcquire Kind = 3
	// KindWaitTimeout ends a wait whose deadline has passed, or a grant that its polling client did not
	// collect in time.
	KindWaitTimeout Kind = 4
	// KindCancel ends an acquire in any state, even one that has not arrived yet.
	KindCancel Kind = 5
	// KindRelease releases a hold, identified by acquire ID or by fencing token.
	KindRelease Kind = 6
	// KindExpire ends a registration whose lease has expired. Lock-delays apply.
	KindExpire Kind = 7
	// KindClose closes or revokes a registration. Lock-delays apply only to a revocation. A session without a
	// registration still gets a tombstone.
	KindClose Kind = 8
	// KindDropIdle ends an empty registration that has been unused for Retention.Idle.
	KindDropIdle Kind = 9
	// KindEndLockDelay ends an elapsed lock-delay or minimum hold and grants the lock to its waiters.
	KindEndLockDelay Kind = 10
	// KindForceRelease ends holds on behalf of an admin.
	KindForceRelease Kind = 11
	// Migration commands; see the package comment.
	KindBeginMigration Kind = 13
	KindFreeze         Kind = 14
	KindImport         Kind = 15
	KindPurge          Kind = 16
	KindRejectSpan     Kind = 17
	KindUnfreeze       Kind = 18
	// KindAssign imposes the placement map's ownership on the shard without a migration.
	KindAssign Kind = 19
	// KindSetLimit overrides the limit of a counted lock in use. No leader proposes it from cluster version 3.
	KindSetLimit Kind = 21
	// KindActivate is the last command of a span's migration: the destination starts to serve it.
	KindActivate Kind = 22
	// KindConfirm confirms the grant of a provisional acquire, and returns it again. It never creates anything.
	KindConfirm Kind = 23
	// KindSetMinHold changes the end of a running minimum hold on behalf of its holder.
	KindSetMinHold Kind = 24
	// KindCheckpoint sets or clears the lease checkpoints of registrations.
	KindCheckpoint Kind = 25
	// KindRaiseToken raises the token counter to Token, unless the counter is higher.
	KindRaiseToken Kind = 26
	// KindTakeOver replaces a running reservation on behalf of an admin.
	KindTakeOver Kind = 27
	// KindApplyLimit gives a counted lock in use the limit of Setting. Without a name, it only raises the shard's
	// generation of limits.
	KindApplyLimit Kind = 28
)

// Reason is the cause for which a hold, wait or registration ended. The values are persisted.
type Reason uint8

// Reasons.
const (
	ReasonNone              Reason = 0
	ReasonExpired           Reason = 1 // no renewal reached the leader in time
	ReasonForced            Reason = 2 // an admin released the hold
	ReasonRevoked           Reason = 3 // an admin ended the session
	ReasonReleasedByToken   Reason = 4 // released without the acquire's ID
	ReasonClosed            Reason = 5 // session closed
	ReasonBusy              Reason = 6 // the lock was unavailable and the acquire did not wait
	ReasonWaitTimeout       Reason = 7 // the wait timed out
	ReasonCancelled         Reason = 8 // cancelled by the caller
	ReasonReleased          Reason = 9 // released by the session itself
	ReasonRegistrationEnded Reason = 10
	ReasonIdle              Reason = 11 // the empty registration reached Retention.Idle
	ReasonRecovered         Reason = 12 // only in a Result: the hold remains, but is not returned (invariant 16)
)

// Status is the result code of a command.
type Status uint8

// Statuses.
const (
	// StatusOK: the command was applied. For an acquire, see Result.State.
	StatusOK Status = 0
	// StatusNoRegistration: the registration is not live. The caller should repeat the command with its session.
	StatusNoRegistration Status = 1
	// StatusStaleSeq: the acquire's seq is below the registration's deduplication watermark, and it has no hold, wait
	// or cached result. For KindConfirm, the acquire has no hold with the token.
	StatusStaleSeq Status = 3
	// StatusRequestMismatch: an acquire ID was reused with another name or mode, or a request ID with other
	// parameters.
	StatusRequestMismatch Status = 4
	// StatusNotOwner: the shard does not own the name.
	StatusNotOwner Status = 5
	// StatusTokenNotCurrent: no current hold of the lock has the given fencing token.
	StatusTokenNotCurrent Status = 6
	// StatusModeConflict: counted and non-counted acquires cannot share a lock. For KindSetLimit, the lock is not
	// in use as a counted lock.
	StatusModeConflict Status = 7
	// StatusPermitLimitMismatch: the counted lock is in use with a different permit limit. For KindSetLimit, a waiter
	// needs more permits than the new limit.
	StatusPermitLimitMismatch Status = 8
	// StatusLimitExceeded: a limit of the shard was reached; see Result.LimitName. The result is not cached.
	StatusLimitExceeded Status = 9
	// StatusNoEffect: an expiry, timer or migration command was obsolete or out of order.
	StatusNoEffect Status = 10
	// StatusInvalid: the command is malformed. Gateways normally reject such requests first.
	StatusInvalid Status = 11
	// StatusSessionEnded: the session has ended on this shard; see Result.Reason.
	StatusSessionEnded Status = 12
	// StatusNotHolder: the hold or reservation belongs to another session or owner.
	StatusNotHolder Status = 13
	// StatusFrozen: the name is migrating to Result.Shard; retry after a backoff. For KindFreeze, the
	// selector overlaps a frozen span.
	StatusFrozen Status = 14
	// StatusMoved: the name has migrated to Result.Shard.
	StatusMoved Status = 15
	// StatusWrongGeneration: a migration command did not carry the shard's current generation.
	StatusWrongGeneration Status = 16
	// StatusNoMigration: the migration is unknown, is complete, or has a different peer.
	StatusNoMigration Status = 17
	// StatusOverlap: the imported span overlaps names that the shard already owns.
	StatusOverlap Status = 18
	// StatusReservationEnded: the reservation to claim, extend or replace is not running.
	StatusReservationEnded Status = 19
	// StatusCopied: a copy of the client has used the acquire's seq, or has holds or waits in the registration.
	StatusCopied Status = 20
	// StatusNoLimit: a counted acquire states no limit, and no setting matches its name.
	StatusNoLimit Status = 21
	// StatusOverLimit: a counted acquire needs more permits than the limit that a setting, or its removal, gives the
	// lock.
	StatusOverLimit Status = 22
	// StatusStaleLimits: the command's stamp is older than that of an earlier command. The result is not cached.
	StatusStaleLimits Status = 23
)

// AcquireState is the state of an acquire.
type AcquireState uint8

// States of an acquire.
const (
	AcquireNone    AcquireState = 0
	AcquireGranted AcquireState = 1
	AcquireWaiting AcquireState = 2
	AcquireEnded   AcquireState = 3
)
