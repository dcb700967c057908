package planner

// balanceLeaders transfers leadership from nodes with high leader load to nodes with low leader load. It
// skips the meta shard, whose transfer would restart the placement driver.
func (ps *planState) balanceLeaders() {
	leading := func(n *node) scores { return n.leaderLoad }
	work := func(s *shard) float64 { return s.leaderLoad.peak() }
	levels := ps.regionLoads(leading)
	from, to := ps.transfersInFlight()
	for _, i := range ps.mostLoaded(levels, leading) {
		n := &ps.nodes[i]
		l := levels[n.Region]
		budget := max(minTransferBudget, len(n.led)/leadersPerTransfer) - from[n.Id]
		if budget <= 0 || !imbalanced(n.leaderLoad, l.lowest, l.mean, leaderTolerance, false) {
			continue
		}
		started := false
		for _, j := range ps.movable(n.led, n.leaderLoad.peak()-l.lowest.slow, work, func(s *shard) bool {
			return s.leader == i && s.Id != 0 && !ps.inBalanceCooldown(s, ps.LastTransferred)
		}) {
			s, best := &ps.shards[j], -1
			for _, r := range s.Replicas {
				k := ps.nodeIndex[r.Node]
				o := &ps.nodes[k]
				if k != i && o.steady && o.Region == n.Region && ps.mayLead(s, r, o) &&
					to[o.Id] < max(minTransferBudget, len(o.led)/leadersPerTransfer) &&
					!o.overloaded && (best < 0 || o.leaderLoad.slow < ps.nodes[best].leaderLoad.slow) {
					best = k
				}
			}
			if best < 0 ||
				!improvesBalance(n.leaderLoad, ps.nodes[best].leaderLoad, s.leaderLoad, l.mean, leaderTolerance) ||
				!imbalanced(n.leaderLoad, ps.nodes[best].leaderLoad, l.mean, leaderTolerance, started) {
				continue
			}
			o := &ps.nodes[best]
			to[o.Id]++
			ps.transfer(s, best, explainBalance(true, n, o, l.mean, s.leaderLoad))
			started = true
			budget--
			if budget == 0 {
				break
			}
		}
	}
}
