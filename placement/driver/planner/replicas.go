package planner

import (
	"cmp"
	"fmt"
	"math"
	"slices"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/load"
)

// replace moves replicas off the nodes that nodeFilter selects, starting with the shards that have the fewest
// healthy replicas. If replicaFilter is not nil, only the replicas that it selects are moved.
func (ps *planState) replace(
	nodeFilter func(*node) bool, replicaFilter func(*shard, *node) bool, reason func(*node) string,
) {
	type candidate struct {
		shard, healthy int
		replica        uint64
		node           *node
	}
	var candidates []candidate
	for i := range ps.nodes {
		n := &ps.nodes[i]
		if !nodeFilter(n) {
			continue
		}
		for _, j := range n.hosted {
			s := &ps.shards[j]
			if s.busy || s.leader < 0 || (replicaFilter != nil && !replicaFilter(s, n)) {
				continue
			}
			healthy := len(s.Replicas) - len(s.load.Report.GetIneligibleNodes())
			candidates = append(candidates, candidate{j, healthy, placement.ReplicaOn(s.Shard, n.Id).Id, n})
		}
	}
	slices.SortStableFunc(candidates, func(a, b candidate) int {
		return cmp.Or(cmp.Compare(a.healthy, b.healthy), cmp.Compare(a.shard, b.shard))
	})
	stuck := make(map[*node]int)
	for _, w := range candidates {
		s := &ps.shards[w.shard]
		if !ps.canStartOperator(true) {
			return
		}
		spread := ps.spreadOf(s)
		if s.busy {
			continue
		}
		// If a smaller shard would have its majority in one region, the replica must first move to another.
		if want := spread.Replicas; want != 0 && want < len(s.Replicas) && ps.keepsGoal(s, ps.surplus(s, want)) {
			if ps.dead(w.node) { // otherwise the resize rule removes surplus replicas
				ps.shrink(s, want, Explanation{Reason: reason(w.node), Effect: fmt.Sprint("the target is now ", want,
					" replicas")})
			}
			continue
		}
		if s.evenReplicas() {
			ps.move(s, []uint64{w.replica}, nil, Explanation{Reason: reason(w.node)})
			continue
		}
		maxExcess := spread.Excess(ps.members(s))
		if spread.BestEffort {
			maxExcess = len(s.Replicas)
		}
		to := ps.pickTarget(s, ps.members(s, w.replica), maxExcess, math.MaxFloat64, nil)
		if to < 0 {
			stuck[w.node]++
			continue
		}
		ps.move(s, []uint64{w.replica}, []int{to}, Explanation{Reason: reason(w.node)})
	}
	for i := range ps.nodes {
		if n := &ps.nodes[i]; stuck[n] > 0 {
			ps.note("%s, but %d of its replicas cannot move yet: no node in a suitable zone can accept them",
				reason(n), stuck[n])
		}
	}
}

// grow plans up to two more replicas towards the wanted count, or returns false if they cannot be placed.
func (ps *planState) grow(s *shard, want int, why Explanation) bool {
	join, ok := ps.pickTargets(s, min(want, len(s.Replicas)+1+len(s.Replicas)%2))
	if ok {
		ps.move(s, nil, join, why)
	}
	return ok
}

// pickTargets returns the indexes of the nodes that bring s to the wanted replica count, and whether the
// result respects the per-zone and per-region limits.
func (ps *planState) pickTargets(s *shard, want int) (join []int, ok bool) {
	members := ps.members(s)
	for len(members) < want {
		// Only the final layout must respect the per-zone and per-region limits, so they are not enforced
		// here.
		to := ps.pickTarget(s, members, len(members)+1, math.MaxFloat64, nil)
		if to < 0 {
			return nil, false
		}
		join = append(join, to)
		members = append(members, ps.nodes[to].Node)
	}
	spread := ps.spreadOf(s)
	return join, spread.BestEffort || spread.Excess(members) == 0
}

func (ps *planState) spreadOf(s *shard) placement.Spread {
	scope := placement.Scope(s.Shard)
	spread, ok := ps.spreads[scope]
	if !ok || scope == placement.AllRegions {
		spread = placement.LiveSpreadOf(ps.Map, s.Shard, ps.lost)
		ps.spreads[scope] = spread
	}
	return spread
}

// keepsGoal reports whether the survival goal of s permits the removal of the replicas with the given IDs.
func (ps *planState) keepsGoal(s *shard, leave []uint64) bool {
	return !placement.MustSpanRegions(ps.Map, s.Shard) || placement.SpanRegions(ps.members(s, leave...))
}

// targetScope returns the region in which s can get a replica alongside members, or placement.AllRegions (B14).
func (ps *planState) targetScope(s *shard, members []*placementv1.Node) string {
	if ps.regionsUp < placement.MinRegions && placement.MustSpanRegions(ps.Map, s.Shard) {
		for _, n := range ps.members(s) {
			if !slices.Contains(members, n) {
				return n.Region
			}
		}
	}
	return placement.Scope(s.Shard)
}

// members returns the nodes that host the shard's replicas, omitting the replicas with the given IDs.
func (ps *planState) members(s *shard, leave ...uint64) []*placementv1.Node {
	members := make([]*placementv1.Node, 0, 8)
	for _, r := range s.Replicas {
		if !slices.Contains(leave, r.Id) {
			members = append(members, ps.nodes[ps.nodeIndex[r.Node]].Node)
		}
	}
	return members
}

// pickTarget returns the index of the best node for one more replica alongside members, or -1. It minimizes
// first the violation of the zone and region limits ([placement.Spread.Excess]), then prefers the home region of
// a lock shard, and then the lowest replica load, subject to maxExcess, maxLoad and the optional filter.
func (ps *planState) pickTarget(
	s *shard, members []*placementv1.Node, maxExcess int, maxLoad float64, filter func(*node) bool,
) int {
	spread, best, least := ps.spreadOf(s), -1, math.MaxInt
	scope := ps.targetScope(s, members)
	for z := range ps.zones {
		zone := &ps.zones[z]
		if scope != placement.AllRegions && zone.region != scope {
			continue
		}
		excess := spread.Excess(append(members, ps.nodes[zone.nodes[0]].Node))
		rank := 2 * excess
		if s.SurvivesRegion && zone.region != s.Region {
			rank++
		}
		if rank > least || excess > maxExcess {
			continue
		}
		for _, i := range zone.nodes {
			n := &ps.nodes[i]
			if n.replicaLoad.slow > maxLoad {
				break
			}
			if !ps.canHost(n, s) || n.incoming >= int(ps.settings.MaxIncomingPerNode) ||
				slices.Contains(members, n.Node) || (filter != nil && !filter(n)) {
				continue
			}
			if rank < least || n.replicaLoad.slow < ps.nodes[best].replicaLoad.slow {
				best, least = i, rank
			}
			break
		}
	}
	return best
}

// canHost reports whether n can get a replica of s, now or once its incoming replicas have arrived.
func (ps *planState) canHost(n *node, s *shard) bool {
	return n.ready && n.impairment < load.Rejecting && !n.lowOnMemory && !ps.recentlyFailed(s.Id, n.Id) &&
		n.downtime < placement.UrgentRepairAfter && placement.ReplicaOn(s.Shard, n.Id) == nil
}

// move plans an operator and updates the node loads. The replicas to remove are given by ID, and the nodes
// that receive a replica by index.
func (ps *planState) move(s *shard, leave []uint64, join []int, why Explanation) {
	why.Rule = ps.rule
	m := Move{
		BeginMoveCommand: &placementv1.BeginMoveCommand{Shard: s.Id, Leave: leave, Reason: why.short()},
		Explanation:      why,
	}
	m.Degraded = ps.spreadOf(s).Degraded
	for _, id := range leave {
		n := &ps.nodes[ps.nodeIndex[placement.ReplicaByID(s.Shard, id).GetNode()]]
		n.replicaLoad = n.replicaLoad.minus(s.replicaLoad)
		ps.sortZone(n.zone)
	}
	for _, i := range join {
		n := &ps.nodes[i]
		m.Join = append(m.Join, n.Id)
		n.replicaLoad = n.replicaLoad.plus(s.replicaLoad)
		n.incoming++
		ps.sortZone(n.zone)
	}
	s.busy = true
	ps.operators++
	ps.plan.Moves = append(ps.plan.Moves, m)
}

// canStartOperator reports whether the operator limit allows another operator. Non-urgent changes may use only half of
// the limit, so they do not delay repairs.
func (ps *planState) canStartOperator(urgent bool) bool {
	if urgent {
		return ps.operators < int(ps.settings.MaxOperators)
	}
	return ps.operators < max(1, int(ps.settings.MaxOperators)/2)
}
