package planner

import (
	"math"

	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/load"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	lock "github.com/mortise-lock/mortise/shard"
)

// SplitAt returns the names to migrate so that a shard's recent acquires are divided evenly, or the upper
// half of its hash range if it is idle. It returns nil if the shard owns at most one hash.
func SplitAt(loads *load.Tracker, m *placementv1.Map, id uint32) []lock.Selector {
	names, _ := halve(placement.Selectors(placement.ShardByID(m, id)), loads.Histogram(id))
	return names
}

// halve splits owned at the bucket boundary that divides the load most evenly. It returns the upper part and
// the lighter part's fraction of the load.
func halve(owned []lock.Selector, rates [load.Buckets]float64) (upper []lock.Selector, lighter float64) {
	first, last := uint64(math.MaxUint64), uint64(0)
	for _, s := range owned {
		first, last = min(first, s.HashFirst), max(last, s.HashLast)
	}
	if first >= last {
		return nil, 0
	}
	total := 0.0
	for _, rate := range rates {
		total += rate
	}
	cut, below := load.Buckets/2, 0.0
	for i, rate := range rates[:load.Buckets-1] {
		below += rate
		if share := min(below, total-below) / total; share > lighter { // false (NaN) if total is 0
			cut, lighter = i+1, share
		}
	}
	return placement.SelectFrom(owned, min(last, load.BucketStart(first, last, cut))), lighter
}

// settles reports whether s is migrating or within MigrationCooldown of its last migration.
func (b *board) settles(s *shard) bool {
	at, ok := b.Handed[s.Id]
	return s.handed || (ok && b.Now-at < Settle)
}

// founder returns the node on which to bootstrap a shard split from s: its leader's if ready, otherwise
// another eligible voter's, or 0.
func (b *board) founder(s *shard) uint64 {
	if n := &b.nodes[s.leader]; n.ready {
		return n.Id
	}
	if to := b.heir(s); to >= 0 {
		return b.nodes[to].Id
	}
	return 0
}

// vacant returns a spare shard to receive names from s, or 0 if a new shard should be created. It returns
// false if neither is possible.
func (b *board) vacant(s *shard) (uint32, bool) {
	made, nodes, dead := 0, 0, uint32(0)
	for i := range b.shards {
		o := &b.shards[i]
		if o.Id == 0 || o.Region != s.Region {
			continue
		}
		if o.BootstrapReplica != 0 {
			made++
		}
		if len(o.Owns) == 0 && !o.handed {
			if o.leader >= 0 {
				return o.Id, true
			}
			dead = o.Id
		}
	}
	if dead != 0 {
		b.note("cannot split shard %d: spare shard %d has no leader", s.Id, dead)
		return 0, false
	}
	for i := range b.nodes {
		if b.nodes[i].Region == s.Region {
			nodes++
		}
	}
	if made >= madePerNode*nodes {
		b.note("cannot split shard %d: region %s has reached its limit with %d added shards; add nodes to raise it", s.Id, s.Region, made)
		return 0, false
	}
	founder := b.founder(s)
	if founder == 0 {
		return 0, false
	}
	// Do not create a shard whose replicas cannot be placed: its migration would stall and be canceled.
	o := &shard{Shard: &placementv1.Shard{Id: b.Map.NextShardId, Region: s.Region, Replicas: []*placementv1.Replica{{Node: founder}}}}
	if _, ok := b.places(o, min(3, len(s.Replicas))); !ok {
		b.note("cannot split shard %d: too few nodes are ready to host a new shard", s.Id)
		return 0, false
	}
	return 0, true
}

// handOff plans a migration and marks both shards as migrating.
func (b *board) handOff(s *shard, h placement.BeginMigration, why Why) {
	why.Rule = b.rule
	h.Reason = why.short()
	b.plan.Migrations = append(b.plan.Migrations, Migration{h, why})
	s.handed = true
	if h.To != 0 {
		b.shards[b.index(h.To)].handed = true
	}
	b.migrations++
}
