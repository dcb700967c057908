package sim

import (
	"maps"
	"slices"

	gwcore "github.com/mortise-lock/mortise/gateway/core"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// nodeConn keeps one exchange stream to one node open.
type nodeConn struct {
	g        *gateway
	n        *node
	c        *conn
	up       bool
	first    bool
	dialedAt Time
	backoff  Time
	gen      uint64
	removed  bool // the node is no longer in the map
	lastPing Time // the stream's age when the latest ping was sent
	rtt      Time // smoothed round-trip time
	acquires unansweredAcquires
}

// syncNodeConns opens and closes node connections to match the map.
func (g *gateway) syncNodeConns(m *placementv1.Map) {
	for _, id := range slices.Sorted(maps.Keys(g.nodes)) {
		if placement.NodeByID(m, id) == nil {
			nc := g.nodes[id]
			nc.removed = true
			nc.c.close(nc, nil)
			nc.disconnected()
			delete(g.nodes, id)
		}
	}
	if g.localNode() == nil {
		g.router.setMap(m)
	}
	for _, n := range m.Nodes {
		if g.nodes[n.Id] == nil {
			nc := &nodeConn{g: g, n: g.w.byID[worker.NodeID(n.Id)], backoff: 50 * ms, acquires: unansweredAcquires{}}
			g.nodes[n.Id] = nc
			nc.dial()
		}
	}
}

// hasStalledConn reports whether one of the gateway's streams to the nodes is stalled, which probes do not show.
func (g *gateway) hasStalledConn() bool {
	for _, nc := range g.nodes {
		if nc.c.dialer.out.stalled || nc.c.listener.out.stalled {
			return true
		}
	}
	return false
}

func (nc *nodeConn) dial() {
	g := nc.g
	if nc.removed {
		return
	}
	nc.dialedAt, nc.first, nc.up = g.p.mono(), true, false
	nc.lastPing, nc.rtt = 0, 0
	nc.gen++
	gen := nc.gen
	if via := g.router.relayTo(nc.n); via != nil {
		nc.c = g.w.dial(relayConn, g.p, via.p, nc)
	} else {
		nc.c = g.w.dial(exchangeConn, g.p, nc.n.p, nc)
	}
	// Dial timeout.
	g.p.later(3*second, func() {
		if nc.gen == gen && !nc.up {
			nc.c.close(nc, nil)
			nc.disconnected()
		}
	})
}

// pathChanged moves the stream to a node onto its new path.
func (g *gateway) pathChanged(node, _ uint64) {
	if nc := g.nodes[node]; nc != nil {
		nc.backoff = 50 * ms
		nc.c.close(nc, nil)
		nc.disconnected()
	}
}

func (nc *nodeConn) connected(*conn) {}

func (nc *nodeConn) received(_ *conn, body any) {
	if !nc.up { // as in production, the node's first frame establishes the stream
		nc.up = true
		nc.g.post(gwcore.Input{Kind: gwcore.NodeUp, Node: uint64(nc.n.id)})
	}
	f := body.(*nodev1.ExchangeResponse)
	nc.acquires.trackResponses(f.Responses)
	if f.Pong != 0 {
		rtt := max(nc.age()-Time(f.Pong), 1)
		if nc.rtt == 0 {
			nc.rtt = rtt
		}
		nc.rtt += (rtt - nc.rtt) / 8
	}
	nc.g.post(gwcore.Input{Kind: gwcore.NodeFrame, Node: uint64(nc.n.id), Response: f, RTT: nc.rtt})
}

// age returns the time since the dial. It is always positive, because a ping value of 0 means no ping.
func (nc *nodeConn) age() Time { return nc.g.p.mono() - nc.dialedAt + 1 }

func (nc *nodeConn) ended(*conn, *lockv1.Failure) { nc.disconnected() }

// disconnected reports the stream's end to the core and redials with exponential backoff, unless the node was
// removed.
func (nc *nodeConn) disconnected() {
	g := nc.g
	nc.acquires.abandon()
	if nc.up {
		nc.up = false
		g.post(gwcore.Input{Kind: gwcore.NodeDown, Node: uint64(nc.n.id)})
	}
	nc.gen++
	if nc.removed {
		return
	}
	if g.p.mono()-nc.dialedAt > second {
		nc.backoff = 50 * ms
	}
	gen := nc.gen
	g.p.later(nc.backoff/2+g.w.upTo(nc.backoff), func() {
		if nc.gen == gen {
			nc.dial()
		}
	})
	nc.backoff = min(2*nc.backoff, second)
}

func (nc *nodeConn) reset() {
	if nc.up {
		nc.c.close(nc, nil)
		nc.disconnected()
	}
}

func (nc *nodeConn) send(s *gwcore.NodeSend) {
	if !nc.up {
		return // production also drops frames queued while disconnected
	}
	nc.acquires.trackRequests(nc.g.w.ledger, s.Requests)
	f := &nodev1.ExchangeRequest{EchoMs: s.Echo, Requests: s.Requests}
	if age := nc.age(); nc.lastPing == 0 || age-nc.lastPing >= second {
		nc.lastPing, f.Ping = age, uint64(age)
	}
	if nc.first {
		f.ClusterId, nc.first = nc.g.w.initialMap.ClusterId, false
	}
	if len(s.Renew) > 0 {
		f.Renew = &nodev1.RenewBatch{Renewals: s.Renew}
	}
	s.Requests, s.Renew = nil, nil
	if nc.g.w.cfg.Encode {
		f = clone(f)
	}
	nc.c.send(nc, f)
}
