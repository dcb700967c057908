package core

import "time"

// Rebalancing. A session prefers endpoints in order, starting at Config.First, and every client has
// its own random order. The load is therefore even when each session uses its most preferred ready
// gateway, and a session that does never moves. After a failover the session periodically probes the
// endpoints that it prefers to its current one. A probe only opens a stream; a move also costs one
// commit per shard where the session is registered.
//
// A session also probes all other endpoints if the link to its gateway is so slow that a new grant may expire before
// its first renewal. Time that a renewal spends behind the gateway does not count: a move would add to that load.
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
	// minSlowLink exceeds the delay of a retransmission between regions, which is no reason to move at any TTL.
	minSlowLink = 1500 * time.Millisecond
)

// rebalancer decides when to probe which endpoint.
type rebalancer struct {
	due      Time // time of the next probe; 0 if not scheduled
	rank     int  // preference rank of the next endpoint to probe; 0 is Config.First
	unstable int  // consecutive moves whose stream did not last minRebalanceDelay

	untried  int  // endpoints left to probe in search of a faster link
	searchAt Time // earliest start of the next such search
	// unproven is set from a move until the first prompt ack. If none comes, the delay is probably on the client's side
	// of every link, and further moves would not help.
	unproven bool
}

// streamChanged restarts the schedule for a new stream.
func (r *rebalancer) streamChanged(cur *stream) {
	r.due, r.rank, r.untried, r.searchAt, r.unproven = 0, 0, 0, 0, cur.rebalance
	if cur.rebalance {
		r.unstable++
	}
}

// observeLink takes the round-trip time of the link to the current gateway. A cut is detected after two round trips,
// which must fit into the lease together with a renewal interval and a failover.
func (r *rebalancer) observeLink(cfg *Config, rtt time.Duration, now Time) {
	if rtt <= max(cfg.TTL/5, minSlowLink) {
		r.untried, r.unproven = 0, false
	} else if now >= r.searchAt && !r.unproven {
		r.untried, r.searchAt = cfg.Endpoints-1, now+maxOutageBackoff
	}
}

// probe returns the endpoint to probe now, if any. ackedAt is the send time of the newest
// acknowledged renewal: probes directly follow an acknowledgement, when leases have the most time left.
func (r *rebalancer) probe(cfg *Config, cur *stream, ackLatency time.Duration, ackedAt, now Time) (int, bool) {
	if r.untried > 0 {
		r.untried--
		return (cur.endpoint + cfg.Endpoints - 1 - r.untried) % cfg.Endpoints, true
	}
	if ackLatency*moveRoundTrips > cfg.TTL/3 {
		return 0, false
	}
	if cur.rebalance && ackedAt-cur.startedAt >= minRebalanceDelay {
		r.unstable = 0
	}
	endpoint := (cfg.First + r.rank) % cfg.Endpoints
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
