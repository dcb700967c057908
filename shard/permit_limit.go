package shard

// The state machine cannot read the cluster's settings. The leader therefore writes a lock's setting into each counted
// acquire, and sends a KindApplyLimit for each lock in use whose limit differs. See docs/internals/limits.md.

// LimitStamp is what a leader knows of the setting that limits a counted lock.
type LimitStamp struct {
	// Generation orders the leaders' knowledge. It is 0 if the cluster has never had a limit.
	Generation uint64
	// Matches is set if a setting matches the lock's name. Limit is the value of that setting.
	Matches bool
	Limit   uint32
}

// pauses reports whether the setting admits no holder.
func (s LimitStamp) pauses() bool { return s.Matches && s.Limit == 0 }

// limitSource is the origin of a lock's limit. The values are persisted.
type limitSource uint8

const (
	// fromCallers: all acquires must state the limit.
	fromCallers limitSource = iota
	// fromOverride: a KindSetLimit has overridden the limit of the acquires.
	fromOverride
	// fromSetting: a setting overrides the limit of the acquires.
	fromSetting
	// fromCallersAgain is like fromCallers, but the holds may date from a setting that has been removed.
	fromCallersAgain
)

// permitLimit is the limit of a counted lock in use. It is zero for any other lock.
type permitLimit struct {
	// value is 0 if a setting pauses the lock, or if no acquire has stated a limit since the removal of a setting.
	value uint32
	// stated is, under a setting, the limit of the latest acquire that had one. It is only reported.
	stated uint32
	source limitSource
}

// limitOf returns the limit that an acquire gives a lock without holders and waiters.
func limitOf(c *Command) permitLimit {
	if c.Setting.Matches {
		return permitLimit{value: c.Setting.Limit, stated: c.Limit, source: fromSetting}
	}
	return permitLimit{value: c.Limit}
}

// validFor reports whether a lock in the given mode can have the limit.
func (p permitLimit) validFor(mode Mode) bool {
	if mode != Counted {
		return p == permitLimit{}
	}
	return p.source <= fromCallersAgain && (p.value > 0 || p.source >= fromSetting) &&
		(p.stated == 0 || p.source == fromSetting)
}

// admitsWait reports whether a wait for the given permits may stay queued. A wait for more than the limit would block
// the queue until its timeout. A pause is meant to do so.
func (p permitLimit) admitsWait(permits uint32) bool {
	return permits <= p.value || p.value == 0 && p.source == fromSetting
}

// under returns the limit of a lock in use after a stamp. After a removal, the lock's waits determine the value.
func (p permitLimit) under(s LimitStamp) permitLimit {
	switch {
	case s.Matches && p.source == fromSetting:
		return permitLimit{value: s.Limit, stated: p.stated, source: fromSetting}
	case s.Matches:
		return permitLimit{value: s.Limit, stated: p.value, source: fromSetting}
	case p.source == fromSetting:
		return permitLimit{source: fromCallersAgain}
	}
	return p
}

// join returns the limit of a lock in use after a counted acquire, or false if the acquire disagrees with that limit.
// The acquire's stamp must have been applied.
func (p permitLimit) join(c *Command) (permitLimit, bool) {
	switch {
	case p.source == fromSetting:
		if c.Limit != 0 {
			p.stated = c.Limit
		}
		return p, true
	case p.source == fromOverride:
		return p, c.Permits <= p.value
	case p.value == 0:
		p.value = c.Limit
	}
	return p, c.Limit == p.value
}

// limitRejection returns the status with which a counted acquire fails whatever its lock's state, or StatusOK.
func limitRejection(c *Command) Status {
	switch p := limitOf(c); {
	case p.source == fromCallers && p.value == 0:
		return StatusNoLimit
	case !p.admitsWait(c.Permits):
		return StatusOverLimit
	}
	return StatusOK
}

// LimitsGeneration returns the highest generation of a stamp that the shard, or the source of an import, has applied.
func (m *Machine) LimitsGeneration() uint64 { return m.limitsGeneration }

// acceptStamp rejects a command from a leader whose settings are older than those of an earlier command.
func (m *Machine) acceptStamp(s LimitStamp, res *Result) bool {
	if s.Generation < m.limitsGeneration {
		res.Status = StatusStaleLimits
		return false
	}
	m.limitsGeneration = s.Generation
	return true
}

// applyLimit applies KindApplyLimit.
func (m *Machine) applyLimit(c *Command, res *Result) {
	if m.acceptStamp(c.Setting, res) && c.Name != "" && m.serves(c.Name, HashName(c.Name), res) {
		m.followSetting(c.Name, c.Setting)
	}
}

// followSetting gives a counted lock in use the limit of a stamp. It ends no hold, so the permits in use may exceed a
// lowered limit. The shard must serve the name.
func (m *Machine) followSetting(name string, s LimitStamp) {
	lock := m.findLiveLock(name)
	if lock == none || m.locks.At(lock).mode != Counted {
		return
	}
	ext := m.locks.At(lock).ext
	old := m.exts.At(ext).limit
	limit := old.under(s)
	if limit == old {
		return
	}
	first, hash, removed := m.exts.At(ext).firstWaiter, HashName(name), !s.Matches
	if removed {
		limit.value = m.lowestStatedLimit(first)
	}
	m.exts.Mut(&m.cow, ext).limit = limit
	delete(m.queues, lock) // rebuilt here, because removing many waits from its middle would take quadratic time
	for h := first; h != none; {
		a := m.acqs.At(h)
		next, w := a.lnext, m.waits.Mut(&m.cow, uint32(a.aux))
		m.queues.push(a)
		switch {
		case removed && w.stated == 0:
			m.removeWait(h, hash, ReasonNone, StatusNoLimit)
		case !limit.admitsWait(a.permits):
			m.removeWait(h, hash, ReasonNone, StatusOverLimit)
		case removed:
			w.stated = 0
		case old.source != fromSetting:
			w.stated = old.value
		}
		h = next
	}
	m.settle(lock)
}

// lowestStatedLimit returns the lowest limit that a wait of a queue has stated, or 0. No caller then gets more
// concurrency than it has asked for.
func (m *Machine) lowestStatedLimit(first uint32) (lowest uint32) {
	for h := first; h != none; h = m.acqs.At(h).lnext {
		if stated := m.waits.At(uint32(m.acqs.At(h).aux)).stated; stated != 0 && (lowest == 0 || stated < lowest) {
			lowest = stated
		}
	}
	return lowest
}

// overrideLimit applies KindSetLimit, which the logs of cluster versions 1 and 2 contain. The override lasts while the
// lock is in use.
func (m *Machine) overrideLimit(c *Command, res *Result) {
	if !m.acceptStamp(LimitStamp{}, res) || !m.serves(c.Name, HashName(c.Name), res) {
		return
	}
	lock := m.findLiveLock(c.Name)
	if lock != none {
		res.Mode = m.locks.At(lock).mode
	}
	if res.Mode != Counted {
		res.Status = StatusModeConflict
		return
	}
	x := m.exts.Mut(&m.cow, m.locks.At(lock).ext)
	for h := x.firstWaiter; h != none; h = m.acqs.At(h).lnext {
		res.Permits = max(res.Permits, m.acqs.At(h).permits)
	}
	res.Limit = x.limit.value
	if res.Permits > c.Limit { // that waiter would block the queue until its timeout
		res.Status = StatusPermitLimitMismatch
		return
	}
	x.limit = permitLimit{value: c.Limit, source: fromOverride}
	m.settle(lock)
	res.Permits = m.exts.At(m.locks.At(lock).ext).used
}
