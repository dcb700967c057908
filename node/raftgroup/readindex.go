package raftgroup

import (
	"encoding/binary"
	"slices"

	"go.etcd.io/raft/v3"
)

// ReadQueue batches items of type T into ReadIndex rounds for one term of leadership. At most one round is in
// flight, and an item only joins a round that starts after it was added. A quiescent leader uses a round of beats
// instead. The zero value is ready to use.
type ReadQueue[T any] struct {
	next   []T
	urgent bool // Flush has requested a round for the queued items

	inflight []T
	id       uint64 // context of the round in flight, or 0
	deadline Time
	// attached is the round of beats that the items in flight wait for, or 0, and attachedIndex their read index.
	attached, attachedIndex uint64

	confirmed []confirmedRound[T]
	// lastSize is the number of items in the last released round. Renewals make rounds similar in size, so allocating
	// that many at once avoids most copying.
	lastSize int
}

type confirmedRound[T any] struct {
	index uint64
	items []T
}

// Add queues an item for the next round. That round is not due until Flush is called.
func (q *ReadQueue[T]) Add(item T) {
	if q.next == nil {
		q.next = make([]T, 0, q.lastSize)
	}
	q.next = append(q.next, item)
}

// Flush makes the next round due. It returns false if no items are queued.
func (q *ReadQueue[T]) Flush() bool {
	q.urgent = len(q.next) > 0
	return q.urgent
}

// Len returns the number of unconfirmed items.
func (q *ReadQueue[T]) Len() int { return len(q.next) + len(q.inflight) }

// Unconfirmed returns the unconfirmed items, oldest first.
func (q *ReadQueue[T]) Unconfirmed() []T { return slices.Concat(q.inflight, q.next) }

// Deadline returns the time at which the round in flight times out, or 0 if there is none.
func (q *ReadQueue[T]) Deadline() Time { return q.deadline }

// Idle reports whether no ReadIndex round is due or in flight.
func (q *ReadQueue[T]) Idle() bool { return q.id == 0 && !q.urgent }

// Attach makes the queued items wait for a round of beats that has not been sent yet, unless other items are in flight.
// index is the commit index.
func (q *ReadQueue[T]) Attach(round, index uint64) {
	if len(q.next) > 0 && len(q.inflight) == 0 {
		q.inflight, q.next, q.attached, q.attachedIndex = q.next, nil, round, index
	}
}

// ConfirmAttached confirms the attached items if a quorum has accepted their round or a later one (W23), and reports
// whether it did.
func (q *ReadQueue[T]) ConfirmAttached(g *Group) bool {
	if q.attached == 0 || g.Quiescence.confirmed < q.attached {
		return false
	}
	q.confirmed = append(q.confirmed, confirmedRound[T]{q.attachedIndex, q.inflight})
	q.inflight, q.attached = nil, 0
	return true
}

// Start starts a round if one is due, and reports whether it did. Attached items join the round, because beats stop
// when the leader wakes.
//
// Raft's heartbeats repeat an unconfirmed round, but only while the group has other members. The request is therefore
// repeated after an election timeout. It keeps its items and its context, so that a slow confirmation of the first
// request still counts.
func (q *ReadQueue[T]) Start(g *Group) bool {
	switch {
	case q.attached != 0 && (q.urgent || !g.Quiescence.active):
		q.next, q.attached = append(q.inflight, q.next...), 0
	case q.id != 0 && g.host.Now() >= q.deadline:
		q.request(g)
		return true
	case q.id != 0 || !q.urgent:
		return false
	}
	q.inflight, q.next, q.urgent = q.next, nil, false
	g.lastReadID++
	q.id = g.lastReadID
	q.request(g)
	return true
}

func (q *ReadQueue[T]) request(g *Group) {
	q.deadline = g.host.Now() + g.ElectionTimeout()
	g.Raft.ReadIndex(binary.LittleEndian.AppendUint64(nil, q.id))
}

// Confirm processes the read states of a Ready. It ignores duplicates and those of earlier terms.
func (q *ReadQueue[T]) Confirm(states []raft.ReadState) {
	for _, s := range states {
		if q.id != 0 && len(s.RequestCtx) == 8 && binary.LittleEndian.Uint64(s.RequestCtx) == q.id {
			q.confirmed = append(q.confirmed, confirmedRound[T]{s.Index, q.inflight})
			q.inflight, q.id, q.deadline = nil, 0, 0
		}
	}
}

// Release removes the confirmed items whose read index is at most the applied index and passes them to f, oldest first.
func (q *ReadQueue[T]) Release(applied uint64, f func(*T)) {
	for len(q.confirmed) > 0 && q.confirmed[0].index <= applied {
		items := q.confirmed[0].items
		q.confirmed, q.lastSize = q.confirmed[1:], len(items)
		for i := range items {
			f(&items[i])
		}
	}
}
