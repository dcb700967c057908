package placementsim

import (
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/internal/sketch"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/load"
	"github.com/mortise-lock/mortise/shard"
)

// The model of a node's capacity.
const (
	// capacity is the load that one node can lead, in commands/s.
	capacity = 6000
	// followerCost is the cost of a command at a follower, as a fraction of its cost at the leader.
	followerCost = 0.1
	// leadingCost is the fraction of a node's capacity that it loses to rounds of Raft if it leads any load.
	leadingCost = 0.05
)

// loadCounters holds the simulated load of a group.
type loadCounters struct {
	rate                      float64 // current commands/s
	commands, acquires, waits float64 // cumulative
	histogram                 [load.Buckets]float64
	hotLocks                  *sketch.Window // the last minute's acquires per contended lock; may be nil
	minute                    [60]float64    // ring buffer of the acquires in each second of the last minute
}

// generateLoad adds one second of load to each group that has a leader.
func (c *Cluster) generateLoad() {
	var hotLocks []HotLock
	if c.cfg.HotLocks != nil {
		hotLocks = c.cfg.HotLocks(c.now)
	}
	for _, g := range c.groups {
		g.minute[int(c.now/time.Second)%len(g.minute)] = 0
		g.rate = 0
		if g.leader == 0 {
			continue
		}
		for _, p := range g.parts {
			g.rate += p.share * c.cfg.Load(p.initialShard, c.now, g.leader, g.since)
		}
		if g.rate > 0 {
			g.countAcquires(g.rate/2, c.now)
			for i := range g.histogram {
				g.histogram[i] += g.rate / 2 / load.Buckets
			}
		}
		for _, f := range hotLocks {
			g.addHotLockLoad(f, c.now)
		}
		g.commands += g.rate
	}
	c.chargeNodes()
}

// chargeNodes adds one second of the groups' load to their nodes.
func (c *Cluster) chargeNodes() {
	led, followed := make(map[uint64]float64), make(map[uint64]float64)
	for _, g := range c.groups {
		for _, m := range g.members {
			if m.node == g.leader {
				led[m.node] += g.rate
			} else {
				followed[m.node] += g.rate
			}
		}
	}
	for id, n := range c.nodes {
		worker := (led[id] + followerCost*followed[id]) / capacity
		if led[id] > 0 {
			worker += leadingCost
		}
		n.demand = worker + c.cfg.Base(id)
		n.workerBusy += time.Duration(min(worker, 1) * float64(time.Second))
		n.cpu += time.Duration(min(n.demand, 1) * float64(time.Second))
	}
}

// countAcquires adds n acquires to the total and to the current second.
func (g *group) countAcquires(n float64, now time.Duration) {
	g.acquires += n
	g.minute[int(now/time.Second)%len(g.minute)] += n
}

// addHotLockLoad adds one second of the lock's load if g owns it.
func (g *group) addHotLockLoad(f HotLock, now time.Duration) {
	first, last := load.HashRange(g.owns)
	if _, owned := placement.SelectName(g.owns, f.Name); !owned {
		return
	}
	if g.hotLocks == nil {
		g.hotLocks = sketch.NewWindow(time.Minute, 8, now)
	}
	g.hotLocks.Add(now, f.Name, uint64(f.Acquires))
	g.countAcquires(f.Acquires, now)
	g.histogram[load.BucketOf(first, last, shard.HashName(f.Name))] += f.Acquires
	g.rate, g.waits = g.rate+2*f.Acquires, g.waits+f.Acquires
}

// fillReport copies the group's counters into r.
func (g *group) fillReport(r *nodev1.ShardLoadReport, now time.Duration) {
	r.CompletedBelow = g.completedBelow
	r.Counters = &nodev1.LoadCounters{
		Commands: uint64(g.commands), Acquires: uint64(g.acquires), Waits: uint64(g.waits),
	}
	if g.acquires == 0 {
		return
	}
	r.Histogram = make([]uint64, load.Buckets)
	for i, n := range g.histogram {
		r.Histogram[i] = uint64(n)
	}
	if g.hotLocks != nil {
		r.HotNames, r.WindowMs = load.HotNames(g.hotLocks.Recent(now).Top(8)), 60_000
		for _, n := range g.minute {
			r.WindowAcquires += uint64(n)
		}
	}
}
