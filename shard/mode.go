package shard

// Mode determines which holds of a lock may coexist.
//
// Adding a mode requires changes in these places:
//   - This file: a constant, maxMode, validModeArgs, modesConflict and grantable.
//   - This package: the validation in snapshot_restore.go and invariants.go, and the reference model in
//     model_test.go.
//   - The API: the Mode enum in proto/mortise/lock/v1/lock.proto, which must use the same number, and mode.go
//     beside it.
//   - The gateway: gateway/core/validate.go, and the mode names in gateway/httpjson/fields.go.
//   - The SDK: Mode and ParseSequencer in sdk/grant.go, the methods in sdk/lock.go, and
//     sdk/internal/memservice.
//   - The CLI: the lock commands in ops/internal/cli/lockcmd.
//   - The simulator: ops/test/history, ops/test/checker and the workload in ops/test/sim.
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
		return c.Permits <= 1 && c.Limit == 0 && c.Setting == LimitStamp{}
	case Counted:
		return c.Permits >= 1 && (c.Limit == 0 || c.Permits <= c.Limit)
	}
	return false
}

// modesConflict reports whether an acquire's mode can neither share a lock nor queue for it, given the lock's
// current mode. Such an acquire is rejected.
func modesConflict(current, requested Mode) bool {
	return (current == Counted) != (requested == Counted)
}

// grantable reports whether the lock's holds and lock-delay permit one more hold. It does not check queue
// order. A lock-delay with waiters lasts until KindEndLockDelay is applied.
func (m *Machine) grantable(l *lockRec, x *lockExt, mode Mode, permits uint32) bool {
	switch {
	case x.delay.until > m.time || x.delay.until != 0 && x.waiters > 0:
		return false
	case x.holders == 0:
		return mode != Counted || permits <= x.limit.value
	case mode == Exclusive || l.mode == Exclusive:
		return false
	case mode == Shared:
		return true
	default:
		return uint64(x.used)+uint64(permits) <= uint64(x.limit.value)
	}
}

func permitsOf(c *Command) uint32 { return max(c.Permits, 1) }
