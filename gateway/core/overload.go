package core

import (
	"fmt"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
)

const (
	// targetLatency is the command latency, beyond network time, above which a response counts as slow.
	targetLatency = 200 * time.Millisecond
	// slowRenewal is the same for renewals, which also wait for the next ReadIndex round.
	slowRenewal = maxAckDelay + 2*targetLatency
	// minInFlight is the number of unanswered requests below which a gateway rejects
	// no acquire: latency at low concurrency is not caused by its queueing.
	minInFlight = 256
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
	return q.last-q.first >= targetLatency && now-q.last <= q.latency
}

// busy reports whether this gateway has enough requests in flight to cause queueing.
func (c *Core) busy() bool { return len(c.byID)-c.waiting >= minInFlight }

// congested reports whether there is a standing queue on the path to the shard's leader.
func (c *Core) congested(s *shardState, now Time) bool {
	n := c.nodes[s.leader]
	return n != nil && n.congestion.standing(now)
}

// shed returns the rejection of a new acquire if the leader of the name's shard is overloaded, or nil.
func (c *Core) shed(name string, now Time) *lockv1.Failure {
	if !c.busy() && len(c.heartbeats.streams) < minInFlight || c.router == nil {
		return nil
	}
	id, _ := c.router.Route(name)
	s := c.shards[id]
	if s == nil || !c.congested(s, now) {
		return nil
	}
	s.shedding = true
	f := fail(codes.ResourceExhausted, reason.Overloaded, "", "", fmt.Sprintf("shard %d is overloaded; retry later", id))
	f.Detail.Shard, f.Detail.RetryAfterMs = uint32(id), millis(min(c.nodes[s.leader].congestion.latency, time.Second))
	return f
}

// CallLimit returns the part of a limit on concurrent calls that applies to a request. The last tenth is reserved for
// calls that renew or free locks, so that waiting acquires cannot starve them.
func CallLimit(request any, limit int) int {
	switch request.(type) {
	case *lockv1.KeepAliveRequest, *lockv1.ReleaseRequest, *lockv1.CancelRequest, *lockv1.CloseSessionRequest,
		*lockv1.ForceReleaseRequest, *lockv1.RevokeSessionRequest:
		return limit
	}
	return max(limit*9/10, 1)
}
