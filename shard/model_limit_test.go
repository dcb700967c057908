package shard

import (
	"cmp"
	"slices"
)

// This file has the model's limits, as docs/internals/limits.md states them.

// mLimit is the limit of a counted lock in use.
type mLimit struct {
	limit uint32 // in force
	// passed is the last limit that a granted or queued acquire has passed, or 0.
	passed                uint32
	overridden, bySetting bool
}

// stamp applies a stamp of a current generation.
func (l *mLimit) stamp(s LimitStamp) {
	switch {
	case s.Matches && l.overridden:
		*l = mLimit{limit: s.Limit, passed: l.limit, bySetting: true}
	case s.Matches:
		l.limit, l.bySetting = s.Limit, true
	case l.bySetting:
		*l = mLimit{}
	}
}

// rejection returns the status that ends a wait for the given permits, or StatusOK.
func (l *mLimit) rejection(permits uint32) Status {
	switch {
	case l.limit == 0 && !l.bySetting:
		return StatusNoLimit
	case l.limit != 0 && permits > l.limit:
		return StatusOverLimit
	}
	return StatusOK
}

// limitOfIdleLock returns the limit that a counted acquire gives an idle lock.
func limitOfIdleLock(c Command) mLimit {
	l := mLimit{limit: c.Limit, passed: c.Limit}
	l.stamp(c.Setting)
	return l
}

// with returns the limit if the acquire is granted or queued. ok is false if the acquire disagrees with the limit.
func (l mLimit) with(c Command) (_ mLimit, ok bool) {
	if c.Limit != 0 {
		l.passed = c.Limit
	}
	switch {
	case l.bySetting:
		return l, true
	case l.overridden:
		return l, c.Permits <= l.limit
	case l.limit == 0:
		l.limit = c.Limit
	}
	return l, l.limit == c.Limit
}

// overriddenLimit returns LockView.OverriddenLimit.
func (l *mLimit) overriddenLimit() uint32 {
	if l.bySetting && l.passed != l.limit {
		return l.passed
	}
	return 0
}

// passedLimit returns the limit that a wait has without its lock's setting, or 0.
func (a *mAcq) passedLimit() uint32 { return cmp.Or(a.inheritedLimit, a.request.Limit) }

func (l *mLock) permits() (n uint32) {
	for _, a := range l.holds {
		if a.mode == Counted {
			n += a.permits
		}
	}
	return n
}

// cover counts a rare case if it has occurred.
func (m *model) cover(label string, occurred bool) {
	if occurred {
		m.covered[label]++
	}
}

// isStaleStamp reports whether the shard refuses a command's stamp. Otherwise the shard takes the stamp's generation.
func (m *model) isStaleStamp(c Command) bool {
	stale := c.Setting.Generation < m.limitsGeneration
	m.limitsGeneration = max(m.limitsGeneration, c.Setting.Generation)
	m.cover("stale acquire", stale && c.Kind == KindAcquire && c.Setting.Generation != 0)
	m.cover("acquire without a stamp after a stamp", stale && c.Kind == KindAcquire && c.Setting.Generation == 0)
	m.cover("stale sweep", stale && c.Kind == KindApplyLimit)
	m.cover("override after a stamp", stale && c.Kind == KindSetLimit)
	return stale
}

func (m *model) applyLimit(c Command) Result {
	switch {
	case m.isStaleStamp(c):
		return Result{Status: StatusStaleLimits}
	case c.Name == "":
		m.covered["barrier"]++
	case !m.owns.Contains(c.Name):
		return Result{Status: StatusNotOwner}
	default:
		m.stamp(c)
	}
	return Result{}
}

// stamp applies the stamp of a command to its lock.
func (m *model) stamp(c Command) {
	l := m.locks[c.Name]
	if l == nil || l.mode() != Counted {
		m.cover("stamp for another mode", l != nil && l.mode() != 0 && c.Setting.Matches)
		return
	}
	old, holds := l.mLimit, len(l.holds)
	l.stamp(c.Setting)
	if l.mLimit == old {
		return
	}
	removed := old.bySetting && !l.bySetting
	for _, a := range l.queue {
		if !old.bySetting {
			a.inheritedLimit = old.limit
		}
		if passed := a.passedLimit(); removed && passed != 0 {
			l.limit = min(cmp.Or(l.limit, passed), passed)
			l.passed = l.limit
		}
	}
	m.cover("setting replaces an override", old.overridden)
	m.cover("limit below the permits in use", l.limit > 0 && l.limit < l.permits())
	m.cover("pause with waiters", l.bySetting && l.limit == 0 && len(l.queue) > 0)
	m.cover("removal with a passed limit", !l.bySetting && l.limit > 0)
	m.cover("raise during a lock-delay", l.limit > old.limit && l.delayUntil != 0 && len(l.queue) > 0)
	rejected := false
	for _, a := range slices.Clone(l.queue) {
		a.status = l.rejection(a.permits)
		if removed && a.passedLimit() == 0 {
			a.status = StatusNoLimit
		}
		if a.status == StatusOK {
			continue
		}
		rejected = true
		m.cover("wait rejected by a lower limit", l.bySetting)
		m.cover("wait rejected by the passed limit", !l.bySetting && l.limit > 0)
		m.cover("wait rejected without a limit", l.limit == 0)
		m.cover("wait rejected beside a hold of its session", a.reg.count(AcquireGranted, nil) > 0)
		m.emit(EventWaitEnded, a, ReasonNone)
		m.endAcquire(a, ReasonNone, false)
	}
	m.grantWaiters(l)
	granted := len(l.holds) > holds
	m.cover("grant by a sweep", granted && c.Kind == KindApplyLimit)
	m.cover("grant by the stamp of an acquire", granted && c.Kind == KindAcquire)
	m.cover("grant after a pause", granted && old.limit == 0)
	m.cover("grant behind a rejected wait", granted && rejected)
}

// limitCases are the rare cases that the histories with limits must reach.
var limitCases = []string{
	"stale acquire", "acquire without a stamp after a stamp", "stale sweep", "override after a stamp", "barrier",
	"stamp for another mode", "setting replaces an override", "limit below the permits in use", "pause with waiters",
	"removal with a passed limit", "raise during a lock-delay", "wait rejected by a lower limit",
	"wait rejected by the passed limit", "wait rejected without a limit", "wait rejected beside a hold of its session",
	"grant by a sweep", "grant by the stamp of an acquire", "grant after a pause", "grant behind a rejected wait",
	"omitted limit without a setting", "idle lock with too low a setting", "wait at a paused idle lock",
	"first limit after a removal", "retry with another stamp", "retry of a rejected wait", "restore of a paused lock",
}
