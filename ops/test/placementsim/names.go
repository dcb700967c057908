package placementsim

import (
	"maps"
	"math"
	"slices"
	"time"

	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/executor"
	"github.com/mortise-lock/mortise/placement/load"
	"github.com/mortise-lock/mortise/placement/sketch"
	"github.com/mortise-lock/mortise/shard"
)

// Times by which names move: one slice after the other, for as long as the source is
// asked again.
const (
	sliceTakes = 2 * Tick
	goesOn     = 5 * time.Second
	slicesOf   = 4 // per selector
)

// names are what a group owns, and what it is handing over.
type names struct {
	owns []shard.Selector
	// parts is how much it has of what the first groups began with.
	parts []part
	// migration is the one that it is asked for, left what is still to move, sealed the
	// last one that is over.
	migration, sealed uint64
	left              []shard.Selector
	to                uint32
	asked, next       time.Duration
	moved             uint64
	// over: what has lower ids is over, by the last assignment.
	over uint64
}

type part struct {
	of    uint32
	share float64
}

// assign lets groups that have a leader own what the map says.
func (c *Cluster) assign() {
	for _, s := range c.Map().Shards {
		if g := c.groups[s.Id]; s.Assignment != nil && g.leader != 0 && g.over <= s.Assignment.Id {
			g.owns, g.migration, g.left, g.over = placement.Selectors(s), 0, nil, s.Assignment.Id+1
			c.measureParts(g)
		}
	}
}

// moveNames answers as the leader of a source does.
func (c *Cluster) moveNames(q *executor.DriveMigration) executor.Answer {
	h := q.Migration
	g := c.groups[h.FromShard]
	if g.leader != q.Node {
		return executor.Answer{Err: "it does not lead", Leader: g.leader}
	}
	all := placement.DecodeSelectors(h.Names)
	if h.Id > g.sealed {
		if g.migration != h.Id {
			g.migration, g.to, g.moved, g.left = h.Id, h.ToShard, 0, nil
			for _, s := range all {
				g.left = append(g.left, cut(s)...)
			}
		}
		if g.asked = c.now; h.CancelReason != "" {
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
	return executor.Answer{Moved: &executor.Moved{Leader: g.leader, Names: placement.EncodeSelectors(gone), Over: h.Id <= g.sealed, Moved: g.moved, Found: g.moved + uint64(len(g.left))}}
}

// cut makes slices of a selector.
func cut(s shard.Selector) (out []shard.Selector) {
	for step := (s.HashLast - s.HashFirst) / slicesOf; len(out) < slicesOf-1 && step > 0; {
		o := s
		o.HashLast = s.HashFirst + step - 1
		s.HashFirst += step
		out = append(out, o)
	}
	return append(out, s)
}

// passNames lets groups hand over the next slice.
func (c *Cluster) passNames() {
	for _, h := range c.Map().Migrations {
		g := c.groups[h.FromShard]
		if g.migration != h.Id || len(g.left) == 0 || g.leader == 0 || c.now-g.asked >= goesOn || c.now < g.next || c.groups[g.to].leader == 0 {
			continue
		}
		to := c.groups[g.to]
		if has, wants := to.voters(), min(3, g.voters(), placement.SpreadOf(c.Map(), c.nodes[to.leader].Region, false).Replicas); has < wants {
			c.violation("S4: shard %d has %d voters and gets names of shard %d, which has %d", to.id, has, g.id, g.voters())
		}
		s := g.left[0]
		g.left, g.next, g.moved = g.left[1:], c.now+sliceTakes, g.moved+1
		g.owns, to.owns = shard.Without(g.owns, s), shard.With(to.owns, s)
		c.measureParts(g)
		c.measureParts(to)
	}
}

// measureParts finds out what a group has of the first ones' names.
func (c *Cluster) measureParts(g *group) {
	g.parts = nil
	for id, began := range c.began {
		share, size := 0.0, 0.0
		for _, b := range began {
			size += float64(b.HashLast) - float64(b.HashFirst)
			for _, s := range g.owns {
				share += c.weight(s) * max(0, float64(min(b.HashLast, s.HashLast))-float64(max(b.HashFirst, s.HashFirst)))
			}
		}
		if share > 0 {
			g.parts = append(g.parts, part{uint32(id), share / size})
		}
	}
}

// weight is the part of all names of some hashes that a selector has.
func (c *Cluster) weight(s shard.Selector) float64 {
	const others = "\x7f" // begins with no prefix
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

// checkNames compares the map's migrations with the truth.
func (c *Cluster) checkNames() {
	for _, h := range c.Map().Migrations {
		for _, s := range placement.Selectors(placement.ShardByID(c.Map(), h.ToShard)) {
			if !shard.Covers(c.groups[h.ToShard].owns, s) {
				c.violation("S3: shard %d does not own %+v, which the map says", h.ToShard, s)
			}
		}
	}
}

// work is what a group has done.
type work struct {
	// rate is the present commands/s, count all commands ever, acquires and waits
	// likewise.
	rate, count, acquires, waits float64
	histogram                    [load.Buckets]float64
	// fights counts the last minute's acquires of names that are fought over, nil until
	// there are some; minute has those of all names, second by second.
	fights *sketch.Window
	minute [60]float64
}

// count lets each shard do a second's work.
func (c *Cluster) count() {
	var fights []Fight
	if c.cfg.Fights != nil {
		fights = c.cfg.Fights(c.now)
	}
	for _, g := range c.groups {
		g.minute[int(c.now/time.Second)%len(g.minute)] = 0
		if g.rate = 0; g.leader == 0 {
			continue
		}
		for _, p := range g.parts {
			g.rate += p.share * c.cfg.Load(p.of, c.now, g.leader, g.since)
		}
		if g.rate > 0 {
			g.acquire(g.rate/2, c.now)
			for i := range g.histogram {
				g.histogram[i] += g.rate / 2 / load.Buckets
			}
		}
		for _, f := range fights {
			g.fight(f, c.now)
		}
		g.count += g.rate
	}
}

// acquire counts a second's acquires.
func (g *group) acquire(n float64, now time.Duration) {
	g.acquires += n
	g.minute[int(now/time.Second)%len(g.minute)] += n
}

// fight counts a second of it, if the name is the group's.
func (g *group) fight(f Fight, now time.Duration) {
	first, last, owned := uint64(math.MaxUint64), uint64(0), false
	for _, s := range g.owns {
		first, last, owned = min(first, s.HashFirst), max(last, s.HashLast), owned || s.Contains(f.Name)
	}
	if !owned {
		return
	}
	if g.fights == nil {
		g.fights = sketch.NewWindow(time.Minute, 8, now)
	}
	g.fights.Add(now, f.Name, uint64(f.Acquires))
	g.acquire(f.Acquires, now)
	g.histogram[load.BucketOf(first, last, shard.HashName(f.Name))] += f.Acquires
	g.rate, g.waits = g.rate+2*f.Acquires, g.waits+f.Acquires
}

// tell adds to a report what the group has done.
func (g *group) tell(r *load.ShardReport, now time.Duration) {
	r.OverBelow = g.over
	r.Counters = load.Counters{Commands: uint64(g.count), Acquires: uint64(g.acquires), Waits: uint64(g.waits)}
	if g.acquires == 0 {
		return
	}
	r.Histogram = make([]uint64, load.Buckets)
	for i, n := range g.histogram {
		r.Histogram[i] = uint64(n)
	}
	if g.fights != nil {
		r.Busiest, r.Window = g.fights.Recent(now).Top(8), time.Minute
		for _, n := range g.minute {
			r.Counted += uint64(n)
		}
	}
}
