package worker

import (
	"container/heap"
	"slices"
	"time"
)

// blockedRetryInterval is the polling interval for work that is due but cannot be proposed yet.
const blockedRetryInterval = Time(10 * time.Millisecond)

// earliest returns the smallest non-zero time, or 0 if there is none.
func earliest(times ...Time) (first Time) {
	for _, t := range times {
		if t != 0 && (first == 0 || t < first) {
			first = t
		}
	}
	return first
}

// timerHeap is a heap.Interface of replicas by wakeAt. Ties are broken by shard, for determinism.
type timerHeap []*replica

// set schedules a replica's timer, or cancels it if at is 0.
func (h *timerHeap) set(r *replica, at Time) {
	old := r.wakeAt
	r.wakeAt = at
	switch {
	case at == old:
	case at == 0:
		heap.Remove(h, r.timerPos)
	case old == 0:
		heap.Push(h, r)
	default:
		heap.Fix(h, r.timerPos)
	}
}

// fire wakes the replicas whose timers are due.
func (h *timerHeap) fire(now Time) {
	for len(*h) > 0 && (*h)[0].wakeAt <= now {
		(*h)[0].Wake()
		h.set((*h)[0], 0)
	}
}

func (h timerHeap) Len() int { return len(h) }

func (h timerHeap) Less(i, j int) bool {
	return h[i].wakeAt < h[j].wakeAt || h[i].wakeAt == h[j].wakeAt && h[i].shard < h[j].shard
}

func (h timerHeap) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].timerPos, h[j].timerPos = i, j
}

func (h *timerHeap) Push(x any) {
	x.(*replica).timerPos = len(*h)
	*h = append(*h, x.(*replica))
}

func (h *timerHeap) Pop() any {
	r := (*h)[len(*h)-1]
	*h = slices.Delete(*h, len(*h)-1, len(*h))
	return r
}
