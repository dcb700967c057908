package sim

import (
	"fmt"

	"github.com/mortise-lock/mortise/ops/test/history"
	"github.com/mortise-lock/mortise/placement"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/sdk/core"
	"github.com/mortise-lock/mortise/shard"
)

// Before the storm a world of several regions shows what holds while little is broken:
// names go home soon, nobody loses a lease because it is far away, and a region that is
// cut off goes on locking its own names.

const (
	// homeWithin bounds how long names take to get home from the last change of a pin on.
	homeWithin = 60 * second
	// aloneWithin is how long a free name may take in a region that is cut off, and
	// electWithin how much longer if some of its nodes have just died.
	aloneWithin, electWithin = 2 * second, 4 * second
)

// regionsAlone goes through that, with the clients at work.
func (w *World) regionsAlone() {
	w.steady = true
	for range 1 + w.rng.IntN(3) {
		w.changePin()
		w.Run(w.upTo(2 * second))
	}
	if !w.Until(homeWithin, w.atHome) {
		w.stuck("home", fmt.Sprintf("names are not at home %v after the last pin was set: %s", homeWithin, w.restless()))
		return
	}
	w.steady = false
	if w.rng.IntN(2) == 0 { // some names are on their way when it happens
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

// askOwn lets a client ask again and again for names that its region has.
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
			// Who gives up before its wait could be over has lost its connection.
			w.after(q.Wait/2, func() { free = free || h.cancelCall != 0 })
		}
		w.after(limit, func() {
			if revoked := w.check.forces[session] > 0; !free && !revoked && w.hasAlone(o, name, c) {
				w.violate("region", fmt.Sprintf("%v after client %d asked for %s, which nobody has and shard %d of its region %s owns, it is not granted",
					limit, c.Index, name, o.id, regionNames[c.p.region]))
			}
		})
	}
	c.p.later(500*ms, func() { w.askOwn(c, until, within) })
}

// ownName makes up a name that belongs to a shard of the client's region; "": it found
// none.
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

// hasAlone: the shard serves the name, and the client's gateways know that. Of names that
// came just before their region was cut off only the former owner may tell them.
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

// lostSteadily: a lease ended although its client and the service are well. Shorter ones
// than this may not survive a lost packet.
func (s *Session) lostSteadily(why core.LostReason) {
	if s.w.steady && why == core.LostDeadline && s.core.TTL() >= 3*second+5*s.w.farthest() {
		s.w.violate("lease", fmt.Sprintf("session %s, with a TTL of %v, lost its lease while nothing was broken", s.Name, s.core.TTL()))
	}
}
