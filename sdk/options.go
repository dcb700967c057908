package mortise

import (
	"fmt"
	"time"
	"unicode/utf8"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// AcquireOption configures one acquire. A nil or out-of-range option makes the acquire fail with
// [ErrInvalid].
type AcquireOption interface{ applyAcquire(*acquireSettings) }

type acquireSettings struct {
	tier       Tier
	lockTTL    time.Duration
	hold       *lockv1.HoldOptions // nil until an option needs it
	maxHold    time.Duration
	onQueued   func(Queued)
	onSuspect  func(Suspect)
	errs       []error
	callerUses bool // the caller of the acquire calls use, when its work begins

	maxSuspend     *time.Duration // nil selects the client's default
	continueFenced bool
	onSuspended    func()
	onResumed      func(time.Duration)
}

func settingsOf(opts []AcquireOption) (acquireSettings, error) {
	if len(opts) == 0 {
		return acquireSettings{}, nil // without the allocation of set, which escapes through the interface
	}
	var set acquireSettings
	for _, o := range opts {
		if o == nil {
			return acquireSettings{}, errNilOption
		}
		o.applyAcquire(&set)
	}
	return set, nil
}

func (s *acquireSettings) holdOptions() *lockv1.HoldOptions {
	if s.hold == nil {
		s.hold = new(lockv1.HoldOptions)
	}
	return s.hold
}

func ceilMillis(d time.Duration) uint64 { return uint64((d + time.Millisecond - 1).Milliseconds()) }

type acquireOption func(*acquireSettings)

func (f acquireOption) applyAcquire(s *acquireSettings) { f(s) }

// WithLockDelay keeps the lock unavailable for d after its lease expires or its [WithMaxHold] limit is
// reached. Like Chubby's lock-delay, this lets in-flight writes drain from a resource that cannot check
// fencing tokens. d must be 0 to 60 s and is rounded up to a millisecond.
//
// The release of a valid grant causes no delay. Once the grant is lost or suspended, neither [Grant.Release] nor
// [Client.Close] shortens the delay. If the lease expires meanwhile, as after Close, the delay counts from then.
func WithLockDelay(d time.Duration) AcquireOption {
	return acquireOption(func(s *acquireSettings) {
		if d < 0 || d > lockv1.MaxLockDelay {
			s.errs = append(s.errs, fmt.Errorf("%w: lock delay must be 0 to %v (got %v)",
				ErrInvalid, lockv1.MaxLockDelay, d))
		}
		s.holdOptions().LockDelayMs = ceilMillis(d)
	})
}

// WithMaxHold ends the grant with [LostMaxHold] once it has been held for d, and frees the lock after any
// [WithLockDelay]. d must be positive. The client enforces the limit; if the process is paused, the lock stays held
// until the lease expires.
func WithMaxHold(d time.Duration) AcquireOption {
	return acquireOption(func(s *acquireSettings) {
		if d <= 0 {
			s.errs = append(s.errs, fmt.Errorf("%w: maximum hold time must be positive (got %v)", ErrInvalid, d))
		}
		s.maxHold = d
	})
}

// Bounds of [WithMinHold] and [WithValue].
const (
	MaxMinHold    = lockv1.MaxMinHold    // 7 days
	MaxValueBytes = lockv1.MaxValueBytes // 1,024
)

// WithMinHold keeps the lock unavailable until d after the grant, even if it is released or lost earlier. With
// [Client.TryLock], this lets many hosts whose clocks differ start a short periodic job, and only one run it. Release
// does not wait for d.
//
// d must be 0 to [MaxMinHold] and is rounded up to a millisecond. The lock must be exclusive and [Strict]. A failover
// can lengthen the minimum hold by several seconds, and only [Grant.SetMinHold] or a forced release shortens it. An
// acquire that returns an error leaves no minimum hold, unless it had confirmed a grant and the lease or the session
// ends before its cancel arrives.
func WithMinHold(d time.Duration) AcquireOption {
	return acquireOption(func(s *acquireSettings) {
		if err := checkMinHold(d); err != nil {
			s.errs = append(s.errs, err)
		}
		s.holdOptions().MinHoldMs = ceilMillis(d)
	})
}

func checkMinHold(d time.Duration) error {
	if d < 0 || d > MaxMinHold {
		return fmt.Errorf("%w: minimum hold must be 0 to %v (got %v)", ErrInvalid, MaxMinHold, d)
	}
	return nil
}

// WithValue attaches data to the hold, such as the holder's address. Other clients see it as Holder.Value in
// [Client.Describe], [Client.Watch] and [HeldError], so it must not be a secret. It must be at most [MaxValueBytes] of
// UTF-8, and cannot be changed during the hold. The lock must be [Strict].
func WithValue(v string) AcquireOption {
	return acquireOption(func(s *acquireSettings) {
		if len(v) > MaxValueBytes || !utf8.ValidString(v) {
			s.errs = append(s.errs, fmt.Errorf("%w: value must be at most %d bytes of UTF-8 (got %d bytes)",
				ErrInvalid, MaxValueBytes, len(v)))
		}
		s.holdOptions().Value = v
	})
}

// Queued describes an acquire that is waiting in a lock's queue. See [WithOnQueued].
type Queued struct {
	Name string
	// Position is the number of waiters ahead; 0 is the head of the queue.
	Position int
	// Holder is one of the holders, or the zero value if the server reported none.
	Holder Holder
	Paused string // as in [HeldError]
}

// WithOnQueued calls fn when the acquire joins the lock's queue, and possibly again after an outage, a migration or a
// change of Queued.Paused. It does not track every change of position. fn runs on the acquiring goroutine, so the
// acquire cannot return before fn does. A nil fn is ignored. [Fast] locks have no queue: fn is called once, with
// position 0, when the acquire first finds the lock busy.
func WithOnQueued(fn func(Queued)) AcquireOption {
	return acquireOption(func(s *acquireSettings) { s.onQueued = fn })
}

// Suspect warns that a grant's renewals are late. The grant will be lost or suspended at Deadline unless a renewal
// succeeds. See [WithOnSuspect].
type Suspect struct {
	Name     string
	Token    Token
	Deadline time.Time
}

// WithOnSuspect calls fn on a new goroutine when the grant's deadline is a quarter of the TTL away. It may be
// called again if renewals recover and then fall behind. After a process pause, the grant can be lost without
// this warning. A nil fn is ignored.
func WithOnSuspect(fn func(Suspect)) AcquireOption {
	return acquireOption(func(s *acquireSettings) { s.onSuspect = recovering(fn) })
}
