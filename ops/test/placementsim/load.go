package placementsim

import (
	"math"
	"time"

	"github.com/mortise-lock/mortise/placement/load"
	"github.com/mortise-lock/mortise/placement/sketch"
	"github.com/mortise-lock/mortise/shard"
)

// work holds a group's load counters.
type work struct {
	// rate is the current commands/s. count, acquires and waits are cumulative.
	rate, count, acquires, waits float64
	histogram                    [load.Buckets]float64
	// hotLocks counts the last minute's acquires on contended locks, or is nil. minute is a ring of per-second
	// acquire totals.
	hotLocks *sketch.Window
	minute   [60]float64
}

// generateLoad adds one second of load to each group that has a leader.
func (c *Cluster) generateLoad() {
	var hotLocks []HotLock
	if c.cfg.HotLocks != nil {
		hotLocks = c.cfg.HotLocks(c.now)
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
		for _, f := range hotLocks {
			g.addHotLockLoad(f, c.now)
		}
		g.count += g.rate
	}
}

// acquire counts a second's acquires.
func (g *group) acquire(n float64, now time.Duration) {
	g.acquires += n
	g.minute[int(now/time.Second)%len(g.minute)] += n
}

// addHotLockLoad adds one second of the lock's load if g owns it.
func (g *group) addHotLockLoad(f HotLock, now time.Duration) {
	first, last, owned := uint64(math.MaxUint64), uint64(0), false
	for _, s := range g.owns {
		first, last, owned = min(first, s.HashFirst), max(last, s.HashLast), owned || s.Contains(f.Name)
	}
	if !owned {
		return
	}
	if g.hotLocks == nil {
		g.hotLocks = sketch.NewWindow(time.Minute, 8, now)
	}
	g.hotLocks.Add(now, f.Name, uint64(f.Acquires))
	g.acquire(f.Acquires, now)
	g.histogram[load.BucketOf(first, last, shard.HashName(f.Name))] += f.Acquires
	g.rate, g.waits = g.rate+2*f.Acquires, g.waits+f.Acquires
}

// fillReport copies the group's counters into r.
func (g *group) fillReport(r *load.ShardReport, now time.Duration) {
	r.CompletedBelow = g.completedBelow
	r.Counters = load.Counters{Commands: uint64(g.count), Acquires: uint64(g.acquires), Waits: uint64(g.waits)}
	if g.acquires == 0 {
		return
	}
	r.Histogram = make([]uint64, load.Buckets)
	for i, n := range g.histogram {
		r.Histogram[i] = uint64(n)
	}
	if g.hotLocks != nil {
		r.Busiest, r.Window = g.hotLocks.Recent(now).Top(8), time.Minute
		for _, n := range g.minute {
			r.Counted += uint64(n)
		}
	}
}
