package placementsim

import (
	"fmt"
	"math"
	"slices"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
)

// Result holds the measurements of a run.
type Result struct {
	// Transfers counts completed leadership transfers. Moves and Migrations count started replica moves and
	// migrations.
	Transfers, Moves, Migrations int
	// SaturatedSeconds counts the seconds in which any node had more work than it can do.
	SaturatedSeconds int
	// LeaderlessSeconds counts shard-seconds without a leader.
	LeaderlessSeconds int
	// DownVoterSeconds counts voter-seconds on nodes that are down.
	DownVoterSeconds int
	// EvenVoterSeconds counts shard-seconds with an even number of voters.
	EvenVoterSeconds int
	// Violations has one message per violated invariant, shard and second.
	Violations []string
	// Rejected holds the errors of executor commands that the map rejected.
	Rejected []string
	excess   map[uint32]int
}

// Reset begins a new measurement.
func (r *Result) Reset() { *r = Result{excess: r.excess} }

func (c *Cluster) violation(format string, args ...any) {
	c.Result.Violations = append(c.Result.Violations, fmt.Sprintf("%v ", c.now)+fmt.Sprintf(format, args...))
}

// LeadingNodes returns the number of nodes that lead a lock shard.
func (c *Cluster) LeadingNodes() int {
	leading := make(map[uint64]bool)
	for _, g := range c.groups[1:] {
		if g.leader != 0 {
			leading[g.leader] = true
		}
	}
	return len(leading)
}

func (c *Cluster) measure() {
	r := &c.Result
	if slices.ContainsFunc(c.Map().Nodes, func(n *placementv1.Node) bool { return c.nodes[n.Id].demand > 1 }) {
		r.SaturatedSeconds++
	}
	for _, g := range c.groups {
		if g.removed {
			continue
		}
		if g.leader == 0 {
			r.LeaderlessSeconds++
		}
		s, voters := placement.ShardByID(c.Map(), g.id), 0
		for _, m := range g.members {
			if m.voter {
				voters++
				if !c.up(m.node) {
					r.DownVoterSeconds++
				}
			}
			if l := placement.ReplicaByID(s, m.replica); l == nil || l.Node != m.node {
				c.violation("S1: shard %d has a member that the map does not list: replica %d on node %d",
					g.id, m.replica, m.node)
			}
		}
		if voters%2 == 0 {
			r.EvenVoterSeconds++
		}
	}
	c.checkNames()
	excess := c.excess()
	for _, s := range c.Map().Shards {
		switch e := excess[s.Id]; {
		case e > r.excess[s.Id]:
			c.violation("S2: shard %d has %d voters too many in one zone", s.Id, e)
		case r.excess[s.Id] == math.MaxInt && placement.OperatorOf(c.Map(), s.Id) == nil && len(s.Replicas)%2 == 1:
			r.excess[s.Id] = e
		}
	}
}

// excess counts, by shard, the voters that exceed the zone and region limits.
func (c *Cluster) excess() map[uint32]int {
	excess := make(map[uint32]int)
	spreads := make(map[string]placement.Spread)
	for _, g := range c.groups {
		if g.removed {
			continue
		}
		s := placement.ShardByID(c.Map(), g.id)
		scope := placement.Scope(s)
		spread, ok := spreads[scope]
		if !ok || scope == placement.AllRegions {
			spread = placement.SpreadOf(c.Map(), s)
			spreads[scope] = spread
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
