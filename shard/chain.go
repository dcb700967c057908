package shard

import "github.com/mortise-lock/mortise/shard/internal/slab"

// chain selects the handles through which the records of a slab form doubly linked lists.
type chain[T any] func(*T) (prev, next *uint32)

var (
	registrationChain chain[regRec]    = func(r *regRec) (_, _ *uint32) { return &r.prev, &r.next }
	tombstoneChain    chain[tombstone] = func(e *tombstone) (_, _ *uint32) { return &e.prev, &e.next }
	// An acquire is in a list of its registration, and also in one of its lock or in that of the cached results.
	acquireChain chain[acqRec] = func(a *acqRec) (_, _ *uint32) { return &a.prev, &a.next }
	lockChain    chain[acqRec] = func(a *acqRec) (_, _ *uint32) { return &a.lprev, &a.lnext }
)

// push appends record h to the list that has the given ends.
func (links chain[T]) push(s *slab.Slab[T], cow *slab.COW, head, tail *uint32, h uint32) {
	prev, next := links(s.Mut(cow, h))
	*prev, *next = *tail, none
	if *tail != none {
		_, head = links(s.Mut(cow, *tail))
	}
	*head, *tail = h, h
}

// remove unlinks record h from the list that has the given ends. It does not change that record.
func (links chain[T]) remove(s *slab.Slab[T], cow *slab.COW, head, tail *uint32, h uint32) {
	prev, next := links(s.At(h))
	if *prev != none {
		_, head = links(s.Mut(cow, *prev))
	}
	if *next != none {
		tail, _ = links(s.Mut(cow, *next))
	}
	*head, *tail = *next, *prev
}
