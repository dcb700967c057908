package sim

import "math/bits"

// handler is the target of an event. arg is the value given to [queue.push]. It is usually the process's
// incarnation number, with which the handler ignores events scheduled before a restart.
type handler interface{ fire(arg uint64) }

// event is a scheduled call of a handler. Events with equal times fire in scheduling order.
type event struct {
	at  Time
	seq uint64
	h   handler
	arg uint64
}

// before returns 1 if e fires before o, and 0 otherwise. It compares (at, seq) as one 128-bit number, because a
// branch on the result would be unpredictable.
func (e *event) before(o *event) int {
	_, borrow := bits.Sub64(e.seq, o.seq, 0)
	_, borrow = bits.Sub64(uint64(e.at), uint64(o.at), borrow)
	return int(borrow)
}

// queue is a min-heap of events. It stores values, so push allocates only to grow the slice.
type queue struct {
	heap []event
	seq  uint64
}

func (q *queue) push(at Time, h handler, arg uint64) {
	q.seq++
	q.heap = append(q.heap, event{})
	q.siftUp(len(q.heap)-1, &event{at, q.seq, h, arg})
}

// siftUp stores e at the vacant position i or at one of its ancestors.
func (q *queue) siftUp(i int, e *event) {
	h := q.heap
	for ; i > 0 && e.before(&h[(i-1)/2]) == 1; i = (i - 1) / 2 {
		h[i] = h[(i-1)/2]
	}
	h[i] = *e
}

// pop removes the first event. It moves the vacancy down to a leaf before it inserts the last event there, which
// halves the comparisons (Floyd's bottom-up method).
func (q *queue) pop() event {
	h, last := q.heap, len(q.heap)-1
	top, moved := h[0], h[last]
	i := 0
	for c := 1; c < last; c = 2*i + 1 {
		c += h[c+1].before(&h[c])
		h[i], i = h[c], c
	}
	q.siftUp(i, &moved)
	h[last] = event{}
	q.heap = h[:last]
	return top
}

// funcHandler adapts a function to the handler interface.
type funcHandler func()

func (f funcHandler) fire(uint64) { f() }
