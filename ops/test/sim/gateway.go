package sim

import (
	"fmt"
	"maps"
	"slices"

	gwcore "github.com/mortise-lock/mortise/gateway/core"
	"github.com/mortise-lock/mortise/gateway/inbox"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
)

// gateway is the simulated counterpart of package gateway. It connects gateway/core to node streams and client
// streams.
type gateway struct {
	w   *World
	p   *proc
	idx int

	core       *gwcore.Core
	out        gwcore.Output
	inbox      *inbox.Inbox
	batch      []gwcore.Input
	cpu        cpu
	armed      bool
	wakeAt     Time
	started    Time // on the monotonic clock
	inc        uint64
	lastID     uint64
	router     *router
	nodes      map[uint64]*nodeConn
	streams    map[gwcore.StreamID]*gwStream
	checker    *callChecker
	generation uint64 // of the placement map in use
	// mapSource is the round-robin index of the node that is polled for maps. It advances when that node is
	// unreachable or the core requests a newer map.
	mapSource      int
	mapAt          worker.NodeID // if set, the node to poll instead of mapSource
	mapHint        worker.NodeID // a node that has a newer map; becomes mapAt at the core's next request
	lastMapRequest Time          // limits the core's map requests to one per second
}

type (
	gwStep struct{ *gateway }
	gwWake struct{ *gateway }
)

func (w *World) newGateway(idx int, p *proc) *gateway {
	g := &gateway{w: w, p: p, idx: idx}
	p.accept[clientConn] = g.acceptStream
	return g
}

// start starts the gateway with empty state.
func (g *gateway) start() {
	w := g.w
	g.inc, g.started = g.p.inc, g.p.mono()
	cfg := gwcore.Config{
		Tokens: w.codec, Random: w.rng.Uint64, Region: regionNames[g.p.region], Retention: w.cfg.ShardLimits.Retention,
	}
	if g.isSmall() {
		cfg.Limits = w.cfg.SmallGateway
	}
	g.core, g.checker = gwcore.New(cfg), newCallChecker(g)
	g.inbox, g.armed, g.wakeAt = inbox.New(), false, 0
	g.cpu, g.out = cpu{}, gwcore.Output{} // the previous process may have died during a step
	g.generation, g.mapSource, g.mapAt, g.mapHint, g.lastMapRequest = 0, g.idx, 0, 0, 0
	g.streams = map[gwcore.StreamID]*gwStream{}
	g.nodes = map[uint64]*nodeConn{}
	if n := g.localNode(); n != nil {
		g.router = n.router
	} else {
		g.router = newRouter(g.p)
	}
	g.router.onChange = append(g.router.onChange, g.pathChanged)
	g.p.later(5*ms+w.upTo(200*ms), func() {
		g.setMap(w.initialMap) // models a stale cached map
		g.watchMap()
	})
	w.note(g.p, "gateway started")
}

// isSmall reports whether the gateway has the limits of Config.SmallGateway.
func (g *gateway) isSmall() bool { return g.idx == 0 && g.w.cfg.SmallGateway != gwcore.Limits{} }

// localNode returns the node in the gateway's process, or nil.
func (g *gateway) localNode() *node {
	for _, n := range g.w.nodes {
		if n.p == g.p {
			return n
		}
	}
	return nil
}

// crash kills a standalone gateway.
func (g *gateway) crash(hostDown bool) {
	g.w.note(g.p, "gateway crashed")
	g.p.exit(hostDown)
	g.teardown()
}

// teardown drops the state of an exited gateway and fails its unary requests with a connection reset.
func (g *gateway) teardown() {
	for _, id := range slices.Sorted(maps.Keys(g.streams)) {
		if r, ok := g.streams[id].transport.(*unaryRequest); ok { // a conn resets itself
			r.end(resetFailure)
		}
	}
	g.core, g.checker, g.streams, g.nodes = nil, nil, nil, nil
}

func (g *gateway) now() gwcore.Time { return g.p.mono() - g.started }

func (g *gateway) post(in gwcore.Input) {
	g.inbox.PostEvent(in)
	g.wake()
}

func (g *gateway) wake() {
	if g.armed || g.cpu.deferWake() {
		return
	}
	g.armed = true
	g.w.q.push(g.w.now+10*us+g.w.upTo(g.w.cfg.StepTime), gwStep{g}, g.inc)
}

func (e gwStep) fire(inc uint64) {
	g := e.gateway
	if g.inc != inc || g.p.inc != inc {
		return
	}
	if g.p.paused {
		g.p.whenAwake(true, g.step)
		return
	}
	g.step()
}

func (e gwWake) fire(inc uint64) {
	g := e.gateway
	if g.inc != inc || g.p.inc != inc || g.wakeAt == 0 || g.w.now < g.wakeAt {
		return
	}
	g.wakeAt = 0
	g.wake()
}

func (g *gateway) step() {
	g.armed = false
	g.batch = g.inbox.Take(g.batch, g.now())
	for i := range g.batch {
		g.core.Step(&g.batch[i], g.now(), &g.out)
	}
	if at, ok := g.core.Next(); ok && at <= g.now() {
		g.core.Step(&gwcore.Input{Kind: gwcore.Tick}, g.now(), &g.out)
	}
	if !g.w.cfg.NoHistory {
		g.checker.observe(g.batch, &g.out)
	}
	if g.w.cfg.CPUCost > 0 {
		g.cpu.spend(g.p, gatewayStepCost(g.batch, &g.out), g.finishStep, g.wake)
		return
	}
	g.finishStep()
}

// finishStep executes the output of a step whose CPU time has elapsed.
func (g *gateway) finishStep() {
	clear(g.batch)
	g.w.stats.Steps++
	g.w.mix(1<<63 ^ uint64(g.idx)<<56 ^ uint64(len(g.out.Nodes))<<40 ^ uint64(len(g.out.Streams))<<20 ^
		uint64(len(g.out.Undeliverable)))
	g.dispatch()
	g.out.Reset()
	if g.inbox.Len() > 0 {
		g.wake()
	}
	if at, ok := g.core.Next(); ok {
		// Convert from the monotonic clock to the local clock, which also counts suspended time.
		when := max(g.p.at(at+g.started+g.p.suspendedFor), g.w.now)
		if g.wakeAt == 0 || when < g.wakeAt {
			g.wakeAt = when
			g.w.q.push(when, gwWake{g}, g.inc)
		}
	}
}

func (g *gateway) dispatch() {
	out := &g.out
	for i := range out.Nodes {
		s := &out.Nodes[i]
		if g.isSmall() && len(s.Requests) > 0 && g.w.chance(0.01) { // the node's outbox is full
			g.core.Requeue(s.Requests, g.now())
			s.Requests, g.w.availability.disturbedAt = nil, g.w.now
		}
		if nc := g.nodes[s.Node]; nc != nil {
			nc.send(s)
		}
	}
	for _, id := range out.DropNodes {
		if nc := g.nodes[id]; nc != nil {
			nc.reset()
		}
	}
	for i := range out.Streams {
		g.toClient(&out.Streams[i])
	}
	for _, r := range out.Undeliverable {
		g.undelivered(r)
	}
	for _, c := range out.Blocking {
		g.serveBlocking(c)
	}
	if out.MapAt != 0 {
		g.mapHint = worker.NodeID(out.MapAt)
	}
	if out.WantMap && g.w.now-g.lastMapRequest > second {
		g.mapSource++
		g.mapAt, g.mapHint, g.lastMapRequest = g.mapHint, 0, g.w.now
	}
	if out.MapAt != 0 { // a call waits for a map that a real watch delivers without a poll's delay
		g.pollMap()
	}
}

// mapSources returns the nodes in the gateway's map, those in its own region first. If none of them is
// reachable, it returns all nodes, as a real gateway falls back to its configured seed addresses.
func (g *gateway) mapSources() []*node {
	m := g.w.maps.byGeneration[g.generation]
	all := slices.DeleteFunc(slices.Clone(g.w.nodes), func(n *node) bool {
		return placement.NodeByID(m, uint64(n.id)) == nil
	})
	if !slices.ContainsFunc(all, g.reaches) {
		all = slices.Clone(g.w.nodes)
	}
	far := func(n *node) int {
		if n.p.region == g.p.region {
			return 0
		}
		return 1
	}
	slices.SortStableFunc(all, func(a, b *node) int { return far(a) - far(b) })
	return all
}

// watchMap models the gateway's map watch by polling, which leaves the gateway with stale maps more often.
func (g *gateway) watchMap() {
	g.pollMap()
	g.p.later(g.w.between(100*ms, 500*ms), g.watchMap)
}

// pollMap asks the watched node for a newer map, and switches nodes if that one is unreachable.
func (g *gateway) pollMap() {
	w := g.w
	all := g.mapSources()
	n := all[g.mapSource%len(all)]
	if o := w.byID[g.mapAt]; o != nil {
		n = o
	}
	if !g.reaches(n) {
		g.mapAt = 0
		g.mapSource++
	} else if m := n.currentMap; m.Generation > g.generation && g.mayFollow(m) {
		g.p.later(w.net.delay(g.p, n.p)+w.net.delay(n.p, g.p), func() { g.setMap(m) })
	}
}

// mayFollow is the counterpart of upstream.Cluster.checkHistory. If only lost nodes and this gateway know that the
// survivor of a recovery had been replaced, it stands for the admin who empties the gateway's directory.
func (g *gateway) mayFollow(m *placementv1.Map) bool {
	if n := g.localNode(); n != nil {
		return !forked(n.currentMap, m)
	}
	own := g.w.maps.byGeneration[g.generation]
	return own == nil || g.w.mayFollow(g.p, own, m) || replacedSurvivor(own, m)
}

func (g *gateway) reaches(n *node) bool { return n.answers(g.p) }

func (g *gateway) setMap(m *placementv1.Map) {
	if m.Generation <= g.generation {
		return
	}
	g.w.observeMap(m)
	r, err := placement.RouterFromMap(m)
	if err != nil {
		g.w.violate("map", err.Error())
		return
	}
	g.generation = m.Generation
	if g.w.tracing() {
		g.w.note(g.p, fmt.Sprint("map of generation ", m.Generation))
	}
	g.post(gwcore.Input{Kind: gwcore.MapUpdate, Map: m, Router: r})
	g.syncNodeConns(m)
}
