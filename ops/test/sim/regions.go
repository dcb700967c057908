package sim

import (
	"slices"

	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
)

// Regions are groups of processes with a long way between them. Nodes, gateways and
// clients live in each; clients know the gateways of their own region.

// maxRegions are those of a seed, and one that may join.
const maxRegions = 4

var regionNames = [maxRegions]string{"eu", "us", "ap", "sa"}

// way is what lies between one region and another, in one direction.
type way struct {
	takes Time
	// extra and loss are those of faults: a frame that is lost comes again later, and
	// what was sent after it waits for it.
	extra Time
	loss  float64
	// cuts are the faults that swallow everything, in force since.
	cuts  int
	since Time
}

func (y *way) delay(w *World) Time {
	d := y.takes + w.upTo(w.cfg.WayJitter) + y.extra
	for again := 200*ms + 2*y.takes; y.loss > 0 && again < 10*second && w.chance(y.loss); again *= 2 {
		d += again
	}
	return d
}

func (n *network) layWays() {
	for i := range n.ways {
		for j := range n.ways[i] {
			n.ways[i][j].takes = n.w.cfg.Ways[i][j]
		}
	}
}

// cutWay adds (1) or takes away (-1) a fault that swallows everything from one region
// to another.
func (n *network) cutWay(from, to, by int) {
	y := &n.ways[from][to]
	if y.cuts == 0 {
		y.since = n.w.now
	}
	y.cuts += by
	n.cuts += by
	if y.cuts == 0 {
		n.release(func(p *pipe) bool {
			return p.from.region == from && p.to.region == to && !n.isCut(p.from.id, p.to.id)
		})
	}
}

// CutRegion takes a region off from all others until the function that it returns is
// called: nothing that it says arrives, or nothing that it is told, or neither.
func (w *World) CutRegion(region int, says, hears bool) (heal func()) {
	set := func(by int) {
		for o := range maxRegions {
			if o != region && says {
				w.net.cutWay(region, o, by)
			}
			if o != region && hears {
				w.net.cutWay(o, region, by)
			}
		}
	}
	set(1)
	return func() { set(-1) }
}

// regionOf is that of a node of the beginning.
func (w *World) regionOf(idx int) int { return idx * w.cfg.Regions / w.cfg.Nodes }

// gatewaysIn are those that clients of a region know.
func (w *World) gatewaysIn(region int) []*gateway {
	return slices.DeleteFunc(slices.Clone(w.gws), func(g *gateway) bool { return g.p.region != region })
}

// farthest is the longest way there and back.
func (w *World) farthest() (trip Time) {
	if w.cfg.Regions == 1 {
		return 0
	}
	for i := range maxRegions {
		for j := range i {
			trip = max(trip, w.cfg.Ways[i][j]+w.cfg.Ways[j][i]+2*w.cfg.WayJitter)
		}
	}
	return trip
}

// noMetaMajority cuts all regions off from each other. Where one has the majority of the
// meta shard all the same, some of its nodes are down as long.
func (w *World) noMetaMajority(stay Time) {
	here := make([][]*node, maxRegions)
	voters := 0
	for _, r := range placement.ShardByID(w.maps.newest, 0).Replicas {
		if n := w.byID[worker.NodeID(r.Node)]; !r.Learner {
			voters++
			here[n.p.region] = append(here[n.p.region], n)
		}
	}
	for r, nodes := range here {
		w.stay(stay, w.CutRegion(r, true, false))
		for _, n := range nodes[min(len(nodes), voters/2):] {
			n.crash(false)
			w.stay(stay, n.restart)
		}
	}
}
