package shard

// Mode determines which holds of a lock may coexist.
//
// A new mode needs a constant and a case in each function of this file. Its stored form is validated in
// snapshot_restore.go and invariants.go, and model_test.go has the reference semantics.
type Mode uint8

// Lock modes. The values are used on the wire and persisted.
const (
	Exclusive Mode = 1 // one holder
	Shared    Mode = 2 // any number of shared holders
	Counted   Mode = 3 // a semaphore: holders share Limit permits

	maxMode = Counted
)

// validModeArgs reports whether an acquire's permits and limit are valid for its mode.
func validModeArgs(c *Command) bool {
	switch c.Mode {
	case Exclusive, Shared:
		return c.Permits <= 1 && c.Limit == 0
	case Counted:
		return c.Permits >= 1 && c.Limit >= 1 && c.Permits <= c.Limit
	}
	return false
}

// modesConflict reports whether an acquire in mode b is rejected, rather than queued, on a lock in mode a.
func modesConflict(a, b Mode) bool { return (a == Counted) != (b == Counted) }

// grantable reports whether the lock's holds and lock-delay permit one more hold. It does not check queue
// order. A lock-delay with waiters lasts until KindEndLockDelay is applied.
func (m *Machine) grantable(l *lockRec, x *lockExt, mode Mode, permits uint32) bool {
	switch {
	case x.delayUntil > m.time || x.delayUntil != 0 && x.waiters > 0:
		return false
	case x.holders == 0:
		return true
	case mode == Exclusive || l.mode == Exclusive:
		return false
	case mode == Shared:
		return true
	default:
		return uint64(x.used)+uint64(permits) <= uint64(x.limit)
	}
}

func permitsOf(c *Command) uint32 { return max(c.Permits, 1) }
