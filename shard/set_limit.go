package shard

// setLimit changes the limit of a counted lock in use. The limit then overrides that of new acquires, because clients
// cannot all be reconfigured at the same moment. It ends no hold, so the permits in use may exceed a lowered limit.
func (m *Machine) setLimit(c *Command, res *Result) {
	if !m.serves(c.Name, HashName(c.Name), res) {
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
	res.Limit = x.limit
	if res.Permits > c.Limit { // that waiter would block the queue until its timeout
		res.Status = StatusPermitLimitMismatch
		return
	}
	x.limit, x.limitSet = c.Limit, true
	m.settle(lock)
	res.Permits = m.exts.At(m.locks.At(lock).ext).used
}

// acceptsLimit reports whether a counted acquire is compatible with the limit of a lock in use.
func (x *lockExt) acceptsLimit(c *Command) bool {
	if x.limitSet {
		return c.Permits <= x.limit
	}
	return c.Limit == x.limit
}
