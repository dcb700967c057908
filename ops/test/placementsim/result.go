package placementsim

import (
	"fmt"
	"time"

	"github.com/mortise-lock/mortise/placement"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

// even is the most that the busiest node may have of its region's mean, or of the
// region's heaviest shard if that is more, for the cluster to count as balanced.
const even = 1.25

// idle is what a led shard counts beside its commands/s.
const idle = 10

// Result is what came of a run.
type Result struct {
	// Transfers that were carried out, Moves and Migrations that were begun, and when the
	// last one was.
	Transfers, Moves, Migrations int
	LastChange                   time.Duration
	// Worst and mean of the busiest node's share of its region's mean, second by
	// second.
	Worst, sum float64
	seconds    int
	// Uneven is the last moment at which a region was not balanced.
	Uneven time.Duration
	// Vacant are shard-seconds without a leader.
	Vacant int
	// Weak are seconds of voters on dead nodes.
	Weak int
	// Even are shard-seconds with an even number of voters, of which one may be lost
	// less than of the odd number below.
	Even int
	// Violations of what must always hold, in words, one per shard and second.
	Violations []string
	// Rejected are commands of the executor that the map rejected.
	Rejected []string
	excess   map[uint32]int
}

// Mean is the average over time of the busiest node's share.
func (r *Result) Mean() float64 { return r.sum / float64(max(1, r.seconds)) }

// Reset begins a new measurement.
func (r *Result) Reset() { *r = Result{excess: r.excess} }

func (c *Cluster) violation(format string, args ...any) {
	c.Result.Violations = append(c.Result.Violations, fmt.Sprintf("%v ", c.now)+fmt.Sprintf(format, args...))
}

// share returns the busiest node's share of its region's mean now, and whether every
// region is balanced.
func (c *Cluster) share() (worst float64, balanced bool) {
	led, heaviest := make(map[uint64]float64), make(map[string]float64)
	for _, g := range c.groups {
		if g.leader != 0 {
			led[g.leader] += g.rate + idle
			region := c.nodes[g.leader].Region
			heaviest[region] = max(heaviest[region], g.rate+idle)
		}
	}
	sum, count, top := make(map[string]float64), make(map[string]float64), make(map[string]float64)
	for _, n := range c.Map().Nodes {
		if c.up(n.Id) && placement.Active(n) {
			sum[n.Region] += led[n.Id]
			count[n.Region]++
			top[n.Region] = max(top[n.Region], led[n.Id])
		}
	}
	worst, balanced = 1, true
	for region := range sum {
		if sum[region] > 0 {
			mean := sum[region] / count[region]
			worst = max(worst, top[region]/mean)
			balanced = balanced && top[region] <= even*max(mean, heaviest[region])
		}
	}
	return worst, balanced
}

func (c *Cluster) measure() {
	r := &c.Result
	share, balanced := c.share()
	r.Worst, r.sum, r.seconds = max(r.Worst, share), r.sum+share, r.seconds+1
	if !balanced {
		r.Uneven = c.now
	}
	for _, g := range c.groups {
		if g.gone {
			continue
		}
		if g.leader == 0 {
			r.Vacant++
		}
		s, voters := placement.ShardByID(c.Map(), g.id), 0
		for _, m := range g.members {
			if m.voter {
				voters++
				if !c.up(m.node) {
					r.Weak++
				}
			}
			if l := placement.ReplicaByID(s, m.replica); l == nil || l.Node != m.node {
				c.violation("S1: shard %d has a member that the map does not list: replica %d on node %d", g.id, m.replica, m.node)
			}
		}
		if voters%2 == 0 {
			r.Even++
		}
	}
	c.checkNames()
	for id, e := range c.excess() {
		if e > r.excess[id] {
			c.violation("S2: shard %d has %d voters too many in one zone", id, e)
		}
	}
}

// excess counts voters out of place, for the shards that have any.
func (c *Cluster) excess() map[uint32]int {
	excess := make(map[uint32]int)
	spreads := make(map[string]placement.Spread)
	for _, g := range c.groups {
		if g.gone {
			continue
		}
		s := placement.ShardByID(c.Map(), g.id)
		spread, ok := spreads[s.Region]
		if !ok || s.Id == 0 {
			spread = placement.SpreadOf(c.Map(), s.Region, s.Id == 0)
			if s.Id != 0 {
				spreads[s.Region] = spread
			}
		}
		var on []*placementv1.Node
		for _, m := range g.members {
			if m.voter {
				on = append(on, c.nodes[m.node].Node)
			}
		}
		if e := spread.Excess(on); e > 0 && len(on)%2 == 1 {
			excess[s.Id] = e
		}
	}
	return excess
}
