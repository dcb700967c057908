package core

import "time"

// This file chooses the gateway of every request. It follows the section Failover of the client protocol.

const (
	// maxPeriod caps the period, from which the intervals of renewals derive. A session with a long TTL thus still
	// fails over promptly, and uses its streams more often than the gateway's idle timeout requires.
	maxPeriod = 30 * time.Second
	// minTimeout exceeds the time within which a working gateway responds, even if a shard does not.
	minTimeout = 6 * time.Second
	// hedgeDelay is the time after which a call is late. It is longer than an election takes.
	hedgeDelay = 3 * time.Second
	// recheckDelay is the time after which a call that got no gateway is due again.
	recheckDelay = 500 * time.Millisecond
	// budget is the number of gateways that can get hedges within one period.
	budget = 5
)

func (c *Config) period() time.Duration { return min(c.TTL, maxPeriod) }

// step returns the interval at which unanswered renewals are repeated. It is rounded up, so that a tag counts as late
// in the third step after the tag's round began.
func (c *Config) step() time.Duration {
	return time.Duration(toMillis(c.period()/9)) * time.Millisecond
}

func (c *Config) timeout() time.Duration { return max(c.period(), minTimeout) }

// Gateways returns the number of gateways that a session with the given number of endpoints distinguishes. One or two
// endpoints may be load balancers or names with several addresses, where another connection reaches another server.
func Gateways(endpoints int) int {
	if endpoints <= 2 {
		return 1 + budget
	}
	return endpoints
}

// A gateway is one way to reach the cluster.
type gateway struct {
	index                 int
	hedgedAt, respondedAt Time // 0 means never

	// The streamTable maintains the following fields.
	stream   *stream // nil if it has none
	failures int     // of its streams, since the latest reply
	dialAt   Time    // the earliest time of the next dial
}

// failover holds the ring of gateways.
type failover struct {
	s    *Session
	ring []*gateway
	// preferred gets all requests but hedges. After the preferred gateway has timed out, the field is nil until any
	// gateway responds.
	preferred       *gateway
	cursor          *gateway
	nextCallHedgeAt Time
}

func (f *failover) init(s *Session) {
	f.s = s
	for i := range Gateways(s.cfg.Endpoints) {
		f.ring = append(f.ring, &gateway{index: i})
	}
	f.prefer(f.ring[0])
}

func (f *failover) after(g *gateway) *gateway { return f.ring[(g.index+1)%len(f.ring)] }

func (f *failover) prefer(g *gateway) {
	if g != f.preferred {
		f.preferred, f.cursor = g, g
	}
}

func (f *failover) isRecent(g *gateway) bool {
	return g.hedgedAt != 0 && f.s.now-g.hedgedAt < f.s.cfg.period()
}

// hedge returns the gateway for a hedge, or nil. It skips the gateways at which the same request is already in flight.
// Other requests in flight do not exclude a gateway, so the hedges for a dead shard cannot use up the gateways that a
// renewal needs.
func (f *failover) hedge(inFlightAt func(*gateway) bool) *gateway {
	recent := 0
	for _, g := range f.ring {
		if f.isRecent(g) {
			recent++
		}
	}
	g := f.cursor
	for range f.ring {
		g = f.after(g)
		if g == f.preferred || !f.isRecent(g) && recent >= budget || inFlightAt(g) {
			continue
		}
		if !f.isRecent(g) || g.respondedAt > g.hedgedAt { // a silent gateway must leave the budget after one period
			g.hedgedAt = f.s.now
		}
		f.cursor = g
		return g
	}
	return nil
}

// hedgeCall is like hedge, but allows only one call to be hedged per hedgeDelay. If the hedge succeeds, its gateway
// becomes preferred, and the other late calls go there too.
func (f *failover) hedgeCall() *gateway {
	if f.s.now < f.nextCallHedgeAt {
		return nil
	}
	g := f.hedge(func(*gateway) bool { return false })
	if g != nil {
		f.nextCallHedgeAt = f.s.now + hedgeDelay
	}
	return g
}

// route returns the gateway for a call that is due, or nil if the call must wait.
func (f *failover) route(c *call) (g *gateway, isHedge bool) {
	if f.preferred != nil && (c.home == nil || c.home.stream.gateway != f.preferred) {
		return f.preferred, false
	}
	if f.preferred == nil || f.s.now >= c.hedgeAt && !c.pushback {
		if c.renews != 0 {
			g = f.hedge(c.inFlight.inFlightAt)
		} else {
			g = f.hedgeCall()
		}
		if g != nil {
			return g, true
		}
	}
	if c.home.inFlightAt(f.preferred) {
		return nil, false
	}
	return f.preferred, false
}

func (f *failover) onResponse(g *gateway) {
	g.respondedAt = f.s.now
	if f.preferred == nil {
		f.prefer(g)
	}
}

func (f *failover) onBroken(g *gateway) {
	if g == f.preferred || f.preferred == nil {
		f.prefer(f.after(g))
	}
}

// onTimeout handles a gateway that has sent nothing for a whole timeout after a request.
func (f *failover) onTimeout(g *gateway) {
	if g == f.preferred {
		f.preferred = nil
	}
}
