package route

import (
	"github.com/mortise-lock/mortise/gateway/core/internal/admit"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc/codes"
)

// Owner receives the responses to a Request.
type Owner interface {
	// OnResponse is called with the final response, and before that with any "waiting" results of an acquire.
	// Retryable failures are not passed on.
	OnResponse(resp *nodev1.Response)
}

// OwnerFunc adapts a function to Owner.
type OwnerFunc func(resp *nodev1.Response)

// OnResponse calls f.
func (f OwnerFunc) OnResponse(resp *nodev1.Response) { f(resp) }

// Command is the Owner of an acquire, cancel or release. Commands with the same Name stay in order while the
// name is frozen (G11).
type Command interface {
	Owner
	Rerouter
	// OnRetryNotAdmitted reports that admission control rejected a retry, although an earlier attempt may have been
	// applied. It either stops or resends the request and returns true, or returns false to receive f in OnResponse.
	OnRetryNotAdmitted(f *lockv1.Failure) bool
}

// Request is a request to a shard. It is outstanding from Shard.Start until its final response or Stop, and may then
// be started again.
type Request struct {
	// Msg holds the operation in Op, OverQuota, Account and OtherOwners. Its other fields are set per attempt.
	Msg    nodev1.Request
	Owner  Owner
	Origin Origin
	// Name is the lock name by which Dispatcher.Resolve routes the request.
	Name     string
	Redirect Redirect
	// Ambiguous is set if an earlier attempt may have been applied.
	Ambiguous bool
	// FailFast makes the request fail with SHARD_STALLED if its name is frozen, provided that it has had no effect.
	FailFast bool
	// NoRetry makes the request fail with OUTCOME_UNKNOWN in place of a further attempt.
	NoRetry bool

	// The remaining exported fields are read-only.

	// Shard is nil unless the request is outstanding.
	Shard *Shard
	// Seq orders requests by their latest Start.
	Seq uint64
	// Waiting is set if the latest attempt was reported as queued for the lock, or is a blocking read.
	Waiting bool
	// Frozen is set while the request is being retried because of FROZEN or, with awaitsLimits, of LIMITS_PENDING.
	Frozen, awaitsLimits bool

	frozenDest shard.ID // destination of the migration, or 0 if the shard did not name it
	delayed    bool     // in its shard's frozenQueue
	byName     bool     // routed by Resolve, and therefore follows MOVED
	backoff    Time     // upper bound of the next delay after a rejection for lack of room

	// The latest attempt.
	id       uint64
	node     *Node  // nil unless in flight
	term     uint64 // the shard's cached term at sentAt
	sentAt   Time
	ahead    int32                        // the node's requests in flight at sentAt
	admitted bool                         // it counts against the node's limit
	waiter   *admit.Waiter[queuedAttempt] // nil unless it is in the node's queue

	prev, next *Request // in Shard.requests
}

// InFlight reports whether an attempt is on its way to a node, or awaits the node's final response.
func (r *Request) InFlight() bool { return r.node != nil }

// Sent reports whether an attempt is in flight and has left the node's queue, and may thus take effect.
func (r *Request) Sent() bool { return r.InFlight() && r.waiter == nil }

// AtLeader reports whether an attempt is in flight at the present leader of the request's shard.
func (r *Request) AtLeader() bool { return r.InFlight() && r.node == r.Shard.Leader() }

// Stop abandons the request, if it is outstanding, without notifying its owner. An attempt in flight may still be
// applied.
func (r *Request) Stop() {
	r.park()
	if r.Shard == nil {
		return
	}
	r.Shard.requests.remove(r)
	r.Shard, r.delayed = nil, false
}

// park abandons the attempt in flight, if any, so that its response is ignored. The request stays outstanding.
func (r *Request) park() {
	if !r.InFlight() {
		return
	}
	r.node.abandon(r)
	delete(r.node.d.inFlight, r.id)
	r.node = nil
}

// Resend sends an outstanding request again after its Msg was replaced. It keeps its position in the shard's order.
func (r *Request) Resend() {
	r.park()
	r.Shard.dispatch()
}

// RefreshWait resends a queued acquire so that the leader reports its state again. It does nothing while an attempt
// awaits its first response, which bounds the traffic that a client's duplicates can cause.
func (r *Request) RefreshWait() {
	if r.InFlight() && r.Waiting && r.Shard.readyFor(r) {
		r.Ambiguous = true
		r.Shard.Leader().send(r)
	}
}

// blocks reports whether the request is a read that the leader may keep until a lock changes.
func (r *Request) blocks() bool {
	return r.Msg.GetDescribe().GetWaitMs()+r.Msg.GetFindFree().GetWaitMs() > 0
}

// idempotent is false only for a ForceRelease without a fencing token, whose retry could end holds granted
// after the first attempt.
func (r *Request) idempotent() bool {
	f := r.Msg.GetForceRelease()
	return f == nil || f.Token != 0
}

// shouldRetry reports whether a failure is handled by retrying instead of being passed to the owner. An overloaded
// shard's rejection is passed on only for acquires; releases and closes must eventually succeed.
func (r *Request) shouldRetry(f *lockv1.Failure) bool {
	cause := reason.Of(f)
	return codes.Code(f.Code) == codes.Unavailable || cause == reason.NotOwner ||
		cause == reason.Moved && r.byName || cause == reason.ShardOverloaded && r.Msg.GetAcquire() == nil
}

// Requeue takes back a request of the last Output that could not be sent, and retries it after a backoff.
func (d *Dispatcher) Requeue(msg *nodev1.Request) {
	r := d.inFlight[msg.Id]
	if r == nil {
		for _, n := range d.Nodes {
			n.freeAbandoned(msg.Id)
		}
		return
	}
	if q, ok := r.Owner.(*locateQuery); ok {
		q.locate.abandonQuery(q.to)
	} else {
		r.node.free(r)
		r.park()
		r.Shard.backOffAccount(r, 0)
	}
}

// requestList is an intrusive doubly linked list, which avoids an allocation per request.
type requestList struct {
	first, last *Request
	len         int
}

func (l *requestList) push(r *Request) {
	if l.last != nil {
		l.last.next = r
	} else {
		l.first = r
	}
	r.prev, l.last = l.last, r
	l.len++
}

func (l *requestList) remove(r *Request) {
	if r.prev != nil {
		r.prev.next = r.next
	} else {
		l.first = r.next
	}
	if r.next != nil {
		r.next.prev = r.prev
	} else {
		l.last = r.prev
	}
	r.prev, r.next = nil, nil
	l.len--
}
