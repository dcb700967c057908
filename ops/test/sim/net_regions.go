package sim

import "slices"

// maxRegions allows for three initial regions and one that joins during the run.
const maxRegions = 4

var regionNames = [maxRegions]string{"eu", "us", "ap", "sa"}

// wanLink is the one-way network path between two regions.
type wanLink struct {
	latency Time
	// extra is the latency added by faults.
	extra Time
	// cuts is the number of active partitions.
	cuts int
}

func (link *wanLink) delay(w *World) Time {
	return link.latency + w.upTo(w.cfg.WANJitter) + link.extra
}

func (n *network) initWAN() {
	for i := range n.wan {
		for j := range n.wan[i] {
			n.wan[i][j].latency = n.w.cfg.WANLatency[i][j]
		}
	}
}

// cutWAN adds (delta = 1) or removes (delta = -1) a one-way partition between two regions.
func (n *network) cutWAN(from, to, delta int) {
	link := &n.wan[from][to]
	n.changes++
	link.cuts += delta
	n.wanCuts += delta
	if link.cuts == 0 {
		n.release(func(p *pipe) bool {
			return p.from.region == from && p.to.region == to && !n.isCut(p.from.id, p.to.id)
		})
	}
}

// CutRegion blocks a region's outbound traffic, inbound traffic or both until heal is called.
func (w *World) CutRegion(region int, outbound, inbound bool) (heal func()) {
	set := func(delta int) {
		for o := range maxRegions {
			if o != region && outbound {
				w.net.cutWAN(region, o, delta)
			}
			if o != region && inbound {
				w.net.cutWAN(o, region, delta)
			}
		}
	}
	set(1)
	return func() { set(-1) }
}

// CrashRegion kills the nodes of a region, with their hosts if silent is set, until restart is called.
func (w *World) CrashRegion(region int, silent bool) (restart func()) {
	nodes := slices.DeleteFunc(slices.Clone(w.nodes), func(n *node) bool { return n.p.region != region || !n.p.up })
	for _, n := range nodes {
		n.crash(silent)
	}
	return func() {
		for _, n := range nodes {
			n.restart()
		}
	}
}

// regionOf returns the region of the initial node with index idx. The last region may have fewer nodes.
func (w *World) regionOf(idx int) int {
	return idx / ((w.cfg.Nodes + w.cfg.Regions - 1) / w.cfg.Regions)
}

// gatewaysIn returns the gateways of a region.
func (w *World) gatewaysIn(region int) []*gateway {
	return slices.DeleteFunc(slices.Clone(w.gws), func(g *gateway) bool { return g.p.region != region })
}

// maxWANRTT returns the highest round-trip time between two regions without faults, or 0 for a single region.
func (w *World) maxWANRTT() (rtt Time) {
	if w.cfg.Regions == 1 {
		return 0
	}
	for i := range maxRegions {
		for j := range i {
			rtt = max(rtt, w.cfg.WANLatency[i][j]+w.cfg.WANLatency[j][i]+2*w.cfg.WANJitter)
		}
	}
	return rtt
}
