package sim

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
)

// Clocks states which nodes may have a wrong wall clock. The clocks of other processes may always jump.
type Clocks uint8

const (
	// AnyClocks lets FaultWallClock move the clock of every node.
	AnyClocks Clocks = iota
	// RightClocks keeps the clock of every node within maxSkew/2 of the true time.
	RightClocks
	// MinorityJumps confines FaultWallClock to a minority of each shard's voters.
	MinorityJumps
	// MinorityWrong also makes the clocks of that minority wrong by years, from the start or in steps.
	MinorityWrong
)

const (
	// startUnixMS is the true time at the start of a run.
	startUnixMS = 1_700_000_000_000
	// maxSkew bounds the difference between two right clocks.
	maxSkew = 200 * ms
	yearMS  = 365 * 24 * 3_600_000
)

// wallClocks sets the nodes' wall clocks. It has its own random numbers.
type wallClocks struct {
	w   *World
	rng *rand.Rand
	// faulty has the nodes whose clocks may be wrong under MinorityJumps and MinorityWrong.
	faulty []*node
	// skippedMS is the true time that has passed in addition to world time; see restoreVolumes.
	skippedMS int64
}

func newWallClocks(w *World) *wallClocks {
	return &wallClocks{w: w, rng: rand.New(rand.NewPCG(w.cfg.Seed, 0x77616c6c))}
}

// trueMS returns the true Unix time in milliseconds.
func (c *wallClocks) trueMS() int64 { return startUnixMS + c.skippedMS + int64(c.w.now/ms) }

// setRight gives a node a clock with only the ordinary skew, which is often at either limit.
func (c *wallClocks) setRight(n *node) {
	if limit := maxSkew.Milliseconds() / 2; c.w.cfg.Clocks != AnyClocks {
		n.p.wall = min(max(c.rng.Int64N(4*limit+1)-2*limit, -limit), limit)
	}
}

func (n *node) hasWrongClock() bool { return max(n.p.wall, -n.p.wall) > maxSkew.Milliseconds()/2 }

// chooseFaulty chooses the largest minority that the shards of the initial map allow. The faults of those clocks last
// until the end of the run.
func (c *wallClocks) chooseFaulty(m *placementv1.Map) {
	if c.w.cfg.Clocks < MinorityJumps {
		return
	}
	for _, i := range c.rng.Perm(len(c.w.nodes))[:(len(m.Shards[1].Replicas)-1)/2] {
		n := c.w.nodes[i]
		c.faulty = append(c.faulty, n)
		if c.w.cfg.Clocks == MinorityWrong {
			if c.rng.IntN(2) == 0 {
				c.setWrong(n)
			}
			c.scheduleStep(n, 2*second<<c.rng.IntN(5))
		}
	}
}

func (c *wallClocks) scheduleStep(n *node, mean Time) {
	c.w.after(Time(c.rng.Int64N(int64(2*mean))), func() {
		if c.rng.IntN(5) == 0 {
			c.setRight(n)
		} else {
			c.setWrong(n)
		}
		c.scheduleStep(n, mean)
	})
}

// setWrong moves a clock by one to 1,000 years. The larger errors give a time before 1970, or a token above 2^53.
func (c *wallClocks) setWrong(n *node) {
	if !c.mayBeWrong(n.p) {
		return
	}
	n.p.wall = yearMS + c.rng.Int64N([]int64{4, 50, 150, 999}[c.rng.IntN(4)]*yearMS)
	if c.rng.IntN(3) == 0 {
		n.p.wall = -n.p.wall
	}
	c.w.stats.Faults[FaultWrongClock]++ // not countFault, because a wrong clock excuses no delay
	c.w.note(n.p, fmt.Sprintf("the wall clock is wrong by %d years", n.p.wall/yearMS))
}

// jumpWallClock moves a process's wall clock by up to an hour in either direction.
func (in *injector) jumpWallClock(faultArgs) bool {
	p, jump := pick(in.w, in.w.procs), in.w.rng.Int64N(7_200_000)-3_600_000
	if !in.w.clocks.mayBeWrong(p) {
		return false
	}
	p.wall += jump
	return true
}

// mayBeWrong reports whether Config.Clocks allows a process to have a wrong clock now.
func (c *wallClocks) mayBeWrong(p *proc) bool {
	if p.node < 0 || c.w.cfg.Clocks == AnyClocks {
		return true
	}
	n := c.w.nodes[p.node]
	return slices.Contains(c.faulty, n) && c.staysMinority(c.w.maps.newest, n)
}

// staysMinority reports whether a wrong clock on n leaves the wrong clocks in the minority of each of its shards, at
// every stage of a replica move. A single wrong clock is also allowed where the placement driver makes it half of the
// voters, or the only voter of a new shard that gains voters before names, because an admin could not prevent that.
func (c *wallClocks) staysMinority(m *placementv1.Map, n *node) bool {
	return !slices.ContainsFunc(m.Shards, func(s *placementv1.Shard) bool {
		own := placement.ReplicaOn(s, uint64(n.id))
		voters, currentVoters, wrong := 0, 0, 0 // voters omits those that are leaving
		for _, r := range s.Replicas {
			if !r.Learner {
				currentVoters++
			}
			if keepsState(m, s, r) {
				voters++
			}
			if r == own || c.w.byID[worker.NodeID(r.Node)].hasWrongClock() {
				wrong++
			}
		}
		recovering := own.GetRecoveredFrom() != 0 || placement.MigrationOf(m, s.Id).GetRecoveringShard() != 0
		alone := voters == 1 || currentVoters == 1
		return own != nil && 2*wrong >= voters && (wrong > 1 || alone && (recovering || grantsAlone(m, s)))
	})
}

// grantsAlone reports whether a shard with a single voter has names, or may receive them from another such shard.
func grantsAlone(m *placementv1.Map, s *placementv1.Shard) bool {
	if mig := placement.MigrationOf(m, s.Id); mig != nil && mig.ToShard == s.Id {
		if _, wants := placement.DestinationVoters(m, mig); wants <= 1 {
			return true
		}
	}
	return len(placement.Selectors(s)) > 0
}

// keepMinority corrects the clocks that a new map would take out of the minority, such as that of a survivor.
func (c *wallClocks) keepMinority(m *placementv1.Map) {
	for _, n := range c.faulty {
		if n.hasWrongClock() && !c.staysMinority(m, n) {
			c.w.note(n.p, "the wall clock is corrected")
			c.setRight(n)
		}
	}
}

// tokenBound returns the fields Bound and UnixUs of a recovery or a promotion, as the placement driver on the observer
// sets them. If the wrong clocks are not in the minority of the reachable nodes, the admin corrects them first.
func (c *wallClocks) tokenBound(observer *node) (bound *placementv1.TokenBound, unixUs int64) {
	w := c.w
	reachable := slices.DeleteFunc(slices.Clone(w.nodes), func(n *node) bool {
		return n != observer && !n.answers(observer.p)
	})
	wrong := slices.DeleteFunc(slices.Clone(c.faulty), func(n *node) bool {
		return !n.hasWrongClock() || !slices.Contains(reachable, n)
	})
	if 2*len(wrong) >= len(reachable) {
		for _, n := range wrong {
			c.setRight(n)
		}
	} else if len(wrong) > 0 && w.cfg.Clocks == MinorityWrong {
		w.cover(pathDisasterWithWrongClock)
	}
	var clocks []time.Time
	var highestCounter uint64
	for _, n := range reachable {
		clocks = append(clocks, time.UnixMilli(n.p.wallMS()))
		for _, l := range n.loops {
			for _, id := range l.w.Shards() {
				if m := l.w.Machine(id); m != nil {
					highestCounter = max(highestCounter, uint64(m.NextToken()))
				}
			}
		}
	}
	bound = placement.NextTokenBound(observer.currentMap, highestCounter, placement.ClusterTime(clocks))
	return bound, observer.p.wallMS() * 1000
}
