package shard

// CountedLock summarizes a counted lock in use.
type CountedLock struct {
	Name string
	// Permits is the number of permits in use.
	Permits, Waiters uint32
	limit            permitLimit
}

// Follows reports whether a KindApplyLimit with the stamp would leave the lock unchanged.
func (l CountedLock) Follows(s LimitStamp) bool { return l.limit.under(s) == l.limit }

// OverriddenLimit is as in LockView.
func (l CountedLock) OverriddenLimit() uint32 { return l.limit.overridden() }

func (p permitLimit) overridden() uint32 {
	if p.stated == p.value {
		return 0
	}
	return p.stated
}

// CountedScan is the position of an incremental scan of the counted locks. The zero value is the start. A scan visits
// each lock that is in use throughout, including frozen locks, exactly once.
type CountedScan struct{ scanned uint32 }

// ScanCounted advances x by up to limit records, or until visit returns false, and reports whether the scan is
// complete. All calls for x must use the same machine.
func (m *Machine) ScanCounted(x *CountedScan, limit int, visit func(CountedLock) bool) (done bool) {
	for ; x.scanned+1 < m.exts.End() && limit > 0; limit-- {
		x.scanned++
		e := m.exts.At(x.scanned)
		if e.limit == (permitLimit{}) {
			continue
		}
		if !visit(CountedLock{string(m.nameOf(m.locks.At(e.lock))), e.used, e.waiters, e.limit}) {
			break
		}
	}
	return x.scanned+1 >= m.exts.End()
}
