package executor

import (
	"time"

	"github.com/mortise-lock/mortise/placement"
)

// inquiry is the state shared by membership tasks and migrations for finding a shard's leader and polling it
// with retries.
type inquiry struct {
	shard uint32
	// operator is the ID of the operator or migration, or 0 if there is none.
	operator uint64
	// began and progressed are the times of the start and of the latest progress.
	began, progressed time.Duration

	// asked is the ID of the effect in flight, or 0. sentAt is when the latest one was issued.
	asked   uint64
	askedAt time.Duration
	// leader is the presumed leader's node, or 0. failures counts consecutive failed requests, and due is the
	// earliest time for the next request.
	leader   uint64
	failures int
	due      time.Duration
	// turn is the round-robin index used while the leader is unknown. It is separate from failures because
	// stale leader hints also cause failures, so indexing by that count could skip some replicas forever.
	turn int
	// told is the last status emitted as an event.
	told string
}

// free reports whether no request is in flight and the backoff has elapsed. Otherwise it schedules a wake-up.
func (e *Executor) free(q *inquiry, patience time.Duration) bool {
	if q.asked != 0 {
		e.wake(q.askedAt + patience)
		return false
	}
	if e.in.Now < q.due {
		e.wake(q.due)
		return false
	}
	return true
}

// lost reports whether the request in flight has timed out.
func (e *Executor) lost(q *inquiry, patience time.Duration) bool {
	return q.asked != 0 && e.in.Now >= q.askedAt+patience
}

// whom returns the node to send the next request to.
func (e *Executor) whom(q *inquiry) uint64 {
	node := q.leader
	if node == 0 && q.failures == 0 {
		node = e.in.Loads.Shard(q.shard).Leader
	}
	if node == 0 {
		// Any replica can supply a leader hint.
		replicas := placement.ShardByID(e.in.Map, q.shard).Replicas
		node = replicas[q.turn%len(replicas)].Node
		q.turn++
	}
	return node
}

// again schedules a retry with exponential backoff, with a lower cap if there is a leader hint.
func (e *Executor) again(q *inquiry, leader uint64) {
	most := backOffMax
	if leader != 0 {
		most = pollSlow
	}
	q.due = e.in.Now + min(pollFast<<min(q.failures, 10), most)
	q.failures++
	q.asked, q.leader = 0, leader
	e.wake(q.due)
}

// hopeless proposes to cancel an operator or migration that has stalled or timed out, and reports whether it
// did.
func (e *Executor) hopeless(q *inquiry) bool {
	if e.proposing(q.shard) {
		return false
	}
	reason := ""
	switch {
	case e.in.Now-q.progressed >= CatchUpStall:
		reason = placement.CancelStalled.With("no progress for %s", CatchUpStall)
	case e.in.Now-q.began >= CatchUpLimit:
		reason = placement.CancelTimeout.With("not done within %s", CatchUpLimit)
	default:
		return false
	}
	if with := reason + " (" + q.told + ")"; q.told != "" && placement.CheckAuthor("", with) == nil {
		reason = with
	}
	e.event(q.shard, q.operator, "canceling: %s", reason)
	e.propose(placement.CancelOperator{Operator: q.operator, Reason: reason}, proposal{shard: q.shard})
	q.due = e.in.Now + pollFast
	return true
}

// reportEnd emits the final event of an operator or migration.
func (e *Executor) reportEnd(q *inquiry, cancelReason string) {
	if cancelReason != "" {
		e.event(q.shard, q.operator, "canceled: %s", cancelReason)
	} else {
		e.event(q.shard, q.operator, "done after %s", (e.in.Now - q.began).Round(100*time.Millisecond))
	}
}

// tell emits text as an event unless it repeats the previous status.
func (e *Executor) tell(q *inquiry, text string) {
	if text != "" && text != q.told {
		e.event(q.shard, q.operator, "%s", text)
	}
	q.told = text
}
