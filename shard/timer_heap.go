package shard

import "slices"

// timerHeap is an indexed 4-ary min-heap of record handles by deadline. It avoids container/heap, which would
// allocate for every push.
type timerHeap struct {
	heap []timer
	pos  []uint32 // by handle: heap index plus 1, or 0 if absent
}

type timer struct {
	at int64
	h  uint32
}

func (t *timerHeap) less(a, b timer) bool { return a.at < b.at || a.at == b.at && a.h < b.h }

// set adds the handle or changes its time.
func (t *timerHeap) set(h uint32, at int64) {
	if int(h) >= len(t.pos) {
		t.pos = slices.Grow(t.pos, int(h)+1-len(t.pos))[:h+1]
	}
	i := int(t.pos[h]) - 1
	if i < 0 {
		i = len(t.heap)
		t.heap = append(t.heap, timer{at, h})
		t.pos[h] = uint32(i + 1)
	}
	t.heap[i].at = at
	t.fix(i)
}

func (t *timerHeap) has(h uint32) bool { return int(h) < len(t.pos) && t.pos[h] != 0 }

// drop removes the handle if it is there.
func (t *timerHeap) drop(h uint32) {
	if !t.has(h) {
		return
	}
	i := int(t.pos[h]) - 1
	t.pos[h] = 0
	last := len(t.heap) - 1
	if i != last {
		t.heap[i] = t.heap[last]
		t.pos[t.heap[i].h] = uint32(i + 1)
	}
	t.heap = t.heap[:last]
	if i != last {
		t.fix(i)
	}
}

func (t *timerHeap) fix(i int) {
	x := t.heap[i]
	for i > 0 {
		up := (i - 1) / 4
		if !t.less(x, t.heap[up]) {
			break
		}
		t.heap[i] = t.heap[up]
		t.pos[t.heap[i].h] = uint32(i + 1)
		i = up
	}
	for {
		best, first := -1, 4*i+1
		for j := first; j < first+4 && j < len(t.heap); j++ {
			if best < 0 || t.less(t.heap[j], t.heap[best]) {
				best = j
			}
		}
		if best < 0 || !t.less(t.heap[best], x) {
			break
		}
		t.heap[i] = t.heap[best]
		t.pos[t.heap[i].h] = uint32(i + 1)
		i = best
	}
	t.heap[i] = x
	t.pos[x.h] = uint32(i + 1)
}

// first returns the earliest timer, or false if the heap is empty.
func (t *timerHeap) first() (timer, bool) {
	if len(t.heap) == 0 {
		return timer{}, false
	}
	return t.heap[0], true
}

// due calls yield for each handle with a deadline at or before now, in no particular order, until yield
// returns false.
func (t *timerHeap) due(now int64, yield func(h uint32) bool) { t.visit(0, now, yield) }

func (t *timerHeap) visit(i int, now int64, yield func(h uint32) bool) bool {
	if i >= len(t.heap) || t.heap[i].at > now {
		return true
	}
	if !yield(t.heap[i].h) {
		return false
	}
	for j := 4*i + 1; j <= 4*i+4; j++ {
		if !t.visit(j, now, yield) {
			return false
		}
	}
	return true
}

func (t *timerHeap) bytes() int { return cap(t.heap)*16 + cap(t.pos)*4 }
