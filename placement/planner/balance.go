package planner

import (
	"cmp"
	"fmt"
	"math"
	"slices"

	"github.com/mortise-lock/mortise/placement"
)

// level is what the nodes of one region have on average, and what they may be
// off it.
type level struct {
	mean   scores
	lowest scores
}

// levels returns those of each region, over the nodes that are steady.
func (b *board) levels(of func(*node) scores) map[string]level {
	levels, count := make(map[string]level), make(map[string]float64)
	for i := range b.nodes {
		n := &b.nodes[i]
		if !n.steady {
			continue
		}
		l := levels[n.Region]
		if s := of(n); count[n.Region] == 0 || s.slow < l.lowest.slow {
			l.lowest = s
		}
		l.mean = l.mean.plus(of(n))
		count[n.Region]++
		levels[n.Region] = l
	}
	for region, l := range levels {
		l.mean = l.mean.times(1 / count[region])
		levels[region] = l
	}
	return levels
}

// above and below say whether a score is off the mean by more than a share of it
// on all scales. What is far off is so on the longest one within a minute; where it
// is little, that takes minutes, in which load that goes up and down evens itself out.
func above(s, mean scores, by float64) bool { return mean.times(1 + by).isBelow(s) }

func below(s, mean scores, by float64) bool { return s.isBelow(mean.times(1 - by)) }

func (s scores) isBelow(o scores) bool { return s.fast < o.fast && s.slow < o.slow && s.long < o.long }

// helps says whether work that moves from one node to another leaves the second
// with clearly less than the first had: by a share of the mean and of what moves,
// because loads are never quite steady. So the way back never looks as good, and
// what makes up the whole difference stays where it is.
func helps(from, to, work, mean scores, tolerance float64) bool {
	clear := func(from, to, work, mean float64) bool { return to+work+mean*tolerance/2+work/4 <= from }
	return clear(from.fast, to.fast, work.fast, mean.fast) && clear(from.slow, to.slow, work.slow, mean.slow) &&
		clear(from.long, to.long, work.long, mean.long)
}

// due says whether work should go from one node to another. Where one of them is
// far off the mean, both are brought to within half of the tolerance.
func due(from, to, mean scores, tolerance float64, far bool) bool {
	if far {
		tolerance /= 2
	}
	return above(from, mean, tolerance) || below(to, mean, tolerance)
}

func percent(s, mean scores) int { return int(100 * s.slow / mean.slow) }

// why explains a change by what it does to the shares of both nodes.
func why(reason string, leaders bool, from, to *node, mean, work scores) Why {
	f := &Forecast{Leaders: leaders, From: from.Id, To: to.Id}
	a, b := f.of(from), f.of(to)
	return Why{"balance", from.Name + reason, fmt.Sprintf("%s goes from %d%% to %d%% of the mean, %s from %d%% to %d%%",
		from.Name, percent(a, mean), percent(a.minus(work), mean), to.Name, percent(b, mean), percent(b.plus(work), mean)), f}
}

// fullest returns the steady nodes with more than their region's mean, the fullest
// first.
func (b *board) fullest(levels map[string]level, of func(*node) scores) []int {
	var full []int
	for i := range b.nodes {
		if n := &b.nodes[i]; n.steady && above(of(n), levels[n.Region].mean, 0) {
			full = append(full, i)
		}
	}
	slices.SortStableFunc(full, func(i, j int) int { return cmp.Compare(of(&b.nodes[j]).slow, of(&b.nodes[i]).slow) })
	return full
}

// movable returns the shards of a list that are worth moving where the difference
// between two nodes is gap: those of about half of it first. What weighs less
// than a quarter of the list's average is not worth it: many moves would change
// little.
func (b *board) movable(list []int, gap float64, weight func(*shard) float64, suits func(*shard) bool) []int {
	total, fit := 0.0, make([]int, 0, len(list))
	for _, j := range list {
		total += weight(&b.shards[j])
	}
	for _, j := range list {
		if s := &b.shards[j]; !s.busy && weight(s) < gap && 4*weight(s)*float64(len(list)) >= total && suits(s) {
			fit = append(fit, j)
		}
	}
	slices.SortStableFunc(fit, func(i, j int) int {
		return cmp.Compare(math.Abs(weight(&b.shards[i])-gap/2), math.Abs(weight(&b.shards[j])-gap/2))
	})
	return fit
}

// balanceLeaders moves leaderships from nodes with much to lead to nodes with
// little; not that of the meta shard, with which the driver itself would move.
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
			b.transfer(s, best, why(" has more to lead than others", true, n, o, l.mean, s.work))
			far = true
			if budget--; budget == 0 {
				break
			}
		}
	}
}

// balanceReplicas moves replicas from nodes that store much to nodes that store
// little, within the rules of spread.
func (b *board) balanceReplicas() {
	stored := func(n *node) scores { return n.stored }
	size := func(s *shard) float64 { return s.size.most() }
	levels := b.levels(stored)
	for _, i := range b.fullest(levels, stored) {
		n := &b.nodes[i]
		l := levels[n.Region]
		if !due(n.stored, l.lowest, l.mean, replicaTolerance, false) {
			continue
		}
		far := false
		for _, j := range b.movable(n.hosted, n.stored.most()-l.lowest.slow, size, func(s *shard) bool { return s.leader >= 0 && s.Id != 0 && !s.even() && !b.rests(s, b.Balanced) }) {
			if !b.room(false) {
				return
			}
			s := &b.shards[j]
			var replica uint64
			for _, r := range s.Replicas {
				if r.Node == n.Id {
					replica = r.Id
				}
			}
			if placement.ReplicaByID(s.Shard, replica) == nil || len(s.load.Unfit) > 0 || b.overloaded(s) {
				continue
			}
			excess := b.spreadOf(s).Excess(b.members(s))
			k := b.target(s, b.members(s, replica), excess, n.stored.slow-s.size.slow, func(o *node) bool {
				return o.steady && !o.overloaded && helps(n.stored, o.stored, s.size, l.mean, replicaTolerance) &&
					due(n.stored, o.stored, l.mean, replicaTolerance, far)
			})
			if k < 0 {
				continue
			}
			o := &b.nodes[k]
			b.move(s, []uint64{replica}, []int{k}, why(" stores more than others", false, n, o, l.mean, s.size))
			far = true
		}
	}
}
