package sim

import (
	"fmt"
	"slices"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/shard"
)

const (
	// rehomeTimeout bounds the time from the last pin change until no name is misplaced.
	rehomeTimeout = 60 * second
	// newShardAllowance is added for each pin that may need a shard of its own. Such shards get their voters one after
	// another, by dozens of RPCs, and each RPC that Config.CallLoss drops costs 10 s.
	newShardAllowance = 40 * second
	// localGrantTimeout bounds the latency of an uncontended local acquire in a partitioned region.
	localGrantTimeout = 2 * second
	// electionAllowance is added to localGrantTimeout if some of the region's nodes have just crashed.
	electionAllowance = 4 * second
)

// regionChecker checks a multi-region cluster before the fault phase: pinned names reach their home region in
// time, WAN latency alone expires no lease, and a partitioned region keeps granting its own locks.
type regionChecker struct{ w *World }

// run performs the multi-region checks while the workload is running.
func (rc regionChecker) run() {
	w := rc.w
	timeout := rehomeTimeout
	for range 1 + w.rng.IntN(3) {
		if w.cfg.Regions == 3 {
			timeout += newShardAllowance
		}
		w.faults.changePin(faultArgs{})
		w.Run(w.upTo(2 * second))
	}
	if !w.Until(timeout, w.rehomed) {
		if w.stats.Spans[shard.SpanRejected] > 0 && reducesRegistrations(w.cfg.ShardLimits) {
			return // a session fills a limit in both shards, so the migration must wait for the end of the workload
		}
		w.violateIfFirst("home", fmt.Sprintf("names are still misplaced %v after the last pin change: %s",
			timeout, w.final.pendingPlacement()))
		return
	}
	if w.rng.IntN(2) == 0 { // partition while a migration is in flight
		w.faults.changePin(faultArgs{})
		w.Run(w.upTo(4 * second))
	}
	duration, maxLatency, f := 2*second+w.upTo(w.upTo(30*second)), localGrantTimeout, FaultRegionCut
	if w.rng.IntN(4) == 0 {
		f, maxLatency = FaultNoMetaQuorum, maxLatency+electionAllowance
		w.faults.breakMetaQuorum(faultArgs{duration: duration})
	} else {
		w.faults.undoAfter(duration, w.CutRegion(w.rng.IntN(w.cfg.Regions), true, true))
	}
	w.recordFault(f, -1, f.String())
	for region := range w.cfg.Regions {
		a, b := w.AddClientIn(region), w.AddClientIn(region)
		a.scripted, b.scripted = true, true
		a.Open(5 * second)
		b.openCurl(5 * second)
		rc.acquireLocalNames(a, w.now+duration, maxLatency)
		rc.acquireLocalNames(b, w.now+duration, maxLatency)
	}
	w.Run(duration + w.upTo(5*second))
}

// acquireLocalNames makes c acquire a fresh name of its own region every 500 ms, and reports a violation if a
// grant takes longer than maxLatency.
func (rc regionChecker) acquireLocalNames(c *Client, until, maxLatency Time) {
	w := rc.w
	if w.now >= until || c.Session == nil && c.curlSession == nil {
		return
	}
	if o, name := rc.localName(c); name != "" && (c.curlSession == nil || c.curlSession.id != "") {
		limit, sentAt, satisfied := maxLatency, w.now, false
		q := Request{Name: name, Mode: lockv1.Mode_MODE_EXCLUSIVE, Wait: second}
		granted := func() {
			satisfied = true
			w.stats.MaxLocalGrant = max(w.stats.MaxLocalGrant, w.now-sentAt)
		}
		var session string
		if c.curlSession == nil {
			session = c.Session.Name
			q.Wait = Wait
			c.Session.Acquire(q).onGranted = func(g *Grant) { granted(); g.Release() }
		} else {
			session = c.curlSession.Name
			limit += second
			c.curlSession.timeoutSlack = limit
			h := c.curlSession.acquire(q, true)
			h.onGranted = func(h *curlHold) { granted(); h.release() }
			// If the client cancels the acquire before half of its wait time, its connection broke. The
			// missing grant is then not a violation. Neither is a quota's rejection, which a script does not retry.
			w.after(q.Wait/2, func() { satisfied = satisfied || h.cancelCall != 0 })
			w.after(limit-ms, func() { satisfied = satisfied || h.overQuota })
		}
		w.after(limit, func() {
			if !satisfied && !w.forces.revoked[session] && rc.routable(o, name, c) {
				w.violate("region", fmt.Sprintf("no grant %v after client %d requested the free lock %s from shard "+
					"%d in its own region %s",
					limit, c.Index, name, o.id, regionNames[c.p.region]))
			}
		})
	}
	c.p.later(500*ms, func() { rc.acquireLocalNames(c, until, maxLatency) })
}

// localName returns a fresh name and the shard in the client's region that serves it, or "" if it finds none.
func (rc regionChecker) localName(c *Client) (*shardOwnership, string) {
	var local []*shardOwnership
	for _, o := range rc.w.ownership.all {
		if s := placement.ShardByID(rc.w.maps.newest, uint32(o.id)); s.GetRegion() == regionNames[c.p.region] &&
			!s.SurvivesRegion && len(o.serves) > 0 {
			local = append(local, o)
		}
	}
	for range 20 {
		if len(local) == 0 {
			break
		}
		o := pick(rc.w, local)
		if name := fmt.Sprintf("%sown/%d", pick(rc.w, o.serves).Prefix, rc.w.newCall()); rc.routable(o, name, c) {
			return o, name
		}
	}
	return nil, ""
}

// routable reports whether shard o serves the name and the maps of all the client's gateways say so. If a
// name migrated just before the partition, a gateway with an older map depends on a redirect from the
// unreachable source.
func (rc regionChecker) routable(o *shardOwnership, name string, c *Client) bool {
	h := shard.HashName(name)
	x := shard.Selector{Prefix: name, HashFirst: h, HashLast: h}
	for _, g := range c.gws {
		m := rc.w.maps.byGeneration[g.generation]
		if !shard.Covers(placement.Selectors(placement.ShardByID(m, uint32(o.id))), x) {
			return false
		}
	}
	return shard.Covers(o.serves, x)
}

// checkVoters reports a violation if locks that must survive the loss of a region have half of their voters in one,
// before or after a pending move. It applies throughout a run, until a disaster.
func (rc regionChecker) checkVoters(m *placementv1.Map) {
	for _, s := range m.Shards {
		if !s.SurvivesRegion || len(s.Owns) == 0 || rc.w.faults.disasters > 0 {
			continue
		}
		o := placement.OperatorOf(m, s.Id)
		for _, absent := range [][]uint64{o.GetNewReplicas(), o.GetOldReplicas()} {
			voters, byRegion := len(s.Replicas)-len(absent), map[string]int{}
			for _, r := range s.Replicas {
				region := placement.NodeByID(m, r.Node).Region
				if !slices.Contains(absent, r.Id) {
					byRegion[region]++
				}
				if 2*byRegion[region] >= voters {
					rc.w.violate("P12", fmt.Sprintf("map %d leaves shard %d no quorum without region %s",
						m.Generation, s.Id, region))
					return
				}
			}
		}
	}
}
