package planner

import (
	"math"

	"github.com/mortise-lock/mortise/placement"
)

// returnLeaders moves the leadership of the shards that span regions back to their home regions. A lock shard
// waits for a steady node: every failover interrupts the shard, and delays the expiry of dead clients.
func (ps *planState) returnLeaders() {
	for i := range ps.shards {
		s := &ps.shards[i]
		if s.busy || s.migrating || s.leader < 0 || ps.nodes[s.leader].Region == s.Region {
			continue
		}
		if to := ps.transferee(s); to >= 0 && ps.nodes[to].Region == s.Region && (s.Id == 0 || ps.nodes[to].steady) &&
			ps.nodes[to].impairment <= ps.nodes[s.leader].impairment {
			ps.transfer(s, to, Explanation{Reason: "the leader is outside the shard's home region " + s.Region})
		}
	}
}

// returnVoters gives the home region of a lock shard that spans regions as many voters as one region may have. With
// two, the leadership can stay there while a node restarts, and a commit needs only one response from elsewhere.
func (ps *planState) returnVoters() {
	for i := range ps.shards {
		s := &ps.shards[i]
		if s.busy || s.migrating || s.leader < 0 || s.evenReplicas() || len(s.Owns) == 0 ||
			len(s.load.Report.GetIneligibleNodes()) > 0 || !placement.MustSpanRegions(ps.Map, s.Shard) {
			continue
		}
		inHome := func(n *node) bool { return n.steady && n.Region == s.Region }
		for _, r := range s.Replicas {
			if ps.nodes[ps.nodeIndex[r.Node]].Region == s.Region || !ps.canStartOperator(false) {
				continue
			}
			if to := ps.pickTarget(s, ps.members(s, r.Id), 0, math.MaxFloat64, inHome); to >= 0 {
				ps.move(s, []uint64{r.Id}, []int{to}, Explanation{
					Reason: "the shard has too few voters in its home region " + s.Region,
				})
				break
			}
		}
	}
}
