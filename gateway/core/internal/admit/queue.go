package admit

import (
	"github.com/mortise-lock/mortise/internal/tenancy/share"
	"github.com/mortise-lock/mortise/proto/indexheap"
)

// Class orders the requests of a Queue.
type Class uint8

const (
	// Started work frees a lock, or continues an acquire that may already hold or wait.
	Started Class = iota
	// New work is everything else.
	New
	classes
)

// newWorkPeriod gives New work every fourth turn while Started work waits too. An acquire causes at most a cancel and
// a release, so Started work keeps up, and a flood of releases cannot starve acquires.
const newWorkPeriod = 4

// Queue holds the requests that exceed a node's Limit. It orders them by class, then by account, then by age.
//
// The account with the fewest requests in flight goes first, and equal accounts take turns. Accounts divide the limit
// by the rule of package share, so an account with little traffic usually finds room at once (G15).
type Queue[T any] struct {
	Limit Limit

	inFlight int64
	accounts map[string]int64 // the requests in flight of each account that has any
	lanes    map[laneKey]*lane[T]
	ready    [classes]indexheap.Heap[*lane[T]]
	waiting  int
	arrivals uint64 // numbers the lanes' turns
	admitted uint64
}

type laneKey struct {
	account string
	class   Class
}

// A lane has the waiters of one account and class. It exists while it has any.
type lane[T any] struct {
	indexheap.Slot
	laneKey
	waiters  indexheap.Heap[*Waiter[T]]
	inFlight int64 // of the account, in both classes
	turn     uint64
}

func (l *lane[T]) Before(m *lane[T]) bool {
	return l.inFlight < m.inFlight || l.inFlight == m.inFlight && l.turn < m.turn
}

// A Waiter is a request in a Queue.
type Waiter[T any] struct {
	indexheap.Slot
	Item T

	lane *lane[T]
	seq  uint64
}

// Before implements indexheap.Item.
func (w *Waiter[T]) Before(v *Waiter[T]) bool { return w.seq < v.seq }

// NewQueue returns an empty Queue.
func NewQueue[T any]() *Queue[T] {
	return &Queue[T]{accounts: map[string]int64{}, lanes: map[laneKey]*lane[T]{}}
}

// Waiting returns the number of waiters.
func (q *Queue[T]) Waiting() int { return q.waiting }

// InFlight returns the number of requests that have been admitted and are not done.
func (q *Queue[T]) InFlight() int { return int(q.inFlight) }

// TryAdmit admits a request of an account if nothing waits and the account has room.
func (q *Queue[T]) TryAdmit(account string) bool {
	if q.waiting > 0 || !q.hasRoom(q.accounts[account]) {
		return false
	}
	q.count(account, 1)
	return true
}

// hasRoom reports whether an account that has own requests in flight may add another.
//
// A limit can shrink far below the requests in flight, and slow requests such as listings then exceed it for seconds.
// Each account may therefore always use half of an equal part of the limit (TestSlowListingsLeaveRoom).
func (q *Queue[T]) hasRoom(own int64) bool {
	limit, accounts := int64(q.Limit.Size()), int64(len(q.accounts))
	if own == 0 {
		accounts++
	}
	return share.Admits(own, 1, limit-q.inFlight) || 2*(own+1)*accounts <= limit
}

// Push adds a waiter. seq is its age: the waiters of one account and class go in ascending order of seq.
func (q *Queue[T]) Push(item T, account string, class Class, seq uint64) *Waiter[T] {
	key := laneKey{account, class}
	l := q.lanes[key]
	if l == nil {
		q.arrivals++
		l = &lane[T]{laneKey: key, inFlight: q.accounts[account], turn: q.arrivals}
		q.lanes[key] = l
		q.ready[class].Set(l)
	}
	w := &Waiter[T]{Item: item, lane: l, seq: seq}
	l.waiters.Set(w)
	q.waiting++
	return w
}

// Next returns the waiter whose turn it is, or nil if there is none or no room. The caller must pass the waiter to
// Admit or Remove.
func (q *Queue[T]) Next() *Waiter[T] {
	order := [classes]Class{Started, New}
	if q.admitted%newWorkPeriod == newWorkPeriod-1 {
		order = [classes]Class{New, Started}
	}
	for _, class := range order {
		if ready := q.ready[class]; len(ready) > 0 && q.hasRoom(ready[0].inFlight) {
			return ready[0].waiters[0]
		}
	}
	return nil
}

// Admit removes a waiter, and counts its request as in flight.
func (q *Queue[T]) Admit(w *Waiter[T]) {
	q.admitted++
	q.arrivals++
	w.lane.turn = q.arrivals
	q.count(w.lane.account, 1)
	q.Remove(w)
}

// Remove drops a waiter. Its account keeps its turn.
func (q *Queue[T]) Remove(w *Waiter[T]) {
	l := w.lane
	l.waiters.Remove(w)
	q.waiting--
	if len(l.waiters) == 0 {
		q.ready[l.class].Remove(l)
		delete(q.lanes, l.laneKey)
	}
}

// Done ends an admitted request of an account.
func (q *Queue[T]) Done(account string) { q.count(account, -1) }

func (q *Queue[T]) count(account string, delta int64) {
	q.inFlight += delta
	if own := q.accounts[account] + delta; own > 0 {
		q.accounts[account] = own
	} else {
		delete(q.accounts, account)
	}
	if q.waiting == 0 {
		return
	}
	for class := range classes {
		if l := q.lanes[laneKey{account, class}]; l != nil {
			l.inFlight += delta
			q.ready[class].Set(l)
		}
	}
}
