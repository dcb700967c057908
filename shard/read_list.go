package shard

import (
	"bytes"
	"cmp"
	"container/heap"
	"maps"
	"math"
	"slices"
)

// Order is the order of a Listing. Its values are those of ListOrder in lock.proto.
type Order uint8

// The orders. Locks of equal rank are sorted by name.
const (
	ByName Order = iota
	// ByAge compares the wall-clock times of the oldest grants. HeldFor would not be comparable between shards, whose
	// clocks do not advance during a failover.
	ByAge
	ByWaiters
)

// Listing is an incremental scan for one page of locks with a prefix. Locks created or freed during the scan may be
// missed.
//
// A scan in name order starts at the first name of its page and stops after the last name, so all pages together visit
// each lock with the prefix about once. A scan in another order visits all locks with the prefix.
type Listing struct {
	// WithWaiters restricts the scan to the locks that have waiters. Set it before the first scan.
	WithWaiters bool
	// Awaited has the names that count as having waiters, because clients wait for them outside their queues.
	Awaited map[string]bool
	// Session, if set, likewise restricts it to the locks that the session holds or waits for.
	Session *SessionID
	// ReservedBy, if not 0, restricts it to the locks with a running reservation or minimum hold of that owner.
	ReservedBy Owner
	// Order selects which locks come first. Only ByName has further pages.
	Order Order

	prefix []byte
	after  []byte // a scan of the ordered index advances it
	max    int

	source     listSource
	candidates []uint32 // for fromCandidates: the lock records that are left to visit
	next       uint32   // for fromTable: the next lock record to visit
	scanned    int
	top        listedHeap
	more       bool
}

// listSource is where a Listing finds its locks.
type listSource uint8

const (
	notStarted listSource = iota
	fromIndex
	// fromCandidates serves a filter that few locks match. A scan of the index would have to skip all other locks.
	fromCandidates
	// fromTable serves a scan that must visit most locks in any case. The table is several times faster to read in the
	// order of its records than in the order of names.
	fromTable
)

const (
	// maxCandidates bounds the locks of fromCandidates, because every page visits all of them.
	maxCandidates = 4096
	// minTableShare is the percentage of the locks from which fromTable is faster than fromIndex.
	minTableShare = 20
	// placeCost is the work of inserting a lock into the ordered index, in visited records.
	placeCost = 8
)

// listedLock is a lock's position in a listing.
type listedLock struct {
	rank int64
	name string
}

func (a listedLock) compare(b listedLock) int {
	return cmp.Or(cmp.Compare(a.rank, b.rank), cmp.Compare(a.name, b.name))
}

// precedes reports whether a sorts before the given lock. It does not copy the name.
func (a listedLock) precedes(rank int64, name []byte) bool {
	return a.rank < rank || a.rank == rank && a.name < string(name)
}

// rank returns a number that is lower for the locks that come first.
func (m *Machine) rank(l *lockRec, order Order) int64 {
	if order == ByName {
		return 0
	}
	switch v, _ := m.logicalLock(l); {
	case order == ByWaiters:
		return -int64(v.waiters)
	case v.holder == none:
		return math.MaxInt64
	default:
		return m.acqs.At(v.holder).aux
	}
}

// listedHeap is a max-heap, used to keep the first locks seen so far.
type listedHeap []listedLock

func (h listedHeap) Len() int           { return len(h) }
func (h listedHeap) Less(i, j int) bool { return h[i].compare(h[j]) > 0 }
func (h listedHeap) Swap(i, j int)      { h[i], h[j] = h[j], h[i] }
func (h *listedHeap) Push(x any)        { *h = append(*h, x.(listedLock)) }
func (h *listedHeap) Pop() any {
	x := (*h)[len(*h)-1]
	*h = (*h)[:len(*h)-1]
	return x
}

// NewListing returns a scan for the first pageSize locks, in name order, that have the prefix and sort after
// the given name. pageSize must be positive.
func NewListing(prefix, after string, pageSize int) *Listing {
	return &Listing{prefix: []byte(prefix), after: []byte(after), max: pageSize, next: 1}
}

// ScanListing advances x by about limit records and reports whether the scan is complete. All calls for x must use the
// same machine.
func (m *Machine) ScanListing(x *Listing, limit int) (done bool) {
	var reg uint32
	if x.Session != nil {
		var registered bool
		if reg, registered = m.regBySession[*x.Session]; !registered {
			return true
		}
	}
	end := x.scanned + limit
	if x.source == notStarted {
		x.source = m.chooseSource(x, reg)
	}
	switch x.source {
	case fromCandidates:
		for ; len(x.candidates) > 0 && x.scanned < end; x.candidates = x.candidates[1:] {
			m.visit(x, m.locks.At(x.candidates[0]), reg)
		}
		return len(x.candidates) == 0
	case fromTable:
		for ; x.next < m.locks.End() && x.scanned < end; x.next++ {
			m.visit(x, m.locks.At(x.next), reg)
		}
		return x.next >= m.locks.End()
	default:
		return m.scanIndex(x, reg, end)
	}
}

// chooseSource returns the cheapest source for x, and prepares it. reg is the slot of x.Session.
func (m *Machine) chooseSource(x *Listing, reg uint32) listSource {
	switch {
	case x.Session != nil && m.regs.At(reg).numHolds+m.regs.At(reg).numWaits <= maxCandidates:
		m.eachHoldAndWait(m.regs.At(reg), func(a *acqRec) { x.candidates = append(x.candidates, a.lock) })
	case x.WithWaiters && len(m.queues)+len(x.Awaited) <= maxCandidates:
		x.candidates = slices.Collect(maps.Keys(m.queues))
		for _, name := range slices.Sorted(maps.Keys(x.Awaited)) {
			if h := m.findLock(name); h != none {
				x.candidates = append(x.candidates, h)
			}
		}
	case x.Order != ByName && m.inNameOrder.Share(x.prefix) >= minTableShare:
		return fromTable
	default:
		x.scanned += placeCost * m.inNameOrder.Flush()
		return fromIndex
	}
	slices.Sort(x.candidates)
	x.candidates = slices.Compact(x.candidates)
	return fromCandidates
}

// scanIndex visits locks in name order until x.scanned reaches end, and reports whether the scan is complete.
func (m *Machine) scanIndex(x *Listing, reg uint32, end int) (done bool) {
	start := x.prefix
	if bytes.Compare(x.after, start) >= 0 {
		start = append(x.after, 0) // the successor of x.after
	}
	for h := range m.inNameOrder.From(start) {
		l := m.locks.At(h)
		if x.more && x.Order == ByName || !bytes.HasPrefix(m.nameOf(l), x.prefix) {
			break
		}
		m.visit(x, l, reg)
		if x.scanned >= end {
			x.after = append(x.after[:0], m.nameOf(l)...)
			return false
		}
	}
	return true
}

// visit adds a lock to the page of x, if it matches and is among the first locks so far.
func (m *Machine) visit(x *Listing, l *lockRec, reg uint32) {
	x.scanned++
	if l.length == 0 ||
		x.WithWaiters && (l.ext == none || m.exts.At(l.ext).waiters == 0) && !x.Awaited[string(m.nameOf(l))] {
		return
	}
	name := m.nameOf(l)
	if !bytes.HasPrefix(name, x.prefix) || bytes.Compare(name, x.after) <= 0 {
		return
	}
	full, rank := len(x.top) == x.max, m.rank(l, x.Order)
	beyondPage := full && x.top[0].precedes(rank, name)
	if beyondPage && x.more {
		return
	}
	v, inUse := m.logicalLock(l)
	if !inUse || !m.matchesOwner(x, &v) {
		return
	}
	if x.Session != nil {
		x.scanned += int(v.holders + v.waiters)
		if len(m.acquiresOf(reg, v.holder)) == 0 && len(m.acquiresOf(reg, v.waiter)) == 0 {
			return
		}
	}
	switch {
	case !full:
		heap.Push(&x.top, listedLock{rank, string(name)})
	case beyondPage:
		x.more = true
	default:
		x.more = true
		x.top[0] = listedLock{rank, string(name)}
		heap.Fix(&x.top, 0)
	}
}

// matchesOwner reports whether a lock satisfies x.ReservedBy.
func (m *Machine) matchesOwner(x *Listing, v *lockState) bool {
	if x.ReservedBy == 0 {
		return true
	}
	if r := m.runningReservation(v); r != nil {
		return r.owner == x.ReservedBy
	}
	if v.holder == none {
		return v.delay.minHold > 0 && v.delay.until > m.time && v.delay.owner == x.ReservedBy
	}
	a := m.acqs.At(v.holder)
	return a.at+m.optionsOf(v.holder).minHold > m.time && m.regs.At(a.reg).session.Owner() == x.ReservedBy
}

// Scanned returns the number of records that x has visited.
func (x *Listing) Scanned() int { return x.scanned }

// ListingPage returns the current state of the locks that the scan x found. Each has at most MaxHoldersShown
// holders, without their values, and no queue. If hasMore is true, x.After(lastName) scans for the next page. Locks
// freed during the scan are omitted, so even an empty page may have a successor. The page is sorted by name in every
// Order.
func (m *Machine) ListingPage(x *Listing) (locks []LockView, lastName string, hasMore bool) {
	names := make([]string, len(x.top))
	for i, l := range x.top {
		names[i] = l.name
	}
	slices.Sort(names)
	for _, name := range slices.Compact(names) { // a lock freed and recreated during the scan can appear twice
		lastName = name
		h := m.findLock(name)
		if h == none {
			continue
		}
		// The lock may have passed to another owner since the scan, and an admin may release whatever is listed.
		if v, inUse := m.logicalLock(m.locks.At(h)); inUse && m.matchesOwner(x, &v) {
			locks = append(locks, m.describeListed(name, m.locks.At(h), x.Session))
		}
	}
	return locks, lastName, x.more
}

// acquiresOf returns up to MaxHoldersShown acquires of a registration slot, from a lock's list of holds or of waits.
func (m *Machine) acquiresOf(reg, first uint32) (found []*acqRec) {
	for h := first; h != none && len(found) < MaxHoldersShown; h = m.acqs.At(h).lnext {
		if a := m.acqs.At(h); a.reg == reg {
			found = append(found, a)
		}
	}
	return found
}

// describeListed describes a lock of a page. For a session, it has the session's own waits, and its own holds, if any,
// instead of the first ones.
func (m *Machine) describeListed(name string, l *lockRec, session *SessionID) LockView {
	out := m.describe(name, l, listDetail)
	if session == nil {
		return out
	}
	reg, registered := m.regBySession[*session]
	if !registered {
		return out
	}
	v, _ := m.logicalLock(l)
	for i, a := range m.acquiresOf(reg, v.holder) {
		out.Holders = append(out.Holders[:i], m.holderView(a))
	}
	for _, a := range m.acquiresOf(reg, v.waiter) {
		out.Queue = append(out.Queue, m.waiterView(a))
	}
	return out
}

// After returns a new scan with the same filter and page size that starts after name.
func (x *Listing) After(name string) *Listing {
	next := NewListing(string(x.prefix), name, x.max)
	next.WithWaiters, next.Awaited, next.Session, next.ReservedBy = x.WithWaiters, x.Awaited, x.Session, x.ReservedBy
	return next
}

// List runs a Listing to completion and returns its page.
func (m *Machine) List(prefix, after string, max int) (locks []LockView, more bool) {
	if max <= 0 {
		return nil, false
	}
	x := NewListing(prefix, after, max)
	m.ScanListing(x, math.MaxInt)
	locks, _, more = m.ListingPage(x)
	return locks, more
}
