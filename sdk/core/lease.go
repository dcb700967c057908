package core

import "slices"

// A Lease is the holds and waits with one tag. They expire together, so a renewal also covers the members that join
// later.
type Lease struct {
	// Owner is for the caller's use.
	Owner any

	s       *Session
	tag     string // empty unless it is in leaseTable.tagged
	members []*Acquire
	// sum is the sum of the members' seqs, and maxSeq is an upper bound on those seqs.
	sum, maxSeq uint64

	end Time // of the latest renewal's lease, or 0
	// timer fires when the renewal is overdue, and again at the deadline.
	timer timer

	item
	nextNamingAt Time // see renewer.nameOmitted

	received       bool // a reply had the tag since the previous round of renewals
	hasUndelivered bool // a member may be in phaseGranted
	hasSuspended   bool // a member may be in phaseSuspended
}

// leaseTable holds the acquires. Each is a member of exactly one Lease until it has ended.
type leaseTable struct {
	s      *Session
	byTag  map[string]*Lease
	tagged []*Lease // the values of byTag, in the order of their creation
	// affected has the holds that must be renewed by name (H6), and untagged the acquires that need no renewal. No
	// renewal extends these two Leases.
	affected, untagged Lease
}

func (t *leaseTable) init(s *Session) { t.s, t.byTag = s, map[string]*Lease{} }

// received returns the Lease of a tag in a reply.
func (t *leaseTable) received(tag string) *Lease {
	l := t.byTag[tag]
	if l == nil {
		l = &Lease{s: t.s, tag: tag}
		l.timer.owner = l
		t.byTag[tag], t.tagged = l, append(t.tagged, l)
	}
	l.received = true
	return l
}

func (t *leaseTable) all() []*Lease {
	return append(slices.Clip(t.tagged), &t.affected, &t.untagged)
}

func (t *leaseTable) len() (n int) {
	for _, l := range t.all() {
		n += len(l.members)
	}
	return n
}

// empty reports whether the table has no acquire. It runs in every step, so it does not allocate.
func (t *leaseTable) empty() bool {
	return len(t.untagged.members)+len(t.affected.members) == 0 &&
		!slices.ContainsFunc(t.tagged, func(l *Lease) bool { return len(l.members) > 0 })
}

// beginRound marks the tags that need a renewal as missing (H5), and forgets the unused tags.
func (t *leaseTable) beginRound() {
	t.tagged = slices.DeleteFunc(t.tagged, func(l *Lease) bool {
		unused := len(l.members) == 0 && !l.received
		if unused {
			delete(t.byTag, l.tag)
			t.s.timers.set(&l.timer, 0)
		}
		l.missingSince, l.received = earlier(l.missingSince, t.s.now), false
		return unused
	})
}

// idle reports whether the session has nothing to renew.
func (t *leaseTable) idle() bool { return len(t.tagged)+len(t.affected.members) == 0 }

// missing returns the items that await a result. The affected holds count as one item, which comes first.
func (t *leaseTable) missing() (items []*Lease) {
	if len(t.affected.members) > 0 {
		items = append(items, &t.affected)
	}
	for i, l := range t.tagged {
		if l.missing() {
			items = append(slices.Grow(items, len(t.tagged)-i), l) // a round makes all tags missing
		}
	}
	return items
}

// members returns all acquires in a new slice.
func (t *leaseTable) members() (acquires []*Acquire) {
	for _, l := range t.all() {
		acquires = append(acquires, l.members...)
	}
	return acquires
}

// bySeq returns all acquires.
func (t *leaseTable) bySeq() map[uint64]*Acquire {
	known := map[uint64]*Acquire{}
	for _, l := range t.all() {
		for _, a := range l.members {
			known[a.seq] = a
		}
	}
	return known
}

// join moves the acquire to a Lease, or to none.
func (a *Acquire) join(to *Lease) {
	if from := a.lease; from != nil {
		last := len(from.members) - 1
		from.members[a.index] = from.members[last]
		from.members[a.index].index = a.index
		from.members = slices.Delete(from.members, last, last+1)
		from.sum -= a.seq
	}
	a.lease = to
	if to != nil {
		a.index, to.members = int32(len(to.members)), append(to.members, a)
		to.sum, to.maxSeq = to.sum+a.seq, max(to.maxSeq, a.seq)
	}
}

// sumBelow returns the sum of the members' seqs that are below a bound.
func (l *Lease) sumBelow(bound uint64) uint64 {
	if l.maxSeq < bound {
		return l.sum
	}
	var sum uint64
	for _, a := range l.members {
		if a.seq < bound {
			sum += a.seq
		}
	}
	return sum
}

// extend applies a renewal (K6), and delivers the grants that were waiting for the renewal. Holds whose deadline had
// passed are suspended or no longer members (H4, K2).
func (l *Lease) extend(end Time) {
	s := l.s
	if end <= l.end {
		return
	}
	l.end = end
	s.out.Extensions = append(s.out.Extensions, Extension{l, end - s.cfg.margin()})
	s.timers.set(&l.timer, max(end-s.cfg.warningReserve(), 1))
	if !l.hasUndelivered {
		return
	}
	l.hasUndelivered = false
	for _, a := range slices.Clone(l.members) {
		if a.phase == phaseGranted {
			a.retryDelivery()
		}
	}
}

func (l *Lease) onTimer() {
	s := l.s
	if deadline := l.end - s.cfg.margin(); s.now < deadline {
		s.timers.set(&l.timer, deadline)
		if l.missing() {
			s.out.Late += len(l.members)
		}
	}
	for _, a := range slices.Clone(l.members) {
		if a.phase == phaseHeld {
			a.checkLease()
		}
	}
}
