package sim

import (
	"math/bits"
	"slices"
	"strings"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/shard"
)

const (
	// sampleInterval is the resolution of the availability log.
	sampleInterval = 100 * ms
	// maxDelay is the latency, beyond the usual one, above which P12 counts a link or a disk as failed.
	maxDelay = 500 * ms
	// maxLoss is the packet loss above which a link counts as failed even while none of its frames is late.
	maxLoss = 0.2
)

// servers is a set of nodes and standalone gateways; see proc.server.
type servers uint64

// availability logs which processes, links and disks work. It reads only the simulated environment, and takes from the
// cluster only the location of names and replicas, so a shard that fails to elect or to serve is never its own excuse.
type availability struct {
	w       *World
	servers []*proc
	log     []*environment // an empty entry, then one per change
	// running and inc are indexed by process, as of the latest sample.
	running []bool
	inc     []uint64
	// lateUntil has, by pair of processes, the arrival time of the last frame that took longer than maxDelay.
	lateUntil map[[2]int]Time
	// starvedUntil has, by process, the end of its latest step that took longer than maxDelay.
	starvedUntil map[int]Time
	// refusedUntil has, by client process, the time until which a limit of Config.SmallGateway has told it to back off.
	refusedUntil map[int]Time
	// disturbedAt is the time of the latest fault or added delay, even one that is too small to be a failure.
	disturbedAt Time
	// pausedAt and pausedFor describe the latest pause of all nodes.
	pausedAt, pausedFor Time
	// The values of network.changes and ownershipChecker.changes at the latest sample.
	networkChanges, ownershipChanges int
}

// environment is the state of the world from one sample until the next entry of the log.
type environment struct {
	at Time
	// reach has, by process, the running servers to which it has a working link in both directions. It is empty for a
	// process that is down or paused.
	reach []servers
	// running has the clients that are neither down nor paused, by process.
	running []bool
	// voting has the nodes whose disks and workers work.
	voting servers
	// stalled has the gateways with a connection to a node that carries nothing, although probes may pass.
	stalled servers
	// full has the nodes that are low on disk space.
	full servers
	// dropsSteps is set while a fault stalls a migration by dropping the results of its steps.
	dropsSteps bool
	// unrecovered has the recovered shards whose survivors have not received the map with the recovery, and the
	// shards that lack a leader after the meta shard was recovered from a map that may omit their voters.
	unrecovered []shard.ID
	// generations has the generation of each gateway's map.
	generations []uint64
	placement   *placementv1.Map
	owners      []shardOwnership
}

func newAvailability(w *World) *availability {
	return &availability{w: w, log: []*environment{{}}, lateUntil: map[[2]int]Time{}, starvedUntil: map[int]Time{},
		refusedUntil: map[int]Time{}}
}

// addServer gives a node or a standalone gateway its element of the type servers.
func (a *availability) addServer(p *proc) {
	p.server = 1 << len(a.servers)
	a.servers = append(a.servers, p)
}

// late records that a message between two processes is delayed by d beyond the usual latency.
func (a *availability) late(from, to *proc, d Time) {
	if d > 0 {
		a.disturbedAt = a.w.now
	}
	if d > maxDelay {
		k := [2]int{from.id, to.id}
		a.lateUntil[k] = max(a.lateUntil[k], a.w.now+d)
	}
}

// starve records that a step of a process takes the time d. If that exceeds maxDelay, the process counts as paused.
func (a *availability) starve(p *proc, d Time) {
	if d > maxDelay {
		a.starvedUntil[p.id] = max(a.starvedUntil[p.id], a.w.now+d)
	}
}

// refuse records that a small gateway has told a client to retry after the time d. The client counts as paused until
// then, because no promise covers a gateway that is configured for less than its load.
func (a *availability) refuse(client *proc, d Time) {
	a.refusedUntil[client.id] = max(a.refusedUntil[client.id], a.w.now+d+sampleInterval)
}

// sample appends the current environment to the log, unless it equals the last entry.
func (a *availability) sample() {
	w, last := a.w, a.log[len(a.log)-1]
	e := *last
	e.at, e.placement, e.voting, e.full, a.running = w.now, w.maps.newest, 0, 0, a.running[:0]
	for _, p := range w.procs {
		if p.id == len(a.inc) {
			a.inc = append(a.inc, p.inc)
		}
		// A process that has restarted since the previous sample counts as down in this one.
		a.running = append(a.running, p.up && !p.paused && p.inc == a.inc[p.id] &&
			w.now >= max(a.starvedUntil[p.id], a.refusedUntil[p.id]))
		a.inc[p.id] = p.inc
	}
	changed := !slices.Equal(a.running, last.running)
	if changed {
		e.running = slices.Clone(a.running)
	}
	if changed || a.networkChanges != w.net.changes || len(a.lateUntil) > 0 {
		e.reach = a.currentLinks()
		a.networkChanges = w.net.changes
		changed = changed || !slices.Equal(e.reach, last.reach)
	}
	if a.ownershipChanges != w.ownership.changes || e.owners == nil {
		e.owners, a.ownershipChanges, changed = nil, w.ownership.changes, true
		for _, o := range w.ownership.all {
			e.owners = append(e.owners, *o)
		}
	}
	for _, n := range w.nodes {
		stalled := slices.ContainsFunc(n.loops, func(l *loop) bool { return w.now < l.stalledUntil })
		if d := n.disk; !stalled && !d.stalled && !d.low && d.extra <= maxDelay && !n.draining {
			e.voting |= n.p.server
		}
		if n.disk.extra > 0 || len(w.net.losses) > 0 {
			a.disturbedAt = w.now
		}
		if n.disk.low {
			e.full |= n.p.server
		}
	}
	e.stalled, e.dropsSteps = 0, len(w.faults.dropStepResults) > 0
	for _, g := range w.gws {
		if g.hasStalledConn() {
			e.stalled |= g.p.server
		}
	}
	e.unrecovered = nil
	for _, s := range e.placement.GetShards() {
		r, d := s.Replicas[0], w.faults.disaster
		if d != nil && d.lostMaps && w.leader(shard.ID(s.Id)) == nil || r.RecoveredFrom != 0 &&
			placement.ReplicaByID(placement.ShardByID(w.byID[worker.NodeID(r.Node)].currentMap, s.Id), r.Id) == nil {
			e.unrecovered = append(e.unrecovered, shard.ID(s.Id))
		}
	}
	changed = changed || !slices.Equal(e.unrecovered, last.unrecovered)
	if !slices.EqualFunc(w.gws, last.generations, func(g *gateway, n uint64) bool { return g.generation == n }) {
		e.generations, changed = nil, true
		for _, g := range w.gws {
			e.generations = append(e.generations, g.generation)
		}
	}
	if changed || e.placement != last.placement || e.voting != last.voting || e.full != last.full ||
		e.stalled != last.stalled || e.dropsSteps != last.dropsSteps {
		a.log = append(a.log, new(e))
	}
}

// currentLinks returns the value of environment.reach.
func (a *availability) currentLinks() []servers {
	w := a.w
	reach := make([]servers, len(w.procs))
	for _, p := range w.procs {
		for _, s := range a.servers {
			if a.running[p.id] && a.running[s.id] && !w.net.isCut(p.id, s.id) && !w.net.isCut(s.id, p.id) &&
				!w.net.dropsLarge(p, s) && max(w.net.lossRate(p, s), w.net.lossRate(s, p)) <= maxLoss &&
				w.net.addedLatency(p, s)+w.net.addedLatency(s, p) <= maxDelay {
				reach[p.id] |= s.server
			}
		}
	}
	for k, until := range a.lateUntil {
		if until < w.now {
			delete(a.lateUntil, k)
			continue
		}
		reach[k[0]] &^= w.procs[k[1]].server
		reach[k[1]] &^= w.procs[k[0]].server
	}
	return reach
}

// describe lists the servers that do not work, and the failed links among the others and to a client.
func (a *availability) describe(e *environment, c *Client) string {
	var failed []string
	for _, p := range a.servers {
		switch {
		case a.reachOf(e, p) == 0:
			failed = append(failed, p.name)
			continue
		case p.node >= 0 && e.voting&p.server == 0:
			failed = append(failed, p.name+"'s disk or worker")
		}
		for _, o := range append([]*proc{c.p}, a.servers...) {
			if (o == c.p || o.id > p.id) && a.reachOf(e, o) != 0 && a.reachOf(e, o)&p.server == 0 {
				failed = append(failed, p.name+"-"+o.name)
			}
		}
	}
	if len(failed) > 8 {
		failed = append(failed[:8], "and more")
	}
	return strings.Join(failed, " ")
}

// since returns the entries of the log that describe the time from t on.
func (a *availability) since(t Time) []*environment {
	i, _ := slices.BinarySearchFunc(a.log, t, func(e *environment, t Time) int { return int(e.at - t) })
	return a.log[max(i-1, 1):]
}

// reachOf returns the servers that p reaches. A process that started after the sample reaches all that run.
func (a *availability) reachOf(e *environment, p *proc) (s servers) {
	if p.id < len(e.reach) {
		return e.reach[p.id]
	}
	for _, o := range a.servers {
		if o.id < len(e.running) && e.running[o.id] {
			s |= o.server
		}
	}
	return s
}

// voters returns the nodes of a shard's voters before and after its pending replica move, if any.
func (a *availability) voters(e *environment, id shard.ID) (before, after servers) {
	o := placement.OperatorOf(e.placement, uint32(id))
	for _, r := range placement.ShardByID(e.placement, uint32(id)).GetReplicas() {
		s := a.w.byID[worker.NodeID(r.Node)].p.server
		if !slices.Contains(o.GetNewReplicas(), r.Id) {
			before |= s
		}
		if !slices.Contains(o.GetOldReplicas(), r.Id) {
			after |= s
		}
	}
	return before, after
}

// replicas returns the nodes of all replicas of a shard.
func (a *availability) replicas(e *environment, id shard.ID) servers {
	before, after := a.voters(e, id)
	return before | after
}

// isQuorum reports whether the nodes q are a majority of a shard's voters.
func (a *availability) isQuorum(e *environment, id shard.ID, q servers) bool {
	if m := placement.MigrationOf(e.placement, uint32(id)); m != nil && m.RecoveringShard == uint32(id) ||
		slices.Contains(e.unrecovered, id) {
		return false // the map lists only the survivor, which has not restarted yet
	}
	before, after := a.voters(e, id)
	return 2*(q&before).len() > before.len() && 2*(q&after).len() > after.len()
}

// reachesQuorum reports whether p reaches a majority of a shard's voters that have working disks and reach each other.
func (a *availability) reachesQuorum(e *environment, p *proc, id shard.ID) bool {
	candidates := a.replicas(e, id) & e.voting & a.reachOf(e, p)
	for q := candidates; q != 0; q = (q - 1) & candidates {
		if a.isQuorum(e, id, q) && a.connected(e, q, q) {
			return true
		}
	}
	return false
}

// lacksSpace reports whether a shard may be left with a leader whose disk is nearly full: a replica has such a disk,
// and an admin has drained another, which therefore does not take over.
func (a *availability) lacksSpace(e *environment, id shard.ID) bool {
	return a.replicas(e, id)&e.full != 0 && slices.ContainsFunc(e.placement.Nodes, func(n *placementv1.Node) bool {
		return !placement.Active(n) && a.replicas(e, id)&a.w.byID[worker.NodeID(n.Id)].p.server&^e.full != 0
	})
}

// connected reports whether every server in from reaches every server in to.
func (a *availability) connected(e *environment, from, to servers) bool {
	return !slices.ContainsFunc(a.servers, func(p *proc) bool {
		return from&p.server != 0 && to&^a.reachOf(e, p) != 0
	})
}

func (s servers) len() int { return bits.OnesCount64(uint64(s)) }

// owner returns the shard that renews the holds of a name: in a migration, the source until it has purged the span.
func (e *environment) owner(name string) (id shard.ID, frozen bool) {
	contains := func(s shard.Selector) bool { return s.Contains(name) }
	frozen = true
	for _, o := range e.owners {
		if slices.ContainsFunc(o.owns, contains) {
			if id == 0 || !slices.ContainsFunc(o.incoming, contains) {
				id = o.id
			}
			frozen = frozen && !slices.ContainsFunc(o.serves, contains)
		}
	}
	return id, frozen
}

// route returns the shard to which a gateway must send a name first. A gateway that reaches the meta shard has no
// excuse for an old map.
func (a *availability) route(e *environment, g *gateway, name string) shard.ID {
	m := e.placement
	if old := a.w.maps.byGeneration[e.generations[g.idx]]; old != nil && old != m && !a.reachesQuorum(e, g.p, 0) {
		m = old
	}
	for _, s := range m.Shards[1:] {
		if slices.ContainsFunc(placement.Selectors(s), func(s shard.Selector) bool { return s.Contains(name) }) {
			return shard.ID(s.Id)
		}
	}
	return 0
}
