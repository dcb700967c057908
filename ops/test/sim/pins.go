package sim

import (
	"slices"

	"github.com/mortise-lock/mortise/placement"
)

// regional does one of the kinds of faults that take several regions; false if it can't
// happen now.
func (w *World) regional(f Fault) bool {
	stay := second + w.upTo(w.upTo(60*second))
	region := w.rng.IntN(w.cfg.Regions)
	switch f {
	case FaultRegionCut:
		w.undoAfter(stay, w.CutRegion(region, true, true))
	case FaultRegionOneWay:
		outbound := w.rng.IntN(2) == 0
		w.undoAfter(stay, w.CutRegion(region, outbound, !outbound))
	case FaultNoMetaQuorum:
		w.breakMetaQuorum(stay)
	case FaultLossyWAN:
		y := &w.net.wan[region][(region+1+w.rng.IntN(w.cfg.Regions-1))%w.cfg.Regions]
		extra, loss := w.upTo(w.upTo(second)), 0.2*w.rng.Float64()
		y.extra, y.loss = y.extra+extra, y.loss+loss
		w.undoAfter(stay, func() { y.extra, y.loss = y.extra-extra, max(0, y.loss-loss) })
	case FaultPin:
		return w.changePin()
	case FaultPinFailover:
		if !w.changePin() {
			return false
		}
		w.after(w.upTo(4*second), func() {
			l := w.leader(0)
			switch {
			case l == nil || w.phase == nil:
			case w.rng.IntN(3) == 0:
				w.transfer(l, 0, w.randomReplicaNode(0).id)
			default:
				l.crash(false)
				w.undoAfter(ms+w.upTo(10*second), l.restart)
			}
		})
	case FaultNewRegion:
		if slices.ContainsFunc(w.nodes, func(n *node) bool { return n.p.region == w.cfg.Regions }) {
			return false
		}
		for range 3 {
			w.addNode(w.cfg.Regions)
		}
	}
	return true
}

// changePin sets or removes a random pin. The prefix covers all names, the composite faults' names, or some
// of the workload's. A quarter of the new pins are automatic.
func (w *World) changePin() bool {
	m := w.maps.newest
	if len(m.Pins) > 1 && w.rng.IntN(4) == 0 {
		return w.propose(placement.RemovePin{Prefix: pick(w, m.Pins[1:]).Prefix}, nil)
	}
	c := placement.SetPin{Region: pick(w, m.Nodes).Region, By: "somebody", Reason: "the simulator says so"}
	switch name := w.randomName().name; w.rng.IntN(8) {
	case 0:
	case 1:
		c.Prefix = freshPrefix
	default:
		c.Prefix = name[:len(namePrefix)+w.rng.IntN(len(name)-len(namePrefix)+1)]
	}
	if w.rng.IntN(4) == 0 {
		c.By, c.Automatic = "", new(true)
	}
	return w.propose(c, nil)
}

// rehomed reports whether no name is misplaced or migrating. To save time, it returns false except at every
// 64th event.
func (w *World) rehomed() bool {
	l := w.leader(0)
	return w.stats.Events%64 == 0 && l != nil && len(l.currentMap.Migrations) == 0 && len(placement.Astray(l.currentMap)) == 0
}
