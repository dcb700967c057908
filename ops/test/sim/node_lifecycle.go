package sim

import (
	"errors"
	"fmt"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/eventloop"
	"github.com/mortise-lock/mortise/node/exchange"
	"github.com/mortise-lock/mortise/node/lifecycle"
	"github.com/mortise-lock/mortise/node/peerrpc"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/driver/planner"
	"github.com/mortise-lock/mortise/shard"
)

func (w *World) nodeInfo(idx, region int) *placementv1.Node {
	i := &placementv1.Node{
		Name: fmt.Sprintf("n%d", idx+1), Address: fmt.Sprintf("127.0.0.1:%d", 7000+idx), Region: regionNames[region],
	}
	if w.cfg.Zones > 0 {
		i.Zone = zoneName(min(idx-region*w.cfg.Nodes/w.cfg.Regions, w.cfg.Zones-1))
	}
	return i
}

// newNode creates a node without a cluster, and its streams to all other nodes.
func (w *World) newNode(region int) *node {
	idx := len(w.nodes)
	n := &node{w: w, p: w.newProc(fmt.Sprintf("node%d", idx+1), region), idx: idx, info: w.nodeInfo(idx, region)}
	n.p.node = idx
	w.clocks.setRight(n)
	w.availability.addServer(n.p)
	n.disk = newDisk(n)
	for _, o := range w.nodes {
		n.raftStreams = append(n.raftStreams, newRaftStreams(n, o))
		o.raftStreams = append(o.raftStreams, newRaftStreams(o, n))
		if o.running() {
			o.openRaftStreams(idx)
		}
	}
	n.raftStreams = append(n.raftStreams, [classes]*raftStream{})
	w.nodes = append(w.nodes, n)
	w.outbox = append(w.outbox, [classes][]worker.RaftMessage{})
	return n
}

// pathChanged moves the Raft streams to a node onto its new path.
func (n *node) pathChanged(id, _ uint64) {
	if o := n.w.byID[worker.NodeID(id)]; o != nil {
		for _, rs := range n.raftStreams[o.idx] {
			rs.broken()
			rs.dial()
		}
	}
}

func (n *node) openRaftStreams(to int) {
	for _, rs := range n.raftStreams[to] {
		if rs != nil {
			rs.dialling = false
			rs.open()
		}
	}
}

// start starts the node from the contents of its disk.
func (n *node) start() error {
	w := n.w
	states, err := n.disk.load()
	if err != nil {
		return err
	}
	replicas, err := n.replicaManager().Load(n.storedMap, states)
	if err != nil {
		return err
	}
	for _, r := range replicas {
		if r.Meta != nil {
			w.observeMap(r.Meta.Map())
		}
	}
	limits := w.cfg.Limits
	limits.SpanNames = w.cfg.SpanNames
	m := lifecycle.StartupMap(n.storedMap, replicas)
	workers, err := eventloop.NewWorkers(worker.Config{
		Node: n.id, Replicas: replicas, Snapshots: w.cfg.Snapshots, Limits: limits,
		ClusterVersion: m.ClusterVersion, TokenLead: m.TokenLead,
	}, w.cfg.Workers)
	if err != nil {
		return err
	}
	n.loops, n.draining, n.currentMap, n.persisting = nil, false, nil, false
	n.pending, n.steps, n.leaders = map[uint64]func(worker.CallResult){}, peerrpc.NewStepRouter(n.id),
		exchange.NewLeaders(replicas)
	n.router = newRouter(n.p)
	n.router.onChange = append(n.router.onChange, n.pathChanged)
	n.setMap(m)
	for _, wk := range workers {
		n.loops = append(n.loops, &loop{
			n: n, w: wk, in: new(worker.Input), spare: new(worker.Input), inc: n.p.inc, seen: map[shard.ID]uint64{},
			followsClock: placement.TokensFollowClock(m),
		})
	}
	n.started, n.ticker.Last, n.pauses = n.p.local(), n.p.local(), eventloop.PauseDetector{}
	n.performance = performance{lastTick: n.started}
	n.pauses.Observe(n.ticker.Last)
	n.streams, n.crashIn, n.crashAfterVotes, n.onExpire = nil, 0, 0, nil
	n.p.accept[exchangeConn], n.p.accept[relayConn] = n.acceptExchange, n.acceptRelay
	for i := range n.raftStreams {
		n.openRaftStreams(i)
	}
	for _, l := range n.loops {
		l.wake()
	}
	w.q.push(n.p.at(n.started+w.upTo(eventloop.TickInterval)), tickEvent{n}, n.p.inc)
	n.p.later(w.upTo(lifecycle.MapPollInterval), n.pullMap)
	n.watchLeaders()
	w.note(n.p, "node started")
	return nil
}

// crash kills the process and discards unsynced writes. If hostDown is set, its host fails too, so peers
// receive no connection resets.
func (n *node) crash(hostDown bool) {
	if !n.p.up {
		return
	}
	w := n.w
	w.note(n.p, "crash")
	n.p.exit(hostDown)
	n.teardown()
	n.disk.crash(w.rng)
}

// teardown drops the state of an exited process, breaks its peers' streams and stops its embedded gateway.
func (n *node) teardown() {
	w := n.w
	n.loops, n.streams, n.pending, n.driver = nil, nil, nil, nil
	for _, o := range w.nodes {
		if o == n {
			continue
		}
		for _, rs := range o.raftStreams[n.idx] {
			if rs.up && (rs.via != nil || !w.net.isCut(n.p.id, o.p.id)) {
				w.after(w.net.delay(n.p, o.p), func() {
					if rs.up && rs.inc != rs.to.p.inc {
						rs.broken()
					}
				})
			}
		}
		for _, rs := range n.raftStreams[o.idx] {
			rs.up = false
		}
	}
	for _, g := range w.gws {
		if g.p == n.p {
			g.teardown()
		}
	}
}

// restart starts a stopped process. If its disk is corrupt, the start must fail, and the node stays down
// permanently.
func (n *node) restart() {
	if n.p.up || n.dead || n.heldDown {
		return
	}
	n.p.boot()
	if n.id == 0 {
		n.join()
		return
	}
	n.catchUpMap()
	err := n.start()
	corrupted := n.disk.corrupted
	switch {
	case errors.Is(err, lifecycle.ErrRemoved):
		n.w.note(n.p, "start failed: "+err.Error())
		n.dead = true
	case err != nil && corrupted:
		n.w.note(n.p, "start failed: "+err.Error())
		n.w.stats.CorruptDisks++
		n.dead = true
	case err != nil:
		n.w.violate("P9", fmt.Sprintf("node %d failed to restart: %v", n.id, err))
		n.dead = true
	case corrupted:
		n.w.violate("corruption", fmt.Sprintf("node %d started on corrupted data", n.id))
	}
	if n.dead {
		n.p.exit(false)
		n.teardown()
		return
	}
	for _, g := range n.w.gws {
		if g.p == n.p {
			g.start()
		}
	}
}

// drain starts a graceful shutdown.
func (n *node) drain() {
	if !n.p.up || n.draining {
		return
	}
	n.w.note(n.p, "draining")
	n.draining, n.drainEnd = true, n.p.local()+lifecycle.DrainTimeout
	for _, l := range n.loops {
		l.wake()
	}
}

// finishShutdown exits after the drain has completed or timed out, and schedules a restart.
func (n *node) finishShutdown() {
	if !n.p.up {
		return
	}
	n.w.note(n.p, "stopped")
	n.p.exit(false)
	n.teardown()
	n.disk.store.SetOnSynced(nil)
	n.disk.store.Sync(-1)
	n.disk.crash(nil)
	n.w.after(n.w.between(200*ms, 5*second), n.restart)
}

// fatal exits after a fatal error and schedules a restart, as a supervisor would.
func (n *node) fatal(err error) {
	n.w.note(n.p, "fatal error: "+err.Error())
	n.crash(false)
	n.w.after(n.w.between(500*ms, 5*second), n.restart)
}

// addNode starts a node with an empty disk that joins the cluster.
func (w *World) addNode(region int) *node {
	n := w.newNode(region)
	n.nonce = w.rng.Uint64() | 1
	w.note(n.p, "node added")
	n.p.later(w.upTo(second), n.join)
	return n
}

// join calls the meta shard's leader once per second until the node has an ID.
func (n *node) join() {
	w := n.w
	if l := w.leader(0); l != nil {
		w.transmit(n.p, l.p, 0, func() { l.serveJoin(n) })
	}
	n.p.later(second, func() {
		if n.id == 0 {
			n.join()
		}
	})
}

// serveJoin is the counterpart of the Join call. A node with the name of a lost one replaces it.
func (n *node) serveJoin(from *node) {
	if n.driver == nil {
		return
	}
	i, ctl := from.info, n.driver.ctl
	add := &placementv1.AddNodeCommand{
		Node: &placementv1.Node{
			JoinNonce: from.nonce, Name: i.Name, Address: i.Address, Region: i.Region, Zone: i.Zone,
		},
	}
	for _, o := range n.currentMap.Nodes {
		if o.Address == add.Node.Address && o.JoinNonce != add.Node.JoinNonce {
			n.propose(&placementv1.UpdateNodeCommand{Node: o.Id, Address: new(placement.PlaceholderAddress(o.Id))}, nil)
		}
	}
	state := ctl.Executor.ClusterState(n.p.mono(), ctl.Map, ctl.Loads)
	var err error
	add.Replaces, err = planner.CheckRejoin(state, add.Node)
	if err != nil {
		return
	}
	n.propose(add, func(p worker.CallResult) {
		if p.Err != nil {
			return
		}
		if add.Replaces != 0 {
			n.w.cover(pathRejoin)
		}
		n.w.transmit(n.p, from.p, 0, func() { from.joined(p.Map) })
	})
}

func (n *node) joined(m *placementv1.Map) {
	if n.id != 0 || !n.p.up {
		return
	}
	n.id, n.storedMap = worker.NodeID(placement.NodeByNonce(m, n.nonce).Id), m
	if err := n.start(); err != nil {
		n.w.violate("placement", fmt.Sprintf("node %d failed to start after joining: %v", n.id, err))
	}
}

// retire permanently stops a node that was removed from the map, as an admin would.
func (n *node) retire() {
	if n.dead {
		return
	}
	n.w.note(n.p, "removed from the cluster")
	n.dead = true
	n.crash(false)
}
