package shard

import "slices"

// queueIndex has the arrival numbers of each queue in ascending order, by lock handle. Every waiter polls, so its
// position must not take a traversal of the queue. The index is derived from the state.
type queueIndex map[uint32][]uint64

// push adds wait a, which must be the last of its queue.
func (x queueIndex) push(a *acqRec) { x[a.lock] = append(x[a.lock], a.token) }

// position returns the number of waits ahead of wait a.
func (x queueIndex) position(a *acqRec) int {
	i, _ := slices.BinarySearch(x[a.lock], a.token)
	return i
}

// remove removes wait a. It copies the shorter side of the queue, so a grant takes constant time.
func (x queueIndex) remove(a *acqRec) {
	switch q, i := x[a.lock], x.position(a); {
	case len(q) == 1:
		delete(x, a.lock)
	case i < len(q)/2:
		copy(q[1:], q[:i])
		x[a.lock] = q[1:]
	default:
		x[a.lock] = slices.Delete(q, i, i+1)
	}
}
