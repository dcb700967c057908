package core

import "container/heap"

// timerHeap is a heap.Interface of the acquires that have a timer, ordered by due time and then seq.
type timerHeap []*acquire

func (h timerHeap) Len() int { return len(h) }

func (h timerHeap) Less(i, j int) bool {
	return h[i].due < h[j].due || h[i].due == h[j].due && h[i].seq < h[j].seq
}

func (h timerHeap) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].heapIndex, h[j].heapIndex = i, j
}

func (h *timerHeap) Push(a any) {
	a.(*acquire).heapIndex, *h = len(*h), append(*h, a.(*acquire))
}

func (h *timerHeap) Pop() any {
	last := len(*h) - 1
	a := (*h)[last]
	(*h)[last], a.heapIndex = nil, -1
	*h = (*h)[:last]
	return a
}

// set starts or reschedules an acquire's timer. A time of 0 stops it.
func (h *timerHeap) set(a *acquire, due Time) {
	switch a.due = due; {
	case due != 0 && a.heapIndex < 0:
		heap.Push(h, a)
	case due != 0:
		heap.Fix(h, a.heapIndex)
	case a.heapIndex >= 0:
		heap.Remove(h, a.heapIndex)
	}
}
