package limit

import (
	"maps"
	"slices"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// Usage is a sum over the counted locks in use to which one limit applies.
type Usage struct {
	Locks, Permits, Waiters uint64
	// Overridden counts the locks whose callers pass another limit.
	Overridden uint64
}

// Add returns the sum of u and o.
func (u Usage) Add(o Usage) Usage {
	return Usage{u.Locks + o.Locks, u.Permits + o.Permits, u.Waiters + o.Waiters, u.Overridden + o.Overridden}
}

// All returns the limits in no particular order. The caller must not modify them.
func (t *Table) All() []*lockv1.LimitSetting {
	if t == nil {
		return nil
	}
	return slices.AppendSeq(slices.Clone(t.byPrefix), maps.Values(t.exact))
}
