package placementsim

import (
	"maps"
	"math"
	"slices"
	"time"

	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/executor"
	"github.com/mortise-lock/mortise/shard"
)

// A source migrates one span per spanDuration, and suspends the migration if it is not polled for
// driveTimeout.
const (
	spanDuration     = 2 * Tick
	driveTimeout     = 5 * time.Second
	spansPerSelector = 4
)

// names holds a group's selectors and the state of its outgoing migration.
type names struct {
	owns []shard.Selector
	// parts holds the fraction of each initial shard's names that the group owns.
	parts []part
	// migration is the ID of the current migration and sealed that of the last completed one. left holds the
	// remaining spans.
	migration, sealed uint64
	left              []shard.Selector
	to                uint32
	lastPoll, next    time.Duration
	moved             uint64
	// completedBelow is one more than the ID of the last applied assignment.
	completedBelow uint64
}

type part struct {
	of    uint32
	share float64
}

// assign applies pending assignments in the groups that have a leader.
func (c *Cluster) assign() {
	for _, s := range c.Map().Shards {
		if g := c.groups[s.Id]; s.Assignment != nil && g.leader != 0 && g.completedBelow <= s.Assignment.Id {
			g.owns, g.migration, g.left, g.completedBelow = placement.Selectors(s), 0, nil, s.Assignment.Id+1
			c.measureParts(g)
		}
	}
}

// driveMigration handles a DriveMigration request like the source's leader.
func (c *Cluster) driveMigration(q *executor.DriveMigration) executor.Response {
	h := q.Migration
	g := c.groups[h.FromShard]
	if g.leader != q.Node {
		return executor.Response{Err: "not the leader", Leader: g.leader}
	}
	all := placement.DecodeSelectors(h.Names)
	if h.Id > g.sealed {
		if g.migration != h.Id {
			g.migration, g.to, g.moved, g.left = h.Id, h.ToShard, 0, nil
			for _, s := range all {
				g.left = append(g.left, cut(s)...)
			}
		}
		if g.lastPoll = c.now; h.CancelReason != "" {
			g.left = nil
		}
		if len(g.left) == 0 {
			g.sealed = h.Id
		}
	}
	gone := all
	for _, s := range g.owns {
		gone = shard.Without(gone, s)
	}
	return executor.Response{
		Moved: &executor.MigrationStatus{
			Leader: g.leader, Names: placement.EncodeSelectors(gone), Completed: h.Id <= g.sealed, Moved: g.moved,
			Found: g.moved + uint64(len(g.left)),
		},
	}
}

// cut divides a selector into spans.
func cut(s shard.Selector) (out []shard.Selector) {
	for step := (s.HashLast - s.HashFirst) / spansPerSelector; len(out) < spansPerSelector-1 && step > 0; {
		o := s
		o.HashLast = s.HashFirst + step - 1
		s.HashFirst += step
		out = append(out, o)
	}
	return append(out, s)
}

// migrateSpans transfers the next span of each migration that can make progress.
func (c *Cluster) migrateSpans() {
	for _, h := range c.Map().Migrations {
		g := c.groups[h.FromShard]
		if g.migration != h.Id || len(g.left) == 0 || g.leader == 0 || c.now-g.lastPoll >= driveTimeout ||
			c.now < g.next || c.groups[g.to].leader == 0 {
			continue
		}
		to := c.groups[g.to]
		if has, wants := to.voters(),
			min(3, g.voters(), placement.SpreadOf(c.Map(), c.nodes[to.leader].Region, false).Replicas); has < wants {
			c.violation("S4: shard %d has %d voters and gets names of shard %d, which has %d",
				to.id, has, g.id, g.voters())
		}
		s := g.left[0]
		g.left, g.next, g.moved = g.left[1:], c.now+spanDuration, g.moved+1
		g.owns, to.owns = shard.Without(g.owns, s), shard.With(to.owns, s)
		c.measureParts(g)
		c.measureParts(to)
	}
}

// measureParts recomputes the fraction of each initial shard's names that g owns.
func (c *Cluster) measureParts(g *group) {
	g.parts = nil
	for id, began := range c.initialNames {
		share, size := 0.0, 0.0
		for _, b := range began {
			size += float64(b.HashLast) - float64(b.HashFirst)
			for _, s := range g.owns {
				share += c.weight(s) * max(0,
					float64(min(b.HashLast, s.HashLast))-float64(max(b.HashFirst, s.HashFirst)))
			}
		}
		if share > 0 {
			g.parts = append(g.parts, part{uint32(id), share / size})
		}
	}
}

// weight returns the fraction of the names in the hash range of s that match its prefixes.
func (c *Cluster) weight(s shard.Selector) float64 {
	const others = "\x7f" // matches no configured prefix
	has := func(prefix string) bool {
		return s.Overlaps(shard.Selector{Prefix: prefix, HashLast: math.MaxUint64})
	}
	in, rest := 0.0, 1.0
	for _, prefix := range slices.Sorted(maps.Keys(c.cfg.Shares)) {
		rest -= c.cfg.Shares[prefix]
		if has(prefix) {
			in += c.cfg.Shares[prefix]
		}
	}
	if has(others) {
		in += rest
	}
	return in
}

// checkNames verifies that each migration's destination owns the names that the map assigns to it (S3).
func (c *Cluster) checkNames() {
	for _, h := range c.Map().Migrations {
		for _, s := range placement.Selectors(placement.ShardByID(c.Map(), h.ToShard)) {
			if !shard.Covers(c.groups[h.ToShard].owns, s) {
				c.violation("S3: shard %d does not own %+v, which the map assigns to it", h.ToShard, s)
			}
		}
	}
}
