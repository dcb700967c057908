package peerrpc

import (
	"cmp"
	"errors"
	"slices"
	"time"

	"github.com/mortise-lock/mortise/internal/network/peertable"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/shard"
)

// A span stays frozen while its migration steps are in flight, so the timeouts are short.
const (
	// maxStepsInFlight bounds a node's outgoing steps. A migrating shard has one or two.
	maxStepsInFlight = 1024
	// attemptTimeout bounds the call to one node, and stepTimeout all attempts of a step. Both are extended by
	// timeoutRTTs round trips. An attempt must outlast a commit and the delay of a link that no relay replaces.
	attemptTimeout = 500*time.Millisecond + peertable.ProbeInterval
	stepTimeout    = 2 * attemptTimeout
	timeoutRTTs    = 4
	// defaultRTT is assumed for a remote region until it has responded. maxRTT caps the estimate.
	defaultRTT = 300 * time.Millisecond
	maxRTT     = time.Second
)

// StepRouter chooses the nodes and timeouts for a node's outgoing migration steps. Times are readings of any monotonic
// clock. Calls on a router and its deliveries must be serialized.
type StepRouter struct {
	node     worker.NodeID
	inFlight int
	// leaders caches the node that last served each shard, for shards without a local replica.
	leaders map[shard.ID]worker.NodeID
	// rtts is a moving average of the response time of each remote region. The shards that span regions count as one.
	rtts map[string]time.Duration
}

// NewStepRouter returns the router of a node.
func NewStepRouter(node worker.NodeID) *StepRouter {
	return &StepRouter{node: node, leaders: map[shard.ID]worker.NodeID{}, rtts: map[string]time.Duration{}}
}

// Delivery tracks the attempts to deliver one step. The caller alternates Next and Record until Next returns node 0,
// then passes Result to the source worker, which is responsible for retrying a failed step.
type Delivery struct {
	Result worker.CallResult

	router   *StepRouter
	shard    shard.ID
	region   string
	rtt      time.Duration // 0 within the node's own region
	deadline time.Duration
	sentAt   time.Duration // start of the current attempt
	hint     worker.NodeID // the presumed leader
	tried    []worker.NodeID
	done     bool
}

// Start begins the delivery of s. leader is the destination's leader according to the local replica, or 0. If too many
// steps are in flight, the delivery is already complete, with worker.ErrOverloaded.
func (r *StepRouter) Start(
	now time.Duration, m *placementv1.Map, s worker.Call, leader worker.NodeID,
) *Delivery {
	if r.inFlight >= maxStepsInFlight {
		return &Delivery{Result: worker.CallResult{ID: s.ID, Err: worker.ErrOverloaded}, done: true}
	}
	r.inFlight++
	d := &Delivery{
		Result: worker.CallResult{ID: s.ID, Err: worker.ErrNotLeader}, router: r, shard: s.Shard,
		region: placement.Scope(placement.ShardByID(m, uint32(s.Shard))), hint: cmp.Or(leader, r.leaders[s.Shard]),
	}
	if d.region != placement.NodeByID(m, uint64(r.node)).GetRegion() {
		d.rtt = cmp.Or(r.rtts[d.region], defaultRTT)
	}
	d.deadline = now + stepTimeout + timeoutRTTs*d.rtt
	return d
}

// Next returns the node and timeout for the next attempt, or node 0 if the delivery is complete. It prefers the
// presumed leader to the shard's other replicas, and tries each node at most once.
func (d *Delivery) Next(now time.Duration, m *placementv1.Map) (worker.NodeID, time.Duration) {
	if d.done {
		return 0, 0
	}
	candidates := []worker.NodeID{d.hint}
	for _, r := range placement.ShardByID(m, uint32(d.shard)).GetReplicas() {
		candidates = append(candidates, worker.NodeID(r.Node))
	}
	for _, to := range candidates {
		if now < d.deadline && placement.NodeByID(m, uint64(to)) != nil && !slices.Contains(d.tried, to) {
			d.tried, d.sentAt = append(d.tried, to), now
			return to, min(attemptTimeout+timeoutRTTs*d.rtt, d.deadline-now)
		}
	}
	d.finish(0)
	return 0, 0
}

// Record takes the result of the current attempt. A timeout must be reported as worker.ErrOutcomeUnknown.
func (d *Delivery) Record(now time.Duration, res worker.CallResult) {
	switch {
	case errors.Is(res.Err, worker.ErrNotLeader):
		d.hint, d.Result.Leader = res.Leader, res.Leader
	case errors.Is(res.Err, worker.ErrOutcomeUnknown):
		d.Result.Err = res.Err // the step stays ambiguous even if all other nodes deny being the leader
	default:
		if sample := now - d.sentAt; res.Err == nil && d.rtt > 0 {
			average := cmp.Or(d.router.rtts[d.region], sample)
			d.router.rtts[d.region] = min(average+(sample-average)/8, maxRTT)
		}
		res.ID = d.Result.ID
		d.Result = res
		d.finish(d.tried[len(d.tried)-1])
	}
}

func (d *Delivery) finish(leader worker.NodeID) {
	d.done, d.router.leaders[d.shard] = true, leader
	d.router.inFlight--
}
