package planner

import (
	"cmp"
	"math"
	"slices"

	"github.com/mortise-lock/mortise/placement"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

// replace moves replicas off the nodes that satisfy from, starting with the shards that have the fewest
// healthy replicas. If only is not nil, it filters the replicas.
func (b *board) replace(from func(*node) bool, only func(*shard, *node) bool, reason func(*node) string) {
	type wish struct {
		shard, fit int
		replica    uint64
		node       *node
	}
	var wishes []wish
	for i := range b.nodes {
		n := &b.nodes[i]
		if !from(n) {
			continue
		}
		for _, j := range n.hosted {
			s := &b.shards[j]
			if s.busy || s.leader < 0 || (only != nil && !only(s, n)) {
				continue
			}
			for _, r := range s.Replicas {
				if r.Node == n.Id {
					wishes = append(wishes, wish{j, len(s.Replicas) - len(s.load.Unfit), r.Id, n})
				}
			}
		}
	}
	slices.SortStableFunc(wishes, func(a, b wish) int {
		return cmp.Or(cmp.Compare(a.fit, b.fit), cmp.Compare(a.shard, b.shard))
	})
	stuck := make(map[*node]int)
	for _, w := range wishes {
		s := &b.shards[w.shard]
		if !b.room(true) {
			return
		}
		if want := b.spreadOf(s).Replicas; s.busy || (want != 0 && want < len(s.Replicas)) {
			continue // the resize rule removes surplus replicas
		}
		if s.even() {
			b.move(s, []uint64{w.replica}, nil, Why{Reason: reason(w.node)})
			continue
		}
		spread := b.spreadOf(s)
		to := b.target(s, b.members(s, w.replica), spread.Excess(b.members(s)), math.MaxFloat64, nil)
		if to < 0 {
			stuck[w.node]++
			continue
		}
		b.move(s, []uint64{w.replica}, []int{to}, Why{Reason: reason(w.node)})
	}
	for i := range b.nodes {
		if n := &b.nodes[i]; stuck[n] > 0 {
			b.note("%s, but %d of its replicas cannot move yet: no node in a suitable zone can accept them", reason(n), stuck[n])
		}
	}
}

// grow plans up to two more replicas towards want, or returns false if they cannot be placed.
func (b *board) grow(s *shard, want int, why Why) bool {
	join, ok := b.places(s, min(want, len(s.Replicas)+1+len(s.Replicas)%2))
	if ok {
		b.move(s, nil, join, why)
	}
	return ok
}

// places returns the indexes of the nodes to add for s to have want replicas with a valid spread.
func (b *board) places(s *shard, want int) (join []int, ok bool) {
	members := b.members(s)
	for len(members) < want {
		// Only the final spread must be valid, so intermediate excess is allowed.
		to := b.target(s, members, len(members)+1, math.MaxFloat64, nil)
		if to < 0 {
			return nil, false
		}
		join = append(join, to)
		members = append(members, b.nodes[to].Node)
	}
	return join, b.spreadOf(s).Excess(members) == 0
}

func (b *board) spreadOf(s *shard) placement.Spread {
	key := s.Region
	if s.Id == 0 {
		key = ""
	}
	spread, ok := b.spreads[key]
	if !ok {
		spread = placement.SpreadOf(b.Map, s.Region, s.Id == 0)
		b.spreads[key] = spread
	}
	return spread
}

// members returns the nodes that host the shard's replicas, except for the replica IDs in leave.
func (b *board) members(s *shard, leave ...uint64) []*placementv1.Node {
	members := make([]*placementv1.Node, 0, 8)
	for _, r := range s.Replicas {
		if !slices.Contains(leave, r.Id) {
			members = append(members, b.nodes[b.at[r.Node]].Node)
		}
	}
	return members
}

// target returns the index of the best node for a replica in addition to members, or -1. It minimizes spread
// excess and then replica load, subject to maxExcess, maxLoad and the optional filter.
func (b *board) target(s *shard, members []*placementv1.Node, worst int, maxLoad float64, suits func(*node) bool) int {
	spread, best, least := b.spreadOf(s), -1, worst+1
	for z := range b.zones {
		zone := &b.zones[z]
		if s.Id != 0 && zone.region != s.Region {
			continue
		}
		excess := spread.Excess(append(members, b.nodes[zone.nodes[0]].Node))
		if excess > least || excess > worst {
			continue
		}
		for _, i := range zone.nodes {
			n := &b.nodes[i]
			if n.stored.slow > maxLoad {
				break
			}
			if !n.ready || n.incoming >= b.settings.IncomingPerNode || slices.Contains(members, n.Node) || b.avoids(s.Id, n.Id) ||
				slices.ContainsFunc(s.Replicas, func(r *placementv1.Replica) bool { return r.Node == n.Id }) || (suits != nil && !suits(n)) {
				continue
			}
			if excess < least || n.stored.slow < b.nodes[best].stored.slow {
				best, least = i, excess
			}
			break
		}
	}
	return best
}

// move plans an operator and updates the node loads. leave holds replica IDs and join node indexes.
func (b *board) move(s *shard, leave []uint64, join []int, why Why) {
	why.Rule = b.rule
	m := Move{BeginMove: placement.BeginMove{Shard: s.Id, Leave: leave, Reason: why.short()}, Why: why}
	for _, id := range leave {
		n := &b.nodes[b.at[placement.ReplicaByID(s.Shard, id).GetNode()]]
		n.stored = n.stored.minus(s.size)
		b.sortZone(n.zone)
	}
	for _, i := range join {
		n := &b.nodes[i]
		m.Join = append(m.Join, n.Id)
		n.stored = n.stored.plus(s.size)
		n.incoming++
		b.sortZone(n.zone)
	}
	s.busy = true
	b.begun++
	b.plan.Moves = append(b.plan.Moves, m)
}

// room reports whether the operator limit allows another operator. Non-urgent changes may use only half of
// the limit, so they do not delay repairs.
func (b *board) room(urgent bool) bool {
	if urgent {
		return b.begun < b.settings.OperatorsInAll
	}
	return b.begun < max(1, b.settings.OperatorsInAll/2)
}
