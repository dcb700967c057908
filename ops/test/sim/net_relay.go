package sim

import (
	"github.com/mortise-lock/mortise/internal/network/peertable"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/worker"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// router is the simulated counterpart of relay.Pool. It probes the nodes for one process.
type router struct {
	p     *proc
	table *peertable.Table
	// onChange has the callbacks of the process's node and gateways.
	onChange []func(node, via uint64)
}

// newRouter returns a router that runs until the process exits.
func newRouter(p *proc) *router {
	r := &router{p: p}
	r.table = peertable.New(func(node, via uint64) {
		for _, f := range r.onChange {
			f(node, via)
		}
	})
	p.later(p.w.upTo(peertable.ProbeInterval), r.tick)
	return r
}

func (r *router) setMap(m *placementv1.Map) {
	var nodes []peertable.Node
	for _, n := range m.Nodes {
		if !r.isLocal(n.Id) {
			nodes = append(nodes, peertable.Node{ID: n.Id, Region: n.Region})
		}
	}
	r.table.SetNodes(r.p.local(), nodes)
}

func (r *router) node(id uint64) *node { return r.p.w.byID[worker.NodeID(id)] }

func (r *router) isLocal(id uint64) bool { return r.node(id) != nil && r.node(id).p == r.p }

// relayTo returns the node through which calls to n are sent, or nil.
func (r *router) relayTo(n *node) *node { return r.node(r.table.Via(uint64(n.id))) }

func (r *router) tick() {
	for _, probe := range r.table.Tick(r.p.local()) {
		r.send(probe)
	}
	r.p.later(peertable.ProbeInterval, r.tick)
}

// send models a probe. To save events, the state of the network at the time of sending decides its fate.
func (r *router) send(probe peertable.Probe) {
	w, at, rtt := r.p.w, r.p, Time(0)
	if via, to := r.node(probe.Via), r.node(probe.Node); to != nil && w.net.lossyPath(r.p, via, to) {
		r.sendLossy(probe, via, to)
		return
	}
	var paused *proc
	for _, id := range [...]uint64{probe.Via, probe.Node} {
		if id == 0 {
			continue
		}
		n := r.node(id)
		if n == nil || !n.running() || w.net.isCut(at.id, n.p.id) || w.net.isCut(n.p.id, at.id) ||
			probe.Padded && w.net.dropsLarge(at, n.p) {
			return
		}
		if n.p.paused {
			paused = n.p
		}
		at, rtt = n.p, rtt+w.net.delay(at, n.p)+w.net.delay(n.p, at)
	}
	if paused == nil && probe.Via == 0 && rtt < peertable.ProbeInterval/10 {
		r.table.Answered(r.p.local(), probe, r.stateOf(probe))
		return
	}
	inc, deadline := r.p.inc, w.now+peertable.ProbeTimeout
	answer := func() {
		if r.p.inc == inc && w.now+rtt < deadline {
			state := r.stateOf(probe)
			r.p.later(rtt, func() { r.table.Answered(r.p.local(), probe, state) })
		}
	}
	if paused != nil {
		paused.whenAwake(false, answer)
	} else {
		answer()
	}
}

func (r *router) sendLossy(probe peertable.Probe, via, to *node) {
	w, deadline := r.p.w, r.p.w.now+peertable.ProbeTimeout
	var state *nodev1.PeerState
	q := tcpCall{from: r.p, via: via, to: to, serve: func() { state = r.stateOf(probe) }}
	if probe.Padded {
		q.size = maxPacket + 1
	}
	w.net.call(q, func(ok bool) {
		if ok && w.now < deadline {
			r.table.Answered(r.p.local(), probe, state)
		}
	})
}

func (r *router) stateOf(probe peertable.Probe) *nodev1.PeerState {
	return r.node(probe.Node).performance.state
}

// transmitVia is like transmit, through a relay unless via is nil.
func (w *World) transmitVia(from *proc, via *node, to *proc, extraDelay Time, f func()) {
	if via == nil {
		w.transmit(from, to, extraDelay, f)
		return
	}
	w.transmit(from, via.p, extraDelay, func() {
		if via.running() {
			w.transmit(via.p, to, 0, f)
		}
	})
}

// relayedStream joins a gateway's stream to a relay with the relay's stream to the target.
type relayedStream struct{ in, out *conn }

func (n *node) acceptRelay(c *conn) (endpoint, *rejection) {
	s := &relayedStream{in: c}
	s.out = n.w.dial(exchangeConn, n.p, c.dialer.handler.(*nodeConn).n.p, s)
	return s, nil
}

func (s *relayedStream) other(c *conn) *conn {
	if c == s.in {
		return s.out
	}
	return s.in
}

func (s *relayedStream) connected(*conn) {}

func (s *relayedStream) received(c *conn, body any) { s.other(c).send(s, body) }

func (s *relayedStream) ended(c *conn, f *lockv1.Failure) { s.other(c).close(s, f) }
