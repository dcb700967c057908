package mortise

import (
	"fmt"
	"strconv"
	"time"

	"github.com/mortise-lock/mortise/proto/fast"
)

// Tier selects a lock's guarantees. The tiers are independent: the same name can be held in both at once.
type Tier int

// Tiers.
const (
	// Strict locks are replicated by consensus and have fencing tokens. It is the default.
	Strict Tier = iota
	// Fast locks are kept in the memory of one server. They are exclusive only, do not order their waiters, and can
	// have two holders after a failover. Use them only to avoid duplicate work.
	Fast
)

// String returns "strict" or "fast".
func (t Tier) String() string {
	switch t {
	case Strict:
		return "strict"
	case Fast:
		return "fast"
	}
	return "tier(" + strconv.Itoa(int(t)) + ")"
}

// DefaultLockTTL, MinLockTTL and MaxLockTTL apply to [WithLockTTL].
const (
	DefaultLockTTL = fast.DefaultTTL
	MinLockTTL     = fast.MinTTL
	MaxLockTTL     = fast.MaxTTL
)

// TierOption is the result of [WithTier]. It is an [AcquireOption], and an option of [Client.Describe].
type TierOption struct{ tier Tier }

// WithTier selects the tier of an acquire or of [Client.Describe]. With [Fast], the shared and counted modes,
// [WithLockDelay], [WithMinHold] and [WithValue] fail with [ErrInvalid].
func WithTier(t Tier) TierOption { return TierOption{t} }

func (o TierOption) applyAcquire(s *acquireSettings) { s.tier = o.tier }

// WithLockTTL sets the TTL of a [Fast] lock, and so how long it stays held after its holder has crashed. d must be from
// [MinLockTTL] to [MaxLockTTL] and is rounded down to a millisecond. The lock is renewed every third of d, and at
// least every 10 s. A session can hold 250 fast locks per second of d, and at most 7,500; further acquires fail with
// [ErrQuota]. Strict locks reject the option, because they use their session's TTL.
func WithLockTTL(d time.Duration) AcquireOption {
	return acquireOption(func(s *acquireSettings) {
		if d < MinLockTTL || d > MaxLockTTL {
			s.errs = append(s.errs, fmt.Errorf("%w: lock TTL must be %v to %v (got %v)",
				ErrInvalid, MinLockTTL, MaxLockTTL, d))
		}
		s.lockTTL = d.Truncate(time.Millisecond)
	})
}

// checkTier returns an error if the tier does not support the mode or the other settings.
func (s *acquireSettings) checkTier(mode Mode) error {
	switch {
	case s.tier != Strict && s.tier != Fast:
		return fmt.Errorf("%w: tier must be Strict or Fast (got %d)", ErrInvalid, s.tier)
	case s.tier == Strict && s.lockTTL != 0:
		return fmt.Errorf("%w: WithLockTTL requires WithTier(Fast); a strict lock uses its session's TTL", ErrInvalid)
	case s.tier == Fast && mode != Exclusive:
		return fmt.Errorf("%w: a fast lock must be exclusive (got %v)", ErrInvalid, mode)
	case s.tier == Fast && s.hold.EncodedSize() != 0:
		return fmt.Errorf("%w: a fast lock cannot have options such as a lock-delay, a minimum hold or a value",
			ErrInvalid)
	case mode != Exclusive && s.hold.GetMinHoldMs() != 0:
		return fmt.Errorf("%w: a lock with a minimum hold must be exclusive (got %v)", ErrInvalid, mode)
	}
	return nil
}
