package share

import (
	"slices"
	"time"

	"github.com/mortise-lock/mortise/proto/indexheap"
)

// maxRest bounds an account's rest (see Queue.LongWork), so that a process pause is not mistaken for the duration of an
// item.
const maxRest = 2 * time.Second

// maxSpareFlows bounds the memory of an empty Queue.
const maxSpareFlows = 64

// Queue divides work equally among the accounts that have items queued, and serves each account's items in FIFO order.
// This is start-time fair queueing (Goyal, Vin and Cheng, SIGCOMM 1996), which needs an item's work only after the item
// has been served. The zero value is ready to use. A Queue is not safe for concurrent use.
type Queue[T any] struct {
	// If LongWork is not 0, an item whose work is at least LongWork delays all further items of its account. This delay
	// is the account's rest. It is as long as the item took, which is estimated as the time from the Serve that served
	// the item to the next Serve. An account's long items thus take at most half of the server's time. The delay is
	// also at least RestPerWork for each unit of the item's work.
	LongWork    int
	RestPerWork time.Duration

	flows   map[string]*flow[T]
	ready   indexheap.Heap[*flow[T]]
	resting []*flow[T]
	spare   []*flow[T] // for reuse, because most accounts queue one item at a time
	clock   int64      // flow.served of the flow that was served last
	turns   uint64
	len     int
}

// flow holds the items of one account. An empty flow is removed only at its next turn, so that an account cannot erase
// the record of its past work by letting its flow become empty.
type flow[T any] struct {
	indexheap.Slot
	account string
	items   []T
	first   [1]T // the initial storage of items
	served  int64
	turn    uint64 // breaks ties in round-robin order
	// restUntil is 0 until the first call of Serve after restFrom.
	restFrom, restUntil, minRest time.Duration
}

// Len returns the number of queued items.
func (q *Queue[T]) Len() int { return q.len }

// Push appends an item to an account's items.
func (q *Queue[T]) Push(account string, item T) {
	f := q.flows[account]
	if f == nil {
		if q.flows == nil {
			q.flows = make(map[string]*flow[T])
		}
		f = q.newFlow(account)
		q.flows[account] = f
		q.schedule(f)
	}
	f.items = append(f.items, item)
	if cap(f.items) > 1 {
		clear(f.first[:]) // append has moved it
	}
	q.len++
}

func (q *Queue[T]) newFlow(account string) (f *flow[T]) {
	if last := len(q.spare) - 1; last >= 0 {
		f, q.spare = q.spare[last], q.spare[:last]
	} else {
		f = new(flow[T])
	}
	f.account, f.items = account, f.first[:0]
	return f
}

func (q *Queue[T]) removeFlow(f *flow[T]) {
	q.ready.Remove(f)
	delete(q.flows, f.account)
	*f = flow[T]{}
	if len(q.spare) < maxSpareFlows {
		q.spare = append(q.spare, f)
	}
}

func (q *Queue[T]) schedule(f *flow[T]) {
	q.turns++
	f.served, f.turn = max(f.served, q.clock), q.turns
	q.ready.Set(f)
}

// Serve calls serve on items until their work reaches the budget or no item is ready. An item remains its account's
// first item until serve reports that it is done. serve must not modify the queue. now is a monotonic clock, which
// matters only with LongWork.
func (q *Queue[T]) Serve(now time.Duration, budget int, serve func(*T) (work int, done bool)) {
	q.resting = slices.DeleteFunc(q.resting, func(f *flow[T]) bool {
		if f.restUntil == 0 {
			f.restUntil = now + min(max(now-f.restFrom, f.minRest), maxRest)
		}
		if f.restUntil <= now {
			q.schedule(f)
		}
		return f.restUntil <= now
	})
	for len(q.ready) > 0 && budget > 0 {
		f := q.ready[0]
		q.clock = f.served
		if len(f.items) == 0 {
			q.removeFlow(f)
			continue
		}
		work, done := serve(&f.items[0])
		if done {
			clear(f.items[:1])
			f.items = f.items[1:]
			q.len--
		}
		q.turns++
		budget, f.served, f.turn = budget-work, f.served+int64(work), q.turns
		if q.LongWork == 0 || work < q.LongWork {
			q.ready.Set(f)
			continue
		}
		q.ready.Remove(f)
		f.restFrom, f.restUntil, f.minRest = now, 0, time.Duration(work)*q.RestPerWork
		q.resting = append(q.resting, f)
	}
}

// Next returns the time, not before now, at which Serve must be called next. ok is false if there is no need.
func (q *Queue[T]) Next(now time.Duration) (at time.Duration, ok bool) {
	ready := q.len
	for _, f := range q.resting {
		ready -= len(f.items)
		if !ok || f.restUntil < at {
			at, ok = f.restUntil, true
		}
	}
	if ready > 0 {
		return now, true
	}
	return max(at, now), ok
}

// DeleteFunc removes the items for which del returns true. The order of the calls of del depends only on the queue's
// history.
func (q *Queue[T]) DeleteFunc(del func(*T) bool) {
	for _, f := range slices.Concat(q.ready, q.resting) {
		q.len -= len(f.items)
		f.items = slices.DeleteFunc(f.items, func(item T) bool { return del(&item) })
		q.len += len(f.items)
	}
}

func (f *flow[T]) Before(g *flow[T]) bool {
	return f.served < g.served || f.served == g.served && f.turn < g.turn
}
