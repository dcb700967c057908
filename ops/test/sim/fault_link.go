package sim

import (
	"slices"

	"github.com/mortise-lock/mortise/shard"
)

// Link faults affect one pair of peers, and outlast a lease. Everything else keeps working, so P12 applies to them.

// failLink fails a random link between a client and its endpoint, a gateway and a node, or two nodes.
func (in *injector) failLink(f faultArgs) bool {
	w := in.w
	a, b := f.node.p, pick(w, w.nodes).p
	switch w.rng.IntN(3) {
	case 0:
		if c := pick(w, w.Clients); c.Session != nil && c.Session.cur != nil {
			a, b = c.p, c.Session.cur.c.b
		}
	case 1:
		b = pick(w, w.gws).p
	}
	return in.breakLink(f.kind, a, b)
}

// breakLink applies FaultLinkCut, FaultLinkOneWay or FaultLinkSlow to a link, for one to three times the longest TTL.
func (in *injector) breakLink(kind Fault, a, b *proc) bool {
	w := in.w
	if a == b {
		return false
	}
	if w.rng.IntN(2) == 0 {
		a, b = b, a
	}
	ttl := slices.Max(w.cfg.Load.TTLs)
	duration := w.between(ttl, 3*ttl)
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
	ttl := slices.Max(w.cfg.Load.TTLs)
	duration := w.between(ttl, 3*ttl)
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
		if skip--; skip >= 0 {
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
			w.countFault(FaultLinkInMigration)
		}
	}
	return false // the fault is counted when it fires
}
