package planner

import (
	"math"
	"slices"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

// spread moves replicas out of any zone or region whose failure would cost a shard its quorum.
func (ps *planState) spread() {
	for i := range ps.shards {
		s := &ps.shards[i]
		if s.busy || s.migrating || s.leader < 0 || s.evenReplicas() {
			continue
		}
		spread := ps.spreadOf(s)
		excess := spread.Excess(ps.members(s))
		if excess == 0 {
			continue
		}
		if !spread.Regions && ps.awaitsZones(s.Region) {
			ps.note("replicas are spread over the zones of region %s once all its nodes have one", s.Region)
			continue
		}
		if !ps.canStartOperator(true) {
			return
		}
		for _, r := range s.Replicas {
			if to := ps.pickTarget(s, ps.members(s, r.Id), excess-1, math.MaxFloat64, nil); to >= 0 {
				ps.move(s, []uint64{r.Id}, []int{to}, Explanation{
					Reason: "the shard would lose quorum if one zone or region failed",
				})
				break
			}
		}
	}
}

// awaitsZones reports whether only some of a region's live nodes have a zone. A replica that moves now may have to move
// again when the other nodes get theirs.
func (ps *planState) awaitsZones(region string) bool {
	exists := func(zoned bool) bool {
		return slices.ContainsFunc(ps.nodes, func(n node) bool {
			return n.Region == region && (n.Zone != "") == zoned && !ps.dead(&n)
		})
	}
	return exists(true) && exists(false)
}

// spreadMeta divides the meta shard's replicas evenly between regions, where no layout survives the loss of each
// region. A region without a replica could not recover the shard, nor therefore take over the other's pins.
func (ps *planState) spreadMeta() {
	s := &ps.shards[0]
	spread := ps.spreadOf(s)
	if spread.Regions || s.busy || s.leader < 0 || s.evenReplicas() || !ps.canStartOperator(true) {
		return
	}
	members, count := ps.members(s), map[string]int{}
	for _, n := range members {
		count[n.Region]++
	}
	// While a replica is down, the quorum must not come to depend on a node that has only just joined.
	unready := func(r *placementv1.Replica) bool { return !ps.nodes[ps.nodeIndex[r.Node]].ready }
	degraded := slices.ContainsFunc(s.Replicas, unready)
	for i, r := range s.Replicas {
		if r.Node == ps.nodes[s.leader].Id || degraded && !unready(r) {
			continue
		}
		fewer := func(n *node) bool { return count[n.Region]+2 <= count[members[i].Region] }
		if to := ps.pickTarget(s, ps.members(s, r.Id), spread.Excess(members), math.MaxFloat64, fewer); to >= 0 {
			ps.move(s, []uint64{r.Id}, []int{to}, Explanation{
				Reason: "region " + ps.nodes[to].Region + " has too few replicas of the meta shard",
			})
			return
		}
	}
}
