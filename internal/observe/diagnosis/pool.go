package diagnosis

import (
	"slices"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/protobuf/proto"
)

// asQueue returns a copy of a turn in which the holder is the first waiter. The holder's wait counts only from the
// grant of the turn.
func asQueue(turn *lockv1.DescribeResponse) *lockv1.DescribeResponse {
	q := &lockv1.DescribeResponse{Name: turn.Name, Waiters: turn.Waiters + uint64(len(turn.Holders))}
	for _, h := range turn.Holders {
		q.Queue = append(q.Queue, &lockv1.Waiter{
			Client: h.Client, Session: h.Session, Mode: h.Mode, Permits: h.Permits, WaitingMs: h.HeldForMs,
		})
	}
	q.Queue = append(q.Queue, turn.Queue...)
	return q
}

// withoutFirstCaller returns a name of a pool without the wait of the pool's first caller, who may queue at one name
// while it still waits for all names.
func withoutFirstCaller(name *lockv1.DescribeResponse, callers []*lockv1.Waiter) *lockv1.DescribeResponse {
	for i, w := range slices.Backward(name.Queue) {
		if len(callers) > 0 && w.Session == callers[0].Session {
			name = proto.CloneOf(name)
			name.Queue, name.Waiters = slices.Delete(name.Queue, i, i+1), name.Waiters-1
			break
		}
	}
	return name
}

// PoolQueue lists the callers that wait in a pool.
type PoolQueue struct {
	// Pool has the size 0 if only its turn is known.
	*lockv1.Pool
	// Callers has the first of the Waiters, in order. The wait of the first caller counts from when it became first.
	Callers []*lockv1.Waiter
	Waiters uint64
	// Problem says why the callers are unknown, or is empty.
	Problem string
}

// NewPoolQueue returns the queue of a pool, given the description of its turn.
func NewPoolQueue(p *lockv1.Pool, turn *lockv1.DescribeResponse) PoolQueue {
	q := asQueue(turn)
	return PoolQueue{Pool: p, Callers: q.Queue, Waiters: q.Waiters}
}

// Demand describes who waits for a lock, in its own queue and in pools.
type Demand struct {
	// Total counts the waiters of the lock and the callers of its pools, each once. It is a lower bound if Partial is
	// set, because a pool has a Problem.
	Total   uint64
	Partial bool
	Pools   []PoolQueue
	// Truncated is set if further pools wait for the lock. Total is then a lower bound too.
	Truncated bool
}

// NewDemand returns the demand for a lock, given the queues of its pools. The demand for a turn is that of its pool.
func NewDemand(lock *lockv1.DescribeResponse, pools []PoolQueue) (d Demand) {
	if lockv1.IsTurn(lock.Name) {
		pools, lock = []PoolQueue{NewPoolQueue(&lockv1.Pool{Turn: lock.Name}, lock)}, new(lockv1.DescribeResponse)
	}
	for _, p := range pools {
		if p.Waiters > 0 || p.Problem != "" { // a name lists a pool for a moment after its last caller has left
			lock = withoutFirstCaller(lock, p.Callers)
			d.Total, d.Partial, d.Pools = d.Total+p.Waiters, d.Partial || p.Problem != "", append(d.Pools, p)
		}
	}
	d.Total += lock.Waiters
	d.Truncated = lock.PoolsTruncated
	return d
}
