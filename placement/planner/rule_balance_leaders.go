package planner

// balanceLeaders transfers leadership from nodes with high leader load to nodes with low leader load. It
// skips the meta shard, whose transfer would restart the placement driver.
func (b *board) balanceLeaders() {
	leading := func(n *node) scores { return n.leading }
	work := func(s *shard) float64 { return s.work.most() }
	levels := b.levels(leading)
	from, to := b.underWay()
	for _, i := range b.fullest(levels, leading) {
		n := &b.nodes[i]
		l := levels[n.Region]
		budget := max(transferLeast, len(n.led)/transferShare) - from[n.Id]
		if budget <= 0 || !due(n.leading, l.lowest, l.mean, leaderTolerance, false) {
			continue
		}
		far := false
		for _, j := range b.movable(n.led, n.leading.most()-l.lowest.slow, work, func(s *shard) bool { return s.leader == i && s.Id != 0 && !b.rests(s, b.Led) }) {
			s, best := &b.shards[j], -1
			for _, r := range s.Replicas {
				k := b.at[r.Node]
				o := &b.nodes[k]
				if k != i && o.steady && o.Region == n.Region && b.mayLead(s, r, o) && to[o.Id] < max(transferLeast, len(o.led)/transferShare) &&
					!o.overloaded && (best < 0 || o.leading.slow < b.nodes[best].leading.slow) {
					best = k
				}
			}
			if best < 0 || !helps(n.leading, b.nodes[best].leading, s.work, l.mean, leaderTolerance) || !due(n.leading, b.nodes[best].leading, l.mean, leaderTolerance, far) {
				continue
			}
			o := &b.nodes[best]
			to[o.Id]++
			b.transfer(s, best, why(true, n, o, l.mean, s.work))
			far = true
			if budget--; budget == 0 {
				break
			}
		}
	}
}
