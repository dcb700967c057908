package planner

// home moves the meta shard's leadership back to its home region. Lock shards need no such rule, because
// their replicas are all in one region.
func (b *board) home() {
	s := &b.shards[0]
	if s.busy || s.leader < 0 || b.nodes[s.leader].Region == s.Region {
		return
	}
	if to := b.heir(s); to >= 0 && b.nodes[to].Region == s.Region {
		b.transfer(s, to, Why{Reason: "the meta shard's leader is outside its home region " + s.Region})
	}
}
