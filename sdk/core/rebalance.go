package core

import "time"

// Rebalancing. A session prefers endpoints in order, starting at Config.First, and every client has
// its own random order. The load is therefore even when each session uses its most preferred ready
// gateway, and a session that does never moves. After a failover the session periodically probes the
// endpoints that it prefers to its current one. A probe only opens a stream; a move also costs one
// commit per shard where the session is registered.
const (
	// minRebalanceDelay is the minimum time between a failover and a probe, and between probe rounds.
	minRebalanceDelay = 30 * time.Second
	// rebalanceJitter spreads the moves of sessions that failed over together.
	rebalanceJitter = 150 * time.Second
	// maxRebalanceDoublings caps the backoff after moves to a gateway that then failed.
	maxRebalanceDoublings = 3
	// moveRoundTrips estimates the duration of a dial and a resume. A session moves only if that fits
	// in a third of its TTL, so a slow link or an overloaded cluster suspends rebalancing.
	moveRoundTrips = 8
)

// rebalancer decides when to probe which endpoint.
type rebalancer struct {
	due      Time // time of the next probe; 0 if not scheduled
	rank     int  // preference rank of the next endpoint to probe; 0 is Config.First
	unstable int  // consecutive moves whose stream did not last minRebalanceDelay
}

// streamChanged restarts the schedule for a new stream.
func (r *rebalancer) streamChanged(cur *stream) {
	r.due, r.rank = 0, 0
	if cur.rebalance {
		r.unstable++
	}
}

// probe returns the endpoint to probe now, if any. ackedAt is the send time of the newest
// acknowledged renewal: probes directly follow an acknowledgement, when leases have the most time left.
func (r *rebalancer) probe(cfg *Config, cur *stream, ackedAt, now Time) (endpoint int, ok bool) {
	if cur.rebalance && ackedAt-cur.startedAt >= minRebalanceDelay {
		r.unstable = 0
	}
	endpoint = (cfg.First + r.rank) % cfg.Endpoints
	switch {
	case endpoint == cur.endpoint: // no better endpoint is left in this round
		r.due, r.rank = 0, 0
	case r.due == 0:
		delay := minRebalanceDelay + time.Duration(cfg.Rand()%uint64(rebalanceJitter))
		r.due = now + delay<<min(r.unstable, maxRebalanceDoublings)
	case ackedAt > r.due:
		r.due = now
		r.rank++
		return endpoint, true
	}
	return 0, false
}
