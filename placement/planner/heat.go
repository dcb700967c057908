package planner

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/load"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

// Numbers by which names get other shards. Heat is acquires/s, where one that has to
// queue counts waitWeight times: it costs an entry, a place in the queue and a push,
// and a name that is fought over changes hands only some tens of times a second,
// however many clients wait for it.
const (
	// Settle is how long shards are left alone after a migration: until their averages
	// speak of the names that they have now.
	Settle = 2 * time.Minute
	// ColdFor is how long a shard that was made for some names must be cold before
	// they go back.
	ColdFor = 10 * time.Minute

	waitWeight = 20
	// hot is the least heat for which a name is isolated: 500 acquires/s, or 24 that
	// queue. Below that another group costs more than it relieves.
	hot = 500
	// hotShare is the part of a node's share, which is the region's mean, that a shard
	// must have beside that. What is below can be evened out by moving leaderships.
	hotShare = 0.5
	// cold is so far below hot that no name goes back and forth.
	cold = hot / 10
	// lasting is the part of the fast average that the slow one has 17 s after a load
	// appeared from nothing, and heard the time on which both must rest. What is over
	// sooner is not worth a migration.
	lasting = 0.3
	heard   = 15 * time.Second
	// worth is the least part of a shard's load that has to go elsewhere.
	worth = 0.1
	// madePerNode bounds the shards that are made, by node of their region.
	madePerNode = 16
)

func heatOf(r load.Rates) float64 { return r.Acquires + waitWeight*r.Waits }

func (s *shard) heat() scores {
	return scores{heatOf(s.load.Fast), heatOf(s.load.Slow), heatOf(s.load.Long)}
}

// Cold says whether a shard was made for names that hardly anybody asks for now.
func Cold(s *placementv1.Shard, l load.Shard) bool {
	return s.BootstrapReplica != 0 && len(s.Owns) > 0 && heatOf(l.Fast) < cold && heatOf(l.Slow) < cold
}

// settles says whether a migration of the shard is in progress, or ended lately.
func (b *board) settles(s *shard) bool {
	at, ok := b.Handed[s.Id]
	return s.handed || (ok && b.Now-at < Settle)
}

// heatByLeader returns the heat that each node leads, by index.
func (b *board) heatByLeader() []scores {
	shares := make([]scores, len(b.nodes))
	for i := range b.shards {
		if s := &b.shards[i]; s.leader >= 0 {
			shares[s.leader] = shares[s.leader].plus(s.heat())
		}
	}
	return shares
}

// limits are the heat above which a shard may be divided, by region.
func (b *board) limits(shares []scores) map[string]scores {
	limits := make(map[string]scores)
	for _, n := range b.nodes {
		limits[n.Region] = scores{}.atLeast(hot)
	}
	for region, l := range b.levels(func(n *node) scores { return shares[b.at[n.Id]] }) {
		limits[region] = l.mean.times(hotShare).atLeast(hot)
	}
	return limits
}

// heat divides shards that are too hot for any node, and puts back what is cold.
func (b *board) heat() {
	var hottest []*shard
	for i := range b.shards {
		if s := &b.shards[i]; s.heat().fast >= hot && s.heat().slow >= hot {
			hottest = append(hottest, s)
		}
	}
	if len(hottest) == 0 && len(b.Cold) == 0 {
		return
	}
	led := b.heatByLeader()
	limits := b.limits(led)
	slices.SortStableFunc(hottest, func(a, b *shard) int { return cmp.Compare(b.heat().slow, a.heat().slow) })
	for _, s := range hottest {
		h, limit := s.heat(), limits[s.Region]
		if h.fast >= limit.fast && h.slow >= limit.slow && h.slow >= lasting*h.fast && s.load.Seen >= heard &&
			s.Id != 0 && s.leader >= 0 && !s.busy && !b.settles(s) && b.migrations < placement.MaxOwnMigrations {
			b.divide(s, led)
		}
	}
	b.merge(limits)
}

// divide takes off a shard what relieves it the most: its busiest name, or half of its
// load.
func (b *board) divide(s *shard, led []scores) {
	owned := placement.Selectors(s.Shard)
	upper, lighter := halve(owned, b.Loads.Histogram(s.Id))
	if upper == nil {
		return // one name, which is alone already
	}
	h := placement.BeginMigration{Kind: placementv1.MigrationKind_MIGRATION_KIND_SPLIT, From: s.Id, Names: upper}
	why := Why{"heat", fmt.Sprintf("%.0f acquires/s are too many for one shard", s.load.Slow.Acquires), "two nodes can share them", nil}
	for _, it := range s.load.Busiest {
		name, ok := placement.SelectName(owned, it.Name)
		if !ok {
			continue // it has moved
		}
		if share := s.shareOf(float64(it.Count-it.Error) / float64(max(1, s.load.Counted))); share >= max(lighter, worth) {
			h.Kind, h.Names = placementv1.MigrationKind_MIGRATION_KIND_ISOLATE, append(h.Names[:0], name)
			why = Why{"heat", fmt.Sprintf("%.24q makes %.0f%% of the shard's work", it.Name, 100*share), "other names have nothing to do with it any more", nil}
			lighter = share
		}
		break
	}
	if lighter < worth {
		return
	}
	// Isolation protects the shard's other names and moves a single lock, so it needs no spare capacity.
	if h.Kind == placementv1.MigrationKind_MIGRATION_KIND_SPLIT && (b.overloaded(s) || !b.splitHelps(s, lighter, led)) {
		return
	}
	if to, ok := b.vacant(s, "heat"); ok {
		h.To, h.Founder = to, b.founder(s)
		b.handOff(s, h, why)
	}
}

// shareOf returns the part of a shard's heat that a name makes which has a part of its
// acquires. Nobody counts by name who has to queue: it is taken for the busiest one.
func (s *shard) shareOf(part float64) float64 {
	r := s.load.Slow
	name := load.Rates{Acquires: part * r.Acquires, Waits: min(part*r.Acquires, r.Waits)}
	return heatOf(name) / heatOf(r)
}

// founder is the node on which a new shard for names of this one begins: where they
// are led, if that node is well.
func (b *board) founder(s *shard) uint64 {
	if n := &b.nodes[s.leader]; n.ready {
		return n.Id
	}
	if to := b.heir(s); to >= 0 {
		return b.nodes[to].Id
	}
	return 0
}

// vacant finds a shard without names for some of this one's; 0: one has to be made.
// false: there is no place for them. rule prefixes the note that says why.
func (b *board) vacant(s *shard, rule string) (uint32, bool) {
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
		b.note("%s: cannot split shard %d: spare shard %d has no leader", rule, s.Id, dead)
		return 0, false
	}
	for i := range b.nodes {
		if b.nodes[i].Region == s.Region {
			nodes++
		}
	}
	if made >= madePerNode*nodes {
		b.note("%s: cannot split shard %d: region %s already has %d added shards; more nodes would help",
			rule, s.Id, s.Region, made)
		return 0, false
	}
	founder := b.founder(s)
	if founder == 0 {
		return 0, false
	}
	// Who is made waits for its replicas, and is given up if they find no place.
	o := &shard{Shard: &placementv1.Shard{Id: b.Map.NextShardId, Region: s.Region, Replicas: []*placementv1.Replica{{Node: founder}}}}
	if _, ok := b.places(o, min(3, len(s.Replicas))); !ok {
		b.note("%s: cannot split shard %d: too few nodes are ready to host a new shard", rule, s.Id)
		return 0, false
	}
	return 0, true
}

// merge gives the names of a cold shard back, one shard at a time.
func (b *board) merge(limits map[string]scores) {
	if len(b.Cold) == 0 || b.migrations >= placement.MaxOwnMigrations || slices.ContainsFunc(b.Map.Migrations, func(h *placementv1.Migration) bool {
		return h.Actor == "" && h.CancelReason == "" && h.Kind == placementv1.MigrationKind_MIGRATION_KIND_MERGE
	}) {
		return
	}
	for i := range b.shards {
		s := &b.shards[i]
		since, ok := b.Cold[s.Id]
		if !ok || b.Now-since < ColdFor || !Cold(s.Shard, s.load) || s.leader < 0 || s.busy || b.settles(s) {
			continue
		}
		if to := b.origin(s, limits[s.Region]); to != nil && !b.overloaded(s) && !b.overloaded(to) {
			b.handOff(s, placement.BeginMigration{Kind: placementv1.MigrationKind_MIGRATION_KIND_MERGE, From: s.Id, To: to.Id, Names: placement.Selectors(s.Shard)},
				Why{"heat", fmt.Sprintf("hardly anybody has asked for its names for %s", words(b.Now-since)), "it is free to take others", nil})
			return
		}
	}
}

// origin finds the shard that has the hashes right before those of another, whose upper
// part these were once. nil: it is not there, or with them it would be close to being
// divided again.
func (b *board) origin(s *shard, limit scores) *shard {
	first := s.Owns[0]
	for i := range b.shards {
		o := &b.shards[i]
		if o == s || o.Region != s.Region || !slices.ContainsFunc(o.Owns, func(x *placementv1.Selector) bool {
			return x.HashLast+1 == first.HashFirst && first.HashFirst > 0 && x.Prefix == first.Prefix && slices.Equal(x.Excluded, first.Excluded)
		}) {
			continue
		}
		if o.load.Holds+s.load.Holds > maxShardHolds/2 {
			continue
		}
		if h := o.heat().plus(s.heat()); o.leader >= 0 && !o.busy && !b.settles(o) && h.fast < limit.fast/2 && h.slow < limit.slow/2 {
			return o
		}
	}
	return nil
}

// handOff plans a migration and counts it as begun.
func (b *board) handOff(s *shard, h placement.BeginMigration, why Why) {
	h.Reason = why.short()
	b.plan.Migrations = append(b.plan.Migrations, Migration{h, why})
	s.handed = true
	if h.To != 0 {
		b.shards[b.index(h.To)].handed = true
	}
	b.migrations++
}
