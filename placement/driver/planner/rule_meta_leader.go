package planner

// returnMetaLeader moves the meta shard's leadership back to its home region. Lock shards need no such rule, because
// their replicas are all in one region.
func (ps *planState) returnMetaLeader() {
	s := &ps.shards[0]
	if s.busy || s.leader < 0 || ps.nodes[s.leader].Region == s.Region {
		return
	}
	if to := ps.transferee(s); to >= 0 && ps.nodes[to].Region == s.Region &&
		ps.nodes[to].impairment <= ps.nodes[s.leader].impairment {
		ps.transfer(s, to, Explanation{Reason: "the meta shard's leader is outside its home region " + s.Region})
	}
}
