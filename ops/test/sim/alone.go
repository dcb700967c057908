package sim

import (
	"fmt"

	"github.com/mortise-lock/mortise/ops/test/history"
	"github.com/mortise-lock/mortise/placement"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/sdk/core"
	"github.com/mortise-lock/mortise/shard"
)

const (
	// rehomeTimeout bounds the time from the last pin change until no name is misplaced.
	homeWithin = 60 * second
	// localGrantTimeout bounds the latency of an uncontended local acquire in a partitioned region.
	// electionAllowance is added if some of the region's nodes have just crashed.
	aloneWithin, electWithin = 2 * second, 4 * second
)

// run performs the multi-region checks while the workload is running.
func (w *World) regionsAlone() {
	w.steady = true
	for range 1 + w.rng.IntN(3) {
		w.changePin()
		w.Run(w.upTo(2 * second))
	}
	if !w.Until(homeWithin, w.atHome) {
		w.stuck("home", fmt.Sprintf("names are still misplaced %v after the last pin change: %s", homeWithin, w.restless()))
		return
	}
	w.steady = false
	if w.rng.IntN(2) == 0 { // partition while a migration is in flight
		w.changePin()
		w.Run(w.upTo(4 * second))
	}
	stay, within, f := 2*second+w.upTo(w.upTo(30*second)), aloneWithin, FaultRegionCut
	if w.rng.IntN(4) == 0 {
		f, within = FaultNoMeta, within+electWithin
		w.noMetaMajority(stay)
	} else {
		w.stay(stay, w.CutRegion(w.rng.IntN(w.cfg.Regions), true, true))
	}
	w.count(f)
	w.record(history.Event{Kind: history.Fault, Client: -1, Node: -1, Note: f.String()})
	for region := range w.cfg.Regions {
		a, b := w.AddClientIn(region), w.AddClientIn(region)
		a.quiet, b.quiet = true, true
		a.Open(5 * second)
		b.openUnary(5 * second)
		w.askOwn(a, w.now+stay, within)
		w.askOwn(b, w.now+stay, within)
	}
	w.Run(stay + w.upTo(5*second))
}

// probeLocalNames makes c acquire a fresh name of its own region every 500 ms, and reports a violation if a
// grant takes longer than within.
func (w *World) askOwn(c *Client, until, within Time) {
	if w.now >= until || c.Session == nil && c.un == nil {
		return
	}
	if o, name := w.ownName(c); name != "" && (c.un == nil || c.un.id != "") {
		limit, asked, free, q := within, w.now, false, core.Request{Name: name, Mode: lockv1.Mode_MODE_EXCLUSIVE, Wait: second}
		granted := func() {
			free = true
			w.stats.Alone = max(w.stats.Alone, w.now-asked)
		}
		var session string
		if c.un == nil {
			session = c.Session.Name
			q.Wait = Wait
			c.Session.Acquire(q).granted = func(g *Grant) { granted(); g.Release() }
		} else {
			session = c.un.Name
			limit += second
			c.un.patience = limit
			h := c.un.acquire(q, true)
			h.granted = func(h *unaryHold) { granted(); h.release() }
			// A cancel this early means that the connection broke, which is not a violation.
			w.after(q.Wait/2, func() { free = free || h.cancelCall != 0 })
		}
		w.after(limit, func() {
			if revoked := w.check.forces[session] > 0; !free && !revoked && w.hasAlone(o, name, c) {
				w.violate("region", fmt.Sprintf("no grant %v after client %d requested the free lock %s from shard %d in its own region %s",
					limit, c.Index, name, o.id, regionNames[c.p.region]))
			}
		})
	}
	c.p.later(500*ms, func() { w.askOwn(c, until, within) })
}

// localName returns a fresh name and the shard in the client's region that serves it, or "" if it finds none.
func (w *World) ownName(c *Client) (*owned, string) {
	var here []*owned
	for _, o := range w.owners.all {
		if s := placement.ShardByID(w.maps.newest, uint32(o.id)); s.GetRegion() == regionNames[c.p.region] && len(o.serves) > 0 {
			here = append(here, o)
		}
	}
	for range 20 {
		if len(here) == 0 {
			break
		}
		o := pick(w, here)
		if name := fmt.Sprintf("%sown/%d", pick(w, o.serves).Prefix, w.newCall()); w.hasAlone(o, name, c) {
			return o, name
		}
	}
	return nil, ""
}

// routable reports whether shard o serves the name and the maps of all the client's gateways say so. If a
// name migrated just before the partition, a gateway with an older map depends on a redirect from the
// unreachable source.
func (w *World) hasAlone(o *owned, name string, c *Client) bool {
	h := shard.HashName(name)
	x := shard.Selector{Prefix: name, HashFirst: h, HashLast: h}
	for _, g := range c.gws {
		if !shard.Covers(placement.Selectors(placement.ShardByID(w.maps.of[g.generation], uint32(o.id))), x) {
			return false
		}
	}
	return shard.Covers(o.serves, x)
}

// checkLeaseLoss reports a violation if a lease expired before any fault was injected. Short TTLs are exempt,
// because one latency spike can exhaust them.
func (s *Session) lostSteadily(why core.LostReason) {
	if s.w.steady && why == core.LostDeadline && s.core.TTL() >= 3*second+5*s.w.farthest() {
		s.w.violate("lease", fmt.Sprintf("session %s (TTL %v) lost its lease without any fault", s.Name, s.core.TTL()))
	}
}
