// Package lease tracks the deadlines of one shard's registrations in the memory of the shard's leader. It is
// pure: the caller supplies the time and proposes the expiries. All durations are in nanoseconds.
//
// # Invariants
//
//	L1  Renew, Activate, Extend and Shift only raise deadlines. Grant and Cap may lower
//	    them, and are used only when a term or a registration starts.
//	L2  The heap and the map hold the same registrations. A heap key is never later
//	    than the deadline, unless the registration is expiring or idle.
//	L3  Expired returns a registration once. It does so again only after CancelExpiry,
//	    or after Suspend followed by Renew, Activate or Extend.
//
// The heap is updated lazily, when an outdated key reaches the top. A renewal therefore costs one map access,
// and a registration one heap operation per TTL.
package lease

import (
	"cmp"
	"container/heap"
	"math"
	"slices"

	"github.com/mortise-lock/mortise/shard"
)

// Time is a point on the leader's monotonic clock, in nanoseconds.
type Time = int64

// Table holds the deadlines of one shard for one leader term. It is not safe for concurrent use.
type Table struct {
	entries map[shard.Registration]*entry
	heap    entryHeap
	// shift is the total length of all process pauses. Stored times have it subtracted, which makes Shift O(1).
	shift int64
}

type entry struct {
	reg      shard.Registration
	ttl      int64
	deadline Time
	renewed  Time // time of the last Renew, or never
	key      Time // heap key; math.MaxInt64 while expiring or idle
	pos      int  // index in the heap
	expiring bool
	// recorded is set if Checkpoint may have written the deadline to the log since the last Renew.
	recorded bool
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
	heap.Push(&t.heap, e)
}

// Cap lowers the deadline to at most now+left. A new leader uses it to restore a lease checkpoint.
func (t *Table) Cap(reg shard.Registration, left int64, now Time) {
	e := t.entries[reg]
	if e == nil {
		return
	}
	if d := now - t.shift + max(left, 0); d < e.deadline {
		e.deadline = d
		t.setKey(e, d)
	}
}

// Extend raises the deadline to at least now+min(left, TTL). A migration's destination uses it to honour the
// lease that remained at the source.
func (t *Table) Extend(reg shard.Registration, left int64, now Time) {
	if e := t.entries[reg]; e != nil {
		e.deadline = max(e.deadline, now-t.shift+min(left, e.ttl))
		t.arm(e)
	}
}

// Activate raises the deadline of a registration that became non-empty to a full
// TTL from the time at which the acquire was proposed. While the result of Checkpoint
// is in flight (recording), a deadline that it contains stays unchanged.
func (t *Table) Activate(reg shard.Registration, proposed Time, recording bool) {
	e := t.entries[reg]
	if e == nil {
		return
	}
	if e.recorded = e.recorded && recording; !e.recorded {
		e.deadline = max(e.deadline, proposed-t.shift+e.ttl)
	}
	t.arm(e)
}

// Suspend makes a registration that Expired returned idle instead of expiring.
func (t *Table) Suspend(reg shard.Registration) {
	if e := t.entries[reg]; e != nil {
		e.expiring, e.recorded = false, false
	}
}

// Idle reports whether the registration is suspended.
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
	e.renewed, e.recorded = max(e.renewed, now), false
	t.arm(e)
	return true
}

// Expired appends at most limit registrations whose deadline has passed to dst, the
// longest overdue first, and marks them as expiring.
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
func (t *Table) Remaining(reg shard.Registration, now Time) (left int64, ok bool) {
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
		heap.Remove(&t.heap, e.pos)
	}
}

// Left is the remaining lease time of a registration.
type Left struct {
	Registration shard.Registration
	Left         int64
}

// Checkpoint returns the remaining times, ordered by registration, of the registrations that include accepts
// and that were not renewed within a third of their TTL. It marks them as recorded; see Activate.
func (t *Table) Checkpoint(now Time, include func(shard.Registration) bool) []Left {
	now -= t.shift
	var s []Left
	for _, e := range t.heap {
		if (e.renewed == never || now-e.renewed > e.ttl/3) && include(e.reg) {
			e.recorded = true
			s = append(s, Left{e.reg, max(e.deadline-now, 0)})
		}
	}
	slices.SortFunc(s, func(a, b Left) int { return cmp.Compare(a.Registration, b.Registration) })
	return s
}

func (t *Table) setKey(e *entry, key Time) {
	e.key = key
	heap.Fix(&t.heap, e.pos)
}

// entryHeap implements heap.Interface. Ties are broken by registration, for determinism.
type entryHeap []*entry

func (h entryHeap) Len() int { return len(h) }

func (h entryHeap) Less(i, j int) bool {
	return h[i].key < h[j].key || h[i].key == h[j].key && h[i].reg < h[j].reg
}

func (h entryHeap) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].pos, h[j].pos = i, j
}

func (h *entryHeap) Push(x any) {
	x.(*entry).pos = len(*h)
	*h = append(*h, x.(*entry))
}

func (h *entryHeap) Pop() any {
	e := (*h)[len(*h)-1]
	*h = slices.Delete(*h, len(*h)-1, len(*h))
	return e
}
