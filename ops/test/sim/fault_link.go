package sim

import (
	"slices"

	"github.com/mortise-lock/mortise/shard"
)

// Link faults affect one pair of peers, and outlast a lease.

// failLink fails a random link between a client and its endpoint, a gateway and a node, or two nodes.
func (in *injector) failLink(f faultArgs) bool {
	w := in.w
	a, b := f.node.p, pick(w, w.nodes).p
	switch w.rng.IntN(3) {
	case 0:
		if c := pick(w, w.Clients); c.Session != nil && c.Session.isOpen() {
			a, b = c.p, c.Session.gateway()
		}
	case 1:
		b = pick(w, w.gws).p
	}
	return in.breakLink(f.kind, a, b)
}

// breakLink applies FaultLinkCut, FaultLinkOneWay or FaultLinkSlow to a link, for longer than a lease.
func (in *injector) breakLink(kind Fault, a, b *proc) bool {
	w := in.w
	if a == b {
		return false
	}
	if w.rng.IntN(2) == 0 {
		a, b = b, a
	}
	duration := in.lastingDuration()
	what := "cut"
	switch kind {
	case FaultLinkCut:
		in.undoAfter(duration, w.CutLink(a.id, b.id))
	case FaultLinkOneWay:
		in.undoAfter(duration, w.CutOneWay(a.id, b.id))
		what = "one-way cut"
	default:
		d := w.upTo(w.upTo(10 * second))
		in.undoAfter(duration, w.Slow(a.id, b.id, d))
		what = "delay of " + d.String()
	}
	w.note(a, what+" to "+b.name+" for "+duration.String())
	return true
}

// lastingDuration returns the duration of a fault that outlasts all leases but those of swarmLongTTL.
func (in *injector) lastingDuration() Time {
	ttl := min(slices.Max(in.w.cfg.Load.TTLs), 2*defaultTTL)
	return in.w.between(ttl, 3*ttl)
}

// stallConnection stalls one direction of a gateway's connection to a node or a client. The link keeps working.
func (in *injector) stallConnection(faultArgs) bool {
	w := in.w
	g := pick(w, w.gws).p
	conns := slices.DeleteFunc(slices.Clone(g.conns), func(c *conn) bool {
		return c.a == c.b || c.dialer.out.stalled || c.listener.out.stalled || c.kind == clientConn != (c.b == g)
	})
	if len(conns) == 0 {
		return false
	}
	c, duration := pick(w, conns), in.lastingDuration()
	w.note(c.a, "one connection to "+c.b.name+" stalls for "+duration.String())
	in.undoAfter(duration, c.ends()[w.rng.IntN(2)].out.stall())
	if c.kind == clientConn {
		w.availability.late(c.a, c.b, duration) // the check of P12 counts it as a failed link
	}
	return true
}

// dropLargePackets impairs a node's links to one or all of the other nodes.
func (in *injector) dropLargePackets(f faultArgs) bool {
	w, peers, duration := in.w, in.w.nodes, in.lastingDuration()
	if w.rng.IntN(2) == 0 {
		peers = []*node{pick(w, peers)}
	}
	for _, n := range peers {
		if n != f.node {
			w.note(f.node.p, "large packets to "+n.p.name+" are lost for "+duration.String())
			in.undoAfter(duration, w.DropLarge(f.node.p.id, n.p.id))
		}
	}
	return true
}

// loseGatewayZone silences a run of neighbouring standalone gateways, up to all but one.
func (in *injector) loseGatewayZone(faultArgs) bool {
	w := in.w
	if w.cfg.Embedded || len(w.gws) < 2 {
		return false
	}
	var zone []int
	first, duration := w.rng.IntN(len(w.gws)), in.lastingDuration()
	for i := range 1 + w.rng.IntN(len(w.gws)-1) {
		p := w.gws[(first+i)%len(w.gws)].p
		w.note(p, "its zone is cut off for "+duration.String())
		zone = append(zone, p.id)
	}
	in.undoAfter(duration, w.Cut(zone...))
	return true
}

// divideShards splits the nodes and the standalone gateways into two sides, which clients both reach. With more nodes
// than replicas, each endpoint then reaches only some of the shards.
func (in *injector) divideShards(faultArgs) bool {
	w := in.w
	if w.cfg.Embedded || len(w.gws) < 2 {
		return false
	}
	var sides [2][]*proc
	for i, k := range w.rng.Perm(len(w.nodes)) {
		sides[i%2] = append(sides[i%2], w.nodes[k].p)
	}
	for i, k := range w.rng.Perm(len(w.gws)) {
		sides[i%2] = append(sides[i%2], w.gws[k].p)
	}
	duration := in.lastingDuration()
	for _, a := range sides[0] {
		w.note(a, "cut off from the other side for "+duration.String())
		for _, b := range sides[1] {
			in.undoAfter(duration, w.CutLink(a.id, b.id))
		}
	}
	return true
}

// bridgePartition cuts up to half of the nodes and some standalone gateways off from the other nodes. The remaining
// gateways reach both sides, and clients reach all gateways. No relay helps, so clients must find such a gateway.
func (in *injector) bridgePartition(faultArgs) bool {
	w := in.w
	if w.cfg.Embedded || len(w.gws) < 2 {
		return false
	}
	var side []*proc
	for _, i := range w.rng.Perm(len(w.nodes))[:1+w.rng.IntN(len(w.nodes)/2)] {
		side = append(side, w.nodes[i].p)
	}
	for _, i := range w.rng.Perm(len(w.gws))[:1+w.rng.IntN(len(w.gws)-1)] {
		side = append(side, w.gws[i].p)
	}
	duration := in.lastingDuration()
	for _, p := range side {
		w.note(p, "cut off from the other side for "+duration.String())
		for _, n := range w.nodes {
			if !slices.Contains(side, n.p) {
				in.undoAfter(duration, w.CutLink(p.id, n.p.id))
			}
		}
	}
	return true
}

// failLinkInMigration arms a link fault that fires at one of the next state changes of a migration span. The link joins
// the leader of the source or the destination to the other leader, a gateway or one of its followers.
func (in *injector) failLinkInMigration(faultArgs) bool {
	w := in.w
	skip := w.rng.IntN(6)
	in.onSpanChange = func(id, peer shard.ID) {
		skip--
		if skip >= 0 {
			return
		}
		in.onSpanChange = nil
		if w.rng.IntN(2) == 0 {
			id, peer = peer, id
		}
		l, other := w.leader(id), w.leader(peer)
		if in.phase == nil || l == nil || other == nil {
			return
		}
		to := pick(w, []*proc{other.p, pick(w, w.gws).p, pick(w, w.nodes).p})
		if in.breakLink(pick(w, []Fault{FaultLinkCut, FaultLinkOneWay, FaultLinkSlow}), l.p, to) {
			w.recordFault(FaultLinkInMigration, l.idx, "link fault in a migration")
		}
	}
	return false // the fault is counted when it fires
}
