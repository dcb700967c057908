//go:build mutants

package shard

import "slices"

// Mutant switches. mutantOldStreamGen also drops cancels that precede their acquire, which would otherwise
// mask it.
var (
	mutantRebuiltToken       bool
	mutantNoDedup            bool
	mutantCancelLoses        bool
	mutantDeadWaiter         bool
	mutantForgetfulSnapshot  bool
	mutantReusedRegistration bool
	mutantWaitOverFrees      bool
	mutantOldStreamGen       bool
	mutantUnseenCancel       bool
	mutantMixedRequests      bool
	mutantFrozenExpiry       bool
	mutantStaleCounter       bool
	mutantFrozenTwice        bool
	mutantOverwritingImport  bool
	mutantLatePurge          bool
	mutantStaleDeactivation  bool
	mutantUncollectedGrant   bool
)

// Mutants are the switches by name. Test builds only.
var Mutants = map[string]*bool{
	"token from the raft index after a rebuild":      &mutantRebuiltToken,
	"retry without dedup":                            &mutantNoDedup,
	"cancel that loses to a late grant":              &mutantCancelLoses,
	"waiter of a dead session granted":               &mutantDeadWaiter,
	"snapshot that misses the dedup table":           &mutantForgetfulSnapshot,
	"registration number that is reused":             &mutantReusedRegistration,
	"wait limit that frees a hold granted meanwhile": &mutantWaitOverFrees,
	"command of an old attachment accepted":          &mutantOldStreamGen,
	"cancel that overtakes its acquire":              &mutantUnseenCancel,
	"two unary acquires taken for one":               &mutantMixedRequests,
	"expiry that touches a frozen slice":             &mutantFrozenExpiry,
	"token counter read once for several slices":     &mutantStaleCounter,
	"overlapping selectors frozen twice":             &mutantFrozenTwice,
	"import that overwrites a live registration":     &mutantOverwritingImport,
	"late purge after names came back":               &mutantLatePurge,
	"unary link deactivated by a stale probe":        &mutantStaleDeactivation,
	"unary grant that is never collected stays":      &mutantUncollectedGrant,
}

// freezeAnew rebuilds the members of frozen spans after mutantFrozenExpiry has modified them.
func (m *Machine) freezeAnew() {
	m.frozen = slices.Clone(m.frozen)
	for i := range m.frozen {
		m.collectMembers(&m.frozen[i])
		m.suspendTimers(&m.frozen[i])
	}
}

// purgeAgain lets a duplicate purge delete names that have since migrated back.
func (m *Machine) purgeAgain(h *Migration) bool {
	i := slices.IndexFunc(m.moved, func(v movedSpan) bool { return v.migration == h.ID && v.span == h.Span })
	if i < 0 || !Covers(m.owns, m.moved[i].sel) || slices.ContainsFunc(m.frozen, func(f frozenSpan) bool { return f.sel.Overlaps(m.moved[i].sel) }) {
		return false
	}
	f := frozenSpan{migration: h.ID, span: h.Span, to: m.moved[i].to, sel: m.moved[i].sel}
	m.gcSelector(&f.sel)
	m.collectMembers(&f)
	m.frozen = append(slices.Clone(m.frozen), f)
	m.suspendTimers(&f)
	m.purge(h)
	return true
}
