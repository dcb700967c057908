package route

import (
	"fmt"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
)

const (
	// TargetLatency is the command latency, beyond network time, above which a response counts as slow.
	TargetLatency = 200 * time.Millisecond
	// MinInFlight is the number of requests in flight below which a gateway sheds no acquires. With so few
	// requests, the gateway's own traffic cannot be the cause of high latency.
	MinInFlight = 256
	// maxRecovery bounds the time for which one slow renewal makes a node count as congested.
	maxRecovery = 3 * time.Second
)

// congestion detects a standing queue on the path to one node. As in CoDel
// (RFC 8289), latency must stay above the target for a whole interval, so a burst
// or a single slow sync is not overload. Neither is a leader that stops responding.
type congestion struct {
	// first and last delimit the current run of slow responses.
	first, last Time
	latency     Time // of the last response, if it was slow
}

func (q *congestion) slow(latency, now Time) {
	if now-q.last > q.latency+latency || q.latency == 0 {
		q.first = now
	}
	q.last, q.latency = now, latency
}

func (q *congestion) standing(now Time) bool {
	return q.last-q.first >= TargetLatency && now-q.last <= q.latency
}

// observe feeds the latency of a command's first response to the congestion detector.
func (n *Node) observe(r *Request, resp *nodev1.Response, now Time) {
	latency := now - r.sentAt
	if latency > TargetLatency+2*n.minRTT || reason.Of(resp.Failure) == reason.Overloaded {
		n.congestion.slow(max(latency, TargetLatency), now)
	} else if r.Msg.GetAcquire() != nil && resp.Failure == nil { // other commands may bypass the node's queue
		n.congestion = congestion{}
	}
}

// ObserveLatency records the latency of a renewal. If it exceeds the network time by more than target, the node counts
// as congested for as long again, up to maxRecovery, whatever the latency of commands. That leaves it the capacity to
// clear the backlog of a stall.
func (n *Node) ObserveLatency(latency, target time.Duration) {
	if latency > target+2*n.minRTT {
		n.recoversAt = max(n.recoversAt, n.d.timers.Now+min(latency, maxRecovery))
	}
}

// Congested reports whether there is a standing queue on the path to the shard's leader, or its renewals were slow.
func (s *Shard) Congested() bool {
	n := s.d.nodes[s.LeaderID]
	return n != nil && (n.congestion.standing(s.d.timers.Now) || s.d.timers.Now < n.recoversAt)
}

// Busy reports whether this gateway has enough requests in flight to cause queueing.
func (d *Dispatcher) Busy() bool { return len(d.inFlight)-d.waiting-d.fastInFlight >= MinInFlight }

// Shed returns the rejection of a new acquire if the leader of the name's shard is overloaded, or nil. Call it only if
// the gateway has enough requests or heartbeats in flight to cause queueing; see MinInFlight.
func (d *Dispatcher) Shed(name string) *lockv1.Failure {
	if !d.HasMap() {
		return nil
	}
	id, _ := d.router.Route(name)
	s := d.shards[id]
	if s == nil || !s.Congested() {
		return nil
	}
	s.shedding = true
	n := d.nodes[s.LeaderID]
	delay := max(n.congestion.latency, n.recoversAt-d.timers.Now, TargetLatency)
	retryAfter := uint64(min(delay, time.Second).Milliseconds())
	return &lockv1.Failure{
		Code:    int32(codes.ResourceExhausted),
		Message: fmt.Sprintf("shard %d is overloaded; retry later", id),
		Detail:  &lockv1.ErrorDetail{Reason: reason.Overloaded, Shard: uint32(id), RetryAfterMs: retryAfter},
	}
}
