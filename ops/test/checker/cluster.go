package checker

import (
	"cmp"
	"maps"
	"slices"

	"github.com/mortise-lock/mortise/ops/test/history"
)

func sortBy[T any, K cmp.Ordered](s []T, key func(T) K) {
	slices.SortStableFunc(s, func(a, b T) int { return cmp.Compare(key(a), key(b)) })
}

// checkCluster verifies that replicas have equal hashes, that no state is left at the end, and that shards
// serve after healing.
func (x *index) checkCluster() {
	type place struct {
		shard uint32
		index uint64
	}
	hashes := map[place]int{}
	shards := map[uint32]bool{}
	for i := range x.ev {
		e := &x.ev[i]
		switch e.Kind {
		case history.Applied:
			if e.Shard != 0 {
				shards[e.Shard] = true
			}
			p := place{e.Shard, e.Index}
			if j, ok := hashes[p]; !ok {
				hashes[p] = i
			} else if x.ev[j].Hash != e.Hash {
				x.report("P9", "same-hash", i, []int{j, i},
					"shard %d: replicas diverge at index %d: hash %x on node %d (at %s), %x on node %d (at %v)",
					e.Shard, e.Index, x.ev[j].Hash, x.ev[j].Node, x.at(j), e.Hash, e.Node, when(e.At))
			}
		case history.Baseline:
			if e.Count != 0 {
				x.report("P6", "baseline", i, []int{i}, "leak: at %v, after all clients have gone, %d %s remain",
					when(e.At), e.Count, e.Note)
			}
		}
	}
	if x.opts.ServeWithin <= 0 || len(x.ev) == 0 {
		return
	}
	required := x.opts.Shards
	if required == nil {
		required = slices.Sorted(maps.Keys(shards))
	}
	for i := range x.ev {
		if x.ev[i].Kind == history.Healed {
			x.checkServes(i, required)
		}
	}
}

// checkServes requires a Served event for each shard within ServeWithin of a Healed event. It reports nothing
// if another fault or the end of the history comes first.
func (x *index) checkServes(healed int, required []uint32) {
	limit := x.ev[healed].At + x.opts.ServeWithin
	served := map[uint32]bool{}
	i := healed + 1
	for ; i < len(x.ev) && x.ev[i].At <= limit; i++ {
		switch x.ev[i].Kind {
		case history.Served:
			served[x.ev[i].Shard] = true
		case history.Fault:
			return
		}
	}
	if i == len(x.ev) && x.ev[i-1].At < limit {
		return
	}
	for _, s := range required {
		if !served[s] {
			x.report("serve", "serve", min(i, len(x.ev)-1), []int{healed}, "shard %d granted no lock within %v "+
				"after faults were healed at %s", s, when(x.opts.ServeWithin), x.at(healed))
		}
	}
}
