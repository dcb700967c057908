package core

import "github.com/mortise-lock/mortise/proto/indexheap"

// timerHeap has the acquires that have a timer, ordered by due time and then seq.
type timerHeap indexheap.Heap[*acquire]

func (a *acquire) Before(b *acquire) bool { return a.due < b.due || a.due == b.due && a.seq < b.seq }

// set starts or reschedules an acquire's timer. A time of 0 stops it.
func (h *timerHeap) set(a *acquire, due Time) {
	heap := (*indexheap.Heap[*acquire])(h)
	if a.due = due; due == 0 {
		heap.Remove(a)
	} else {
		heap.Set(a)
	}
}
