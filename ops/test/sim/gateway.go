package sim

import (
	"fmt"
	"maps"
	"slices"

	gwcore "github.com/mortise-lock/mortise/gateway/core"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/quota"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/grpc/codes"
)

// gateway is the simulated counterpart of package gateway. It connects gateway/core to node streams, client
// streams and unary calls.
type gateway struct {
	w   *World
	p   *proc
	idx int

	core       *gwcore.Core
	out        gwcore.Output
	inbox      []gwcore.Input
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
	calls      map[gwcore.CallID]*gwCall
	order      []*gwStream // open client streams, oldest first
	generation uint64      // of the placement map in use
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
	p.accept[sessionConn] = g.acceptSession
	return g
}

// start starts the gateway with empty state.
func (g *gateway) start() {
	w := g.w
	g.inc, g.started = g.p.inc, g.p.mono()
	g.core = gwcore.New(gwcore.Config{
		Tokens: w.codec, Random: w.rng.Uint64, Region: regionNames[g.p.region], Retention: w.cfg.ShardLimits.Retention,
	})
	g.inbox, g.armed, g.wakeAt = nil, false, 0
	g.cpu, g.out = cpu{}, gwcore.Output{} // the previous process may have died during a step
	g.generation, g.mapSource, g.mapAt, g.mapHint, g.lastMapRequest = 0, g.idx, 0, 0, 0
	g.streams, g.calls, g.order = map[gwcore.StreamID]*gwStream{}, map[gwcore.CallID]*gwCall{}, nil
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

// teardown drops the state of an exited gateway and fails its unary calls with a connection reset.
func (g *gateway) teardown() {
	for _, id := range slices.Sorted(maps.Keys(g.calls)) {
		g.calls[id].call.respond(nil, resetFailure)
	}
	g.core, g.streams, g.calls, g.order, g.nodes = nil, nil, nil, nil, nil
}

func (g *gateway) now() gwcore.Time { return g.p.mono() - g.started }

func (g *gateway) post(in gwcore.Input) {
	g.inbox = append(g.inbox, in)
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
	g.batch, g.inbox = g.inbox, g.batch[:0]
	for i := range g.batch {
		g.core.Step(&g.batch[i], g.now(), &g.out)
	}
	if at, ok := g.core.Next(); ok && at <= g.now() {
		g.core.Step(&gwcore.Input{Kind: gwcore.Tick}, g.now(), &g.out)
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
		uint64(len(g.out.Results)))
	g.dispatch()
	g.out.Reset()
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
	for i := range out.Results {
		g.respond(&out.Results[i])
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

func (g *gateway) toClient(s *gwcore.StreamSend) {
	st := g.streams[s.Stream]
	if st == nil {
		return
	}
	f := &lockv1.SessionResponse{Replies: s.Replies, Renew: s.Renew}
	s.Replies = nil // the frame now owns the slice
	if g.w.cfg.Encode {
		f = clone(f)
	}
	st.c.send(st, f)
	if s.End {
		f := s.Failure
		if f == nil {
			f = endOK
		}
		st.c.close(st, f)
		st.forget()
	}
}

// endOK marks the end of a stream with status OK.
var endOK = &lockv1.Failure{}

// gwStream is one client's session stream at a gateway.
type gwStream struct {
	g  *gateway
	c  *conn
	id gwcore.StreamID
}

func (g *gateway) acceptSession(c *conn) (endpoint, *rejection) {
	if g.core == nil {
		return nil, &rejection{resetFailure}
	}
	g.lastID++
	st := &gwStream{g: g, c: c, id: gwcore.StreamID(g.lastID)}
	g.streams[st.id] = st
	g.order = append(g.order, st)
	g.post(gwcore.Input{Kind: gwcore.StreamOpened, Stream: st.id})
	return st, nil
}

func (st *gwStream) connected(*conn) {}

func (st *gwStream) received(_ *conn, body any) {
	if st.g.streams[st.id] == st {
		f := body.(*lockv1.SessionRequest)
		st.g.post(gwcore.Input{Kind: gwcore.StreamFrame, Stream: st.id, Frame: f, Rejections: st.g.overQuota(f.Calls)})
	}
}

// overQuota stands in for the quota middleware. It rejects calls at random, which must break no promise.
//
// The real middleware always admits the renewals of an SDK (TestRenewalsOfLateSessionPass). Rejecting them here tests
// pushback, but is a failure of the gateway, so it is omitted from the runs that inject one failure at a time.
func (g *gateway) overQuota(calls []*lockv1.Call) []*lockv1.Failure {
	if g.w.cfg.OverQuota == 0 {
		return nil
	}
	singleFailures := g.w.cfg.Faults != nil && len(g.w.cfg.Faults.Single) > 0
	rejections := make([]*lockv1.Failure, len(calls))
	for i, c := range calls {
		limited := c.GetAcquire() != nil || c.GetCancel() != nil || c.GetRelease() != nil ||
			c.GetKeepAlive() != nil && !singleFailures
		if limited && g.w.rng.Float64() < g.w.cfg.OverQuota {
			rejections[i] = quota.Exceeded(quota.Subject{Scope: quota.Client}, quota.Limits{}, quota.Rate, 20*ms)
			g.w.availability.disturbedAt = g.w.now // the client backs off
		}
	}
	return rejections
}

func (st *gwStream) ended(*conn, *lockv1.Failure) { st.forget() }

func (st *gwStream) forget() {
	g := st.g
	if g.streams[st.id] != st {
		return
	}
	delete(g.streams, st.id)
	if i := slices.Index(g.order, st); i >= 0 {
		g.order = slices.Delete(g.order, i, i+1)
	}
	g.post(gwcore.Input{Kind: gwcore.StreamClosed, Stream: st.id})
}

// gwCall is a unary call in progress at a gateway.
type gwCall struct {
	call         *unaryCall
	req          any
	generatedID  bool // the gateway chose the request id
	disconnected bool // the caller disconnected
}

// startCall passes a newly arrived unary call to the core.
func (g *gateway) startCall(u *unaryCall) {
	if g.core == nil || !g.p.up {
		u.respond(nil, &lockv1.Failure{Code: int32(codes.Unavailable), Message: "connection refused"})
		return
	}
	g.lastID++
	id := gwcore.CallID(g.lastID)
	u.id = id
	own := false
	if a, ok := u.req.(*lockv1.AcquireRequest); ok && a.RequestId == "" && a.Seq == 0 {
		own, a.RequestId = true, g.w.newRequestID()
	}
	g.calls[id] = &gwCall{call: u, req: u.req, generatedID: own}
	in := gwcore.Input{Kind: gwcore.CallStarted, Call: id, Caller: "simadmin", Request: u.req, GeneratedID: own}
	if u.timeout > 0 {
		in.Deadline = max(g.now()+u.timeout, 1)
	}
	g.post(in)
}

// callerDisconnected notifies the core that the client has abandoned a unary call.
func (g *gateway) callerDisconnected(u *unaryCall) {
	c := g.calls[u.id]
	if c == nil || c.call != u {
		if u.response != nil && u.generatedID {
			// The response was not delivered, and the client has no request ID with which to cancel a grant.
			if a, ok := u.response.(*lockv1.AcquireResponse); ok && a.Granted {
				g.post(gwcore.Input{Kind: gwcore.CallUndelivered, Caller: "simadmin", Request: u.req})
			}
		}
		return
	}
	c.disconnected = true
	g.post(gwcore.Input{Kind: gwcore.CallDisconnected, Call: u.id})
}

func (g *gateway) respond(a *gwcore.CallResult) {
	c := g.calls[a.Call]
	if c == nil {
		return
	}
	delete(g.calls, a.Call)
	if r, ok := a.Response.(*lockv1.RevokeSessionResponse); ok && len(r.UnreachableShards) > 0 {
		g.w.forces.watchRevocation(g, c.req.(*lockv1.RevokeSessionRequest).Id, r.UnreachableShards)
	}
	c.call.response, c.call.generatedID = a.Response, c.generatedID
	if c.disconnected {
		g.callerDisconnected(c.call)
		return
	}
	c.call.respond(a.Response, a.Failure)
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
	} else if m := n.currentMap; m.Generation > g.generation {
		g.p.later(w.net.delay(g.p, n.p)+w.net.delay(n.p, g.p), func() { g.setMap(m) })
	}
}

func (g *gateway) reaches(n *node) bool {
	return n.running() && !n.p.paused && !g.w.net.isCut(g.p.id, n.p.id) && !g.w.net.isCut(n.p.id, g.p.id)
}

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
