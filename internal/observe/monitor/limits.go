package monitor

import (
	"github.com/mortise-lock/mortise/internal/observe/scrape"
	"github.com/mortise-lock/mortise/internal/tenancy/limit"
)

// limitSample has the limits of counted locks, and their usage by pattern.
type limitSample struct {
	table *limit.Table
	usage map[string]limit.Usage
}

// RecordLimits replaces the limits and their usage on this node. The caller must not modify usage afterwards.
func (m *Monitor) RecordLimits(table *limit.Table, usage map[string]limit.Usage) {
	m.limits.Store(&limitSample{table, usage})
}

// exportLimits belongs to the metrics of Teams, because a pattern reveals names.
func (m *Monitor) exportLimits(to scrape.Metrics) {
	to.Prefix = "mortise_limit_"
	const where = ", in the shards that this node leads."
	permits := to.Labeled("permits", "The limit of each counted lock that matches the pattern.", "pattern", "team")
	locks := to.Labeled("locks", "Counted locks in use under the limit"+where, "pattern")
	held := to.Labeled("permits_held", "Permits in use of those locks.", "pattern")
	waiters := to.Labeled("waiters", "Queued acquires of those locks.", "pattern")
	overridden := to.Labeled("overridden_locks", "Those of the locks whose callers pass another limit.", "pattern")
	s := m.limits.Load()
	if s == nil {
		return
	}
	for _, l := range s.table.All() {
		permits(l.Limit, l.Pattern, l.Team)
		if u, inUse := s.usage[l.Pattern]; inUse {
			locks(u.Locks, l.Pattern)
			held(u.Permits, l.Pattern)
			waiters(u.Waiters, l.Pattern)
			overridden(u.Overridden, l.Pattern)
		}
	}
}
