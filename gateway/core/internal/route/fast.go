package route

import (
	"fmt"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
)

const (
	// fastTargetLatency is the latency, beyond network time, at which fast acquires are shed. It is well below
	// TargetLatency, so that a queue of fast operations never makes a node count as congested.
	fastTargetLatency = TargetLatency / 4
	// maxFastInFlight bounds the fast acquires in flight at one node, whose latency is unknown until it responds.
	maxFastInFlight = 4096
	// maxFastParked is the number of outstanding requests at which a shard without a leader takes no more fast
	// acquires. They would use up limits that they share with the names of healthy shards.
	maxFastParked = 256
)

// fastTraffic is the fast tier's traffic to one node. It is not an input of the congestion detector.
type fastTraffic struct {
	inFlight int
	latency  Time // of the latest response
}

// ShedFast returns the rejection of an account's new fast acquire, or nil. Any congestion of strict traffic suffices
// for it, if the account has much in flight in either tier.
func (d *Dispatcher) ShedFast(account, name string) *lockv1.Failure {
	s := d.shardOf(name)
	if s == nil {
		return nil
	}
	switch n := s.Leader(); {
	case n == nil && s.requests.len >= maxFastParked:
		return s.failure(codes.Unavailable, reason.NoLeader, RetryAfterMS,
			fmt.Sprintf("shard %d has no reachable leader; retry later", s.ID))
	case n == nil, !d.fastLoad.heavy(account) && !d.load.heavy(account):
	case s.Congested(), n.fast.inFlight >= maxFastInFlight,
		n.fast.inFlight >= MinInFlight && n.fast.latency > fastTargetLatency+n.networkTime():
		return s.failure(codes.ResourceExhausted, reason.Overloaded, RetryAfterMS,
			fmt.Sprintf("shard %d has no capacity for fast locks; retry later", s.ID))
	}
	return nil
}
