package executor

import (
	"cmp"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
)

// poller is the state shared by membership tasks and migrations for finding a shard's leader and polling it
// with retries.
type poller struct {
	shard uint32
	// operator is the ID of the operator or migration, or 0 if there is none.
	operator uint64
	// began and progressed are the times of the start and of the latest progress.
	began, progressed time.Duration
	// converges is set once a migration moves locks. Its progress then leads to an end, whereas a learner can advance
	// for ever without catching up.
	converges bool

	// inFlight is the Effect.ID of the request in flight, or 0. sentAt is when the latest request was issued.
	inFlight uint64
	sentAt   time.Duration
	// leader is the presumed leader's node, or 0. failures counts consecutive failed requests, and due is the
	// earliest time for the next request.
	leader   uint64
	failures int
	due      time.Duration
	// nextReplica selects the replica to contact, round-robin, while the leader is unknown. The failure count
	// cannot serve as this index: requests that follow stale leader hints also raise it, so some replicas
	// might never be tried.
	nextReplica int
	// lastStatus is the last status emitted as an event.
	lastStatus string
	// stallReason, if set, is the cancel reason for a stall whose cause is known.
	stallReason string
}

// readyToSend reports whether no request is in flight and the backoff has elapsed. Otherwise it schedules a wake-up.
func (e *Executor) readyToSend(q *poller, timeout time.Duration) bool {
	if q.inFlight != 0 {
		e.wake(q.sentAt + timeout)
		return false
	}
	if e.in.Now < q.due {
		e.wake(q.due)
		return false
	}
	return true
}

// timedOut reports whether the request in flight has timed out.
func (e *Executor) timedOut(q *poller, timeout time.Duration) bool {
	return q.inFlight != 0 && e.in.Now >= q.sentAt+timeout
}

// pickNode returns the node to send the next request to.
func (e *Executor) pickNode(q *poller) uint64 {
	node := q.leader
	if node == 0 && q.failures == 0 {
		node = e.in.Loads.Shard(q.shard).Leader
	}
	if node == 0 {
		// Any replica can supply a leader hint.
		replicas := placement.ShardByID(e.in.Map, q.shard).Replicas
		node = replicas[q.nextReplica%len(replicas)].Node
		q.nextReplica++
	}
	return node
}

// backOff schedules a retry with exponential backoff, with a lower cap if there is a leader hint.
func (e *Executor) backOff(q *poller, leader uint64) {
	limit := maxBackoff
	if leader != 0 {
		limit = slowPollInterval
	}
	q.due = e.in.Now + min(fastPollInterval<<min(q.failures, 10), limit)
	q.failures++
	q.inFlight, q.leader = 0, leader
	e.wake(q.due)
}

// cancelIfStalled proposes to cancel an operator or migration that has stalled or timed out, and reports whether it
// did.
func (e *Executor) cancelIfStalled(q *poller) bool {
	if e.proposing(q.shard) {
		return false
	}
	reason := ""
	switch {
	case e.in.Now-q.progressed >= StallTimeout:
		reason = cmp.Or(q.stallReason, placement.CancelStalled.With("no progress for %s", StallTimeout))
	case e.in.Now-q.began >= OperatorTimeout && !q.converges:
		reason = placement.CancelTimeout.With("not done within %s", OperatorTimeout)
	default:
		return false
	}
	if with := reason + " (" + q.lastStatus + ")"; q.lastStatus != "" && reason != q.stallReason &&
		placement.CheckActor("", with) == nil {
		reason = with
	}
	e.event(q.shard, q.operator, "canceling: %s", reason)
	e.propose(&placementv1.CancelOperatorRequest{Operator: q.operator, Reason: reason}, proposal{shard: q.shard})
	q.due = e.in.Now + fastPollInterval
	return true
}

// reportEnd emits the final event of an operator or migration.
func (e *Executor) reportEnd(q *poller, cancelReason string) {
	if cancelReason != "" {
		e.event(q.shard, q.operator, "canceled: %s", cancelReason)
	} else {
		e.event(q.shard, q.operator, "done after %s", (e.in.Now - q.began).Round(100*time.Millisecond))
	}
}

// reportStatus emits text as an event unless it repeats the previous status.
func (e *Executor) reportStatus(q *poller, text string) {
	if text != "" && text != q.lastStatus {
		e.event(q.shard, q.operator, "%s", text)
	}
	q.lastStatus = text
}
