// Package lease tracks the deadlines of one shard's registrations in the memory of the shard's leader. It is
// pure: the caller supplies the time and proposes the expiries. All durations are in nanoseconds.
//
// A registration is in one of three states. It is armed while the table waits for its deadline. It is expiring from the
// time that the table reports it as overdue, while the caller's proposal to expire it is in flight. It is idle if its
// deadline passed while it protected no lock. An idle registration does not expire.
//
// # Invariants
//
//	L1  Renew, Activate, Extend and Shift only raise deadlines. Grant, Inherit and Cap may lower deadlines, and
//	    are used only when a term or a registration starts.
//	L2  The heap and the map hold the same registrations. A heap key is never later
//	    than the deadline, unless the registration is expiring or idle.
//	L3  Table.Expired reports an overdue registration once. The registration is reported again only after
//	    CancelExpiry, or after Suspend followed by Renew, Activate or Extend.
//
// The heap is updated lazily, when an outdated key reaches the top. A renewal therefore costs one map access, and each
// registration costs one heap operation per TTL.
package lease

import (
	"cmp"
	"math"
	"slices"

	"github.com/mortise-lock/mortise/proto/indexheap"
	"github.com/mortise-lock/mortise/shard"
)

// Time is a point on the leader's monotonic clock, in nanoseconds.
type Time = int64

// Table holds the deadlines of one shard for one leader term. It is not safe for concurrent use.
type Table struct {
	entries map[shard.Registration]*entry
	heap    indexheap.Heap[*entry]
	// shift is the total length of all process pauses. Stored times have it subtracted, which makes Shift O(1).
	shift int64
}

type entry struct {
	indexheap.Slot
	reg      shard.Registration
	ttl      int64
	deadline Time
	renewed  Time // time of the last Renew; the constant never before the first one
	key      Time // heap key; math.MaxInt64 while expiring or idle
	expiring bool
	// inherited is set from Inherit until the first Renew or Activate.
	inherited bool
}

func (e *entry) idle() bool { return e.key == math.MaxInt64 && !e.expiring }

const never = math.MinInt64

// NewTable returns an empty table with capacity for size registrations.
func NewTable(size int) *Table {
	return &Table{entries: make(map[shard.Registration]*entry, size), heap: make([]*entry, 0, size)}
}

// Len is the number of registrations.
func (t *Table) Len() int { return len(t.heap) }

// Grant adds or resets a registration, with a deadline one TTL from now. It does not count as a renewal.
func (t *Table) Grant(reg shard.Registration, ttl int64, now Time) {
	now -= t.shift
	if e := t.entries[reg]; e != nil {
		e.ttl, e.deadline, e.renewed, e.expiring = ttl, now+ttl, never, false
		t.setKey(e, e.deadline)
		return
	}
	e := &entry{reg: reg, ttl: ttl, deadline: now + ttl, renewed: never, key: now + ttl}

	t.entries[reg] = e
	t.heap.Set(e)
}

// Inherit is like Grant for a registration of an earlier term; see [Table.Inherited].
func (t *Table) Inherit(reg shard.Registration, ttl int64, now Time) {
	t.Grant(reg, ttl, now)
	t.entries[reg].inherited = true
}

// Cap lowers the deadline to at most now+remaining. A new leader uses it to restore a lease checkpoint.
func (t *Table) Cap(reg shard.Registration, remaining int64, now Time) {
	e := t.entries[reg]
	if e == nil {
		return
	}
	if d := now - t.shift + max(remaining, 0); d < e.deadline {
		e.deadline = d
		t.setKey(e, d)
	}
}

// Extend raises the deadline to at least now+min(remaining, TTL). A migration's destination uses it to honour the lease
// that remained at the source.
func (t *Table) Extend(reg shard.Registration, remaining int64, now Time) {
	if e := t.entries[reg]; e != nil {
		e.deadline = max(e.deadline, now-t.shift+min(remaining, e.ttl))
		t.arm(e)
	}
}

// Activate is called when an acquire gives a registration its first hold or wait. It raises the deadline to one TTL
// after proposedAt, the time at which the acquire was proposed.
func (t *Table) Activate(reg shard.Registration, proposedAt Time) {
	e := t.entries[reg]
	if e == nil {
		return
	}
	e.deadline, e.inherited = max(e.deadline, proposedAt-t.shift+e.ttl), false
	t.arm(e)
}

// Suspend changes an expiring registration to idle. The caller uses it when [Table.Expired] reports a registration that
// protects no lock and therefore need not end. An idle registration stays in the table but cannot expire.
func (t *Table) Suspend(reg shard.Registration) {
	if e := t.entries[reg]; e != nil {
		e.expiring = false
	}
}

// Idle reports whether the registration is exempt from expiry because of [Table.Suspend].
func (t *Table) Idle(reg shard.Registration) bool {
	e := t.entries[reg]
	return e != nil && e.idle()
}

// arm makes an idle entry subject to expiry again.
func (t *Table) arm(e *entry) {
	if e.idle() {
		t.setKey(e, e.deadline)
	}
}

// Renew raises the deadline to one TTL from now. It returns false if the registration is unknown.
func (t *Table) Renew(reg shard.Registration, now Time) bool {
	e := t.entries[reg]
	if e == nil {
		return false
	}
	now -= t.shift
	e.deadline = max(e.deadline, now+e.ttl)
	e.renewed, e.inherited = max(e.renewed, now), false
	t.arm(e)
	return true
}

// Expired marks overdue registrations as expiring and appends them to dst, the longest overdue first. The limit bounds
// their number.
func (t *Table) Expired(now Time, limit int, dst []shard.Registration) []shard.Registration {
	now -= t.shift
	for limit > 0 && len(t.heap) > 0 && t.heap[0].key <= now {
		e := t.heap[0]
		if e.deadline > now {
			t.setKey(e, e.deadline)
			continue
		}
		e.expiring = true
		t.setKey(e, math.MaxInt64)
		dst = append(dst, e.reg)
		limit--
	}
	return dst
}

// CancelExpiry clears the expiring mark after the proposed expiry had no effect.
func (t *Table) CancelExpiry(reg shard.Registration) {
	if e := t.entries[reg]; e != nil && e.expiring {
		e.expiring = false
		t.setKey(e, e.deadline)
	}
}

// Expiring reports whether an expiry of reg is in flight. If so, its renewals must not be acknowledged.
func (t *Table) Expiring(reg shard.Registration) bool {
	e := t.entries[reg]
	return e != nil && e.expiring
}

// Remaining returns the time until the deadline, clamped to [0, TTL]; ok is false if reg is unknown. It is 0
// for an expiring registration, because a late renewal raises the deadline but cannot stop the expiry.
func (t *Table) Remaining(reg shard.Registration, now Time) (remaining int64, ok bool) {
	e := t.entries[reg]
	if e == nil {
		return 0, false
	}
	if e.expiring {
		return 0, true
	}
	return min(max(e.deadline-(now-t.shift), 0), e.ttl), true
}

// Shift extends all deadlines by d, the length of a process pause.
func (t *Table) Shift(d int64) {
	if d > 0 {
		t.shift += d
	}
}

// Next returns a lower bound on the earliest deadline, or false if no registration can expire.
func (t *Table) Next() (Time, bool) {
	if len(t.heap) == 0 || t.heap[0].key == math.MaxInt64 {
		return 0, false
	}
	return t.heap[0].key + t.shift, true
}

// Forget removes a registration that has ended.
func (t *Table) Forget(reg shard.Registration) {
	if e := t.entries[reg]; e != nil {
		delete(t.entries, reg)
		t.heap.Remove(e)
	}
}

// Remainder is the remaining lease time of a registration.
type Remainder struct {
	Registration shard.Registration
	Remaining    int64
}

// Late returns the leases that were last renewed more than maxAge or a third of their TTL ago, ordered by registration.
func (t *Table) Late(now Time, maxAge int64) []Remainder {
	return t.remainders(now, func(e *entry) bool {
		return e.renewed == never || now-t.shift-e.renewed > min(e.ttl/3, maxAge)
	})
}

// Inherited returns the leases that were neither renewed nor activated since [Table.Inherit], ordered by registration.
func (t *Table) Inherited(now Time) []Remainder {
	return t.remainders(now, func(e *entry) bool { return e.inherited })
}

// remainders disregards an expiry in flight, unlike Remaining, because a renewal is acknowledged if that has no effect.
func (t *Table) remainders(now Time, include func(*entry) bool) []Remainder {
	now -= t.shift
	var s []Remainder
	for _, e := range t.heap {
		if include(e) {
			s = append(s, Remainder{e.reg, max(e.deadline-now, 0)})
		}
	}
	slices.SortFunc(s, func(a, b Remainder) int { return cmp.Compare(a.Registration, b.Registration) })
	return s
}

func (t *Table) setKey(e *entry, key Time) {
	e.key = key
	t.heap.Set(e)
}

// Before breaks ties by registration, for determinism.
func (e *entry) Before(f *entry) bool { return e.key < f.key || e.key == f.key && e.reg < f.reg }
