package sim

import (
	"slices"

	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
)

// maxRegions allows for three initial regions and one that joins during the run.
const maxRegions = 4

var regionNames = [maxRegions]string{"eu", "us", "ap", "sa"}

// wanLink is the one-way network path between two regions.
type way struct {
	takes Time
	// extra and loss are the latency and packet loss rate added by faults. A lost frame is retransmitted with
	// exponential backoff and delays the frames behind it.
	extra Time
	loss  float64
	// cuts is the number of active partitions.
	cuts int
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

// cutWAN adds (by = 1) or removes (by = -1) a one-way partition between two regions.
func (n *network) cutWay(from, to, by int) {
	y := &n.ways[from][to]
	y.cuts += by
	n.cuts += by
	if y.cuts == 0 {
		n.release(func(p *pipe) bool {
			return p.from.region == from && p.to.region == to && !n.isCut(p.from.id, p.to.id)
		})
	}
}

// CutRegion blocks a region's outbound traffic, inbound traffic or both until heal is called.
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

// regionOf returns the region of the initial node with index idx.
func (w *World) regionOf(idx int) int { return idx * w.cfg.Regions / w.cfg.Nodes }

// gatewaysIn returns the gateways of a region.
func (w *World) gatewaysIn(region int) []*gateway {
	return slices.DeleteFunc(slices.Clone(w.gws), func(g *gateway) bool { return g.p.region != region })
}

// maxWANRTT returns the highest round-trip time between two regions without faults, or 0 for a single region.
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

// breakMetaQuorum partitions all regions from each other for the given duration. If one region has a quorum
// of the meta shard's voters, it also keeps enough of them down.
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
