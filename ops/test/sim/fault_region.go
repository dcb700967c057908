package sim

import (
	"slices"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
)

// changePin sets or removes a random pin. The prefix matches all lock names, those that composite faults
// create, or some of the workload's. A quarter of the new pins are marked as automatic rather than set by an
// admin. With three regions, most of the others survive the loss of one.
func (in *injector) changePin(faultArgs) bool {
	w := in.w
	m := w.maps.newest
	if len(m.Pins) > 1 && w.rng.IntN(4) == 0 {
		return w.propose(&placementv1.RemovePinRequest{Prefix: pick(w, m.Pins[1:]).Prefix}, nil)
	}
	c := &placementv1.SetPinRequest{Region: pick(w, m.Nodes).Region, Actor: "simadmin", Reason: "injected by simulator"}
	switch name := w.randomName().name; w.rng.IntN(8) {
	case 0:
	case 1:
		c.Prefix = freshPrefix
	default:
		c.Prefix = name[:len(namePrefix)+w.rng.IntN(len(name)-len(namePrefix)+1)]
	}
	if w.rng.IntN(4) == 0 {
		c.Actor, c.Automatic = "", new(true)
	}
	if w.cfg.Regions == 3 {
		if len(m.Pins) > 1 && w.rng.IntN(3) == 0 {
			c.Prefix = pick(w, m.Pins).Prefix
		}
		c.SurvivesRegion = new(c.Automatic == nil && w.rng.IntN(5) > 0)
	}
	return w.propose(c, nil)
}

// partitionRegion blocks all traffic between one region and the others.
func (in *injector) partitionRegion(f faultArgs) bool {
	in.undoAfter(f.duration, in.w.CutRegion(f.region, true, true))
	return true
}

// preferSurvivingHome usually returns the home of a pin that must survive its loss, and otherwise the given region.
func (in *injector) preferSurvivingHome(region int) int {
	w := in.w
	if p := placement.PinOf(w.maps.newest, w.randomName().name); p.SurvivesRegion && w.rng.IntN(4) > 0 {
		return slices.Index(regionNames[:], p.Region)
	}
	return region
}

// failRegion cuts a region off, or crashes all its nodes or their hosts.
func (in *injector) failRegion(f faultArgs) bool {
	w := in.w
	f.region = in.preferSurvivingHome(f.region)
	if w.rng.IntN(3) == 0 {
		in.undoAfter(in.lastingDuration(), w.CutRegion(f.region, true, true))
	} else {
		in.undoAfter(in.lastingDuration(), w.CrashRegion(f.region, w.rng.IntN(2) == 0))
	}
	return true
}

// partitionRegionOneWay blocks either the inbound or the outbound traffic of a region.
func (in *injector) partitionRegionOneWay(f faultArgs) bool {
	outbound := in.w.rng.IntN(2) == 0
	in.undoAfter(f.duration, in.w.CutRegion(f.region, outbound, !outbound))
	return true
}

// degradeWAN adds up to 1 s of latency and 20% packet loss from one region to another.
func (in *injector) degradeWAN(f faultArgs) bool {
	w := in.w
	other := (f.region + 1 + w.rng.IntN(w.cfg.Regions-1)) % w.cfg.Regions
	extra, loss := w.upTo(w.upTo(second)), 0.2*w.rng.Float64()
	add := func(extra Time) {
		w.net.changes++
		w.net.wan[f.region][other].extra += extra
	}
	add(extra)
	heal := w.losePackets(loss, func(from, to *proc) bool { return from.region == f.region && to.region == other })
	in.undoAfter(f.duration, func() { add(-extra); heal() })
	return true
}

// changePinAndFailOver changes a pin and, within 4 s, crashes the meta shard's leader or transfers its
// leadership.
func (in *injector) changePinAndFailOver(faultArgs) bool {
	if !in.changePin(faultArgs{}) {
		return false
	}
	in.w.after(in.w.upTo(4*second), func() {
		l := in.w.leader(0)
		switch {
		case l == nil || in.phase == nil:
		case in.w.rng.IntN(3) == 0:
			in.w.transfer(l, 0, in.randomReplicaNode(0).id)
		default:
			l.crash(false)
			in.undoAfter(ms+in.w.upTo(10*second), l.restart)
		}
	})
	return true
}

// addRegion adds three nodes in a new region, at most once per run.
func (in *injector) addRegion(faultArgs) bool {
	if slices.ContainsFunc(in.w.nodes, func(n *node) bool { return n.p.region == in.w.cfg.Regions }) {
		return false
	}
	for range 3 {
		in.w.addNode(in.w.cfg.Regions)
	}
	return true
}

// breakMetaQuorum partitions all regions from each other for the fault's duration. If one region has a quorum
// of the meta shard's voters, it also crashes enough of those voters to break that quorum.
func (in *injector) breakMetaQuorum(f faultArgs) bool {
	byRegion := make([][]*node, maxRegions)
	voters := 0
	for _, r := range placement.ShardByID(in.w.maps.newest, 0).Replicas {
		if n := in.w.byID[worker.NodeID(r.Node)]; !r.Learner {
			voters++
			byRegion[n.p.region] = append(byRegion[n.p.region], n)
		}
	}
	for r, nodes := range byRegion {
		in.undoAfter(f.duration, in.w.CutRegion(r, true, false))
		for _, n := range nodes[min(len(nodes), voters/2):] {
			n.crash(false)
			in.undoAfter(f.duration, n.restart)
		}
	}
	return true
}
