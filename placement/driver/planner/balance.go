package planner

import (
	"cmp"
	"fmt"
	"math"
	"slices"
)

// regionLoad holds the mean and the lowest node load of a region.
type regionLoad struct {
	mean   scores
	lowest scores
}

// regionLoads returns each region's load statistics, counting only the nodes that take part in balancing.
func (ps *planState) regionLoads(loadOf func(*node) scores) map[string]regionLoad {
	levels, count := make(map[string]regionLoad), make(map[string]float64)
	for i := range ps.nodes {
		n := &ps.nodes[i]
		if !n.steady {
			continue
		}
		l := levels[n.Region]
		if s := loadOf(n); count[n.Region] == 0 || s.slow < l.lowest.slow {
			l.lowest = s
		}
		l.mean = l.mean.plus(loadOf(n))
		count[n.Region]++
		levels[n.Region] = l
	}
	for region, l := range levels {
		l.mean = l.mean.times(1 / count[region])
		levels[region] = l
	}
	return levels
}

// above reports whether load s exceeds the mean by more than the given fraction in all three moving averages.
// A large imbalance qualifies within a minute; a small one takes several, which filters out fluctuations.
func above(s, mean scores, fraction float64) bool { return mean.times(1 + fraction).isBelow(s) }

func below(s, mean scores, fraction float64) bool { return s.isBelow(mean.times(1 - fraction)) }

// improvesBalance reports whether moving work leaves the target clearly below the source's previous load. The margin
// provides hysteresis: the reverse move never qualifies, nor does a move that would only swap the imbalance.
func improvesBalance(from, to, work, mean scores, tolerance float64) bool {
	clear := func(from, to, work, mean float64) bool { return to+work+mean*tolerance/2+work/4 <= from }
	return clear(from.fast, to.fast, work.fast, mean.fast) && clear(from.slow, to.slow, work.slow, mean.slow) &&
		clear(from.long, to.long, work.long, mean.long)
}

// imbalanced reports whether either node is outside the tolerance around the mean. Once rebalancing of the source
// has started, the tolerance is halved.
func imbalanced(from, to, mean scores, tolerance float64, started bool) bool {
	if started {
		tolerance /= 2
	}
	return above(from, mean, tolerance) || below(to, mean, tolerance)
}

func percent(s, mean scores) int { return int(100 * s.slow / mean.slow) }

// explainBalance explains a replica move by its effect on both nodes' load.
func explainBalance(from, to *node, mean, work scores) Explanation {
	a, b := from.replicaLoad, to.replicaLoad
	return Explanation{
		Reason: from.Name + " has above-average replica load",
		Effect: fmt.Sprintf("%s goes from %d%% to %d%% of the region average, %s from %d%% to %d%%",
			from.Name, percent(a, mean), percent(a.minus(work), mean), to.Name, percent(b, mean),
			percent(b.plus(work), mean)),
		Influence: &Influence{From: from.Id, To: to.Id},
	}
}

// mostLoaded returns the indexes of the nodes that take part in balancing and are above their region's mean
// load, most loaded first.
func (ps *planState) mostLoaded(levels map[string]regionLoad) []int {
	var full []int
	for i := range ps.nodes {
		if n := &ps.nodes[i]; n.steady && above(n.replicaLoad, levels[n.Region].mean, 0) {
			full = append(full, i)
		}
	}
	slices.SortStableFunc(full, func(i, j int) int {
		return cmp.Compare(ps.nodes[j].replicaLoad.slow, ps.nodes[i].replicaLoad.slow)
	})
	return full
}

// movable returns the shards in list that could narrow a load gap between two nodes, those closest to gap/2
// first. Shards below a quarter of the average weight are skipped, because moving them achieves little.
func (ps *planState) movable(list []int, gap float64, filter func(*shard) bool) []int {
	weight := func(s *shard) float64 { return s.replicaLoad.peak() }
	total, fit := 0.0, make([]int, 0, len(list))
	for _, j := range list {
		total += weight(&ps.shards[j])
	}
	for _, j := range list {
		if s := &ps.shards[j]; !s.busy && weight(s) < gap && 4*weight(s)*float64(len(list)) >= total && filter(s) {
			fit = append(fit, j)
		}
	}
	slices.SortStableFunc(fit, func(i, j int) int {
		return cmp.Compare(math.Abs(weight(&ps.shards[i])-gap/2), math.Abs(weight(&ps.shards[j])-gap/2))
	})
	return fit
}
