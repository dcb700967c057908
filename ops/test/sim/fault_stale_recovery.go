package sim

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/lifecycle"
	"github.com/mortise-lock/mortise/placement"
)

// An admin powers on a node that the cluster has lost or replaced, and recovers the meta shard on it by mistake. From
// then on, that node offers its map to every server each second, while the other faults continue. No server of the side
// that has the quorum may adopt it.
//
// Only the map of the stale side is simulated. Its replicas would grant locks that are held, which every checker would
// report. It has its own random numbers, so it changes no seed's schedule.

const (
	// staleRecoveryChance is the probability per second that an admin recovers a given lost node.
	staleRecoveryChance = 0.05
	// lastingLeadership is how long a node must lead the meta shard for its side to have kept the quorum.
	lastingLeadership = 6 * second
)

// staleSides has the mistaken recoveries of a run.
type staleSides struct {
	w     *World
	rng   *rand.Rand
	sides []*staleSide
	// leader has led the meta shard in every sample since leadsSince.
	leader     incarnation
	leadsSince Time
}

type incarnation struct {
	n   *node
	inc uint64
}

type staleSide struct {
	n  *node
	m  *placementv1.Map
	at Time
	// leaders has the processes that have led the real meta shard for lastingLeadership since the recovery.
	leaders []incarnation
}

func newStaleSides(w *World) *staleSides {
	return &staleSides{w: w, rng: rand.New(rand.NewPCG(w.cfg.Seed, 0x7374616c65))}
}

// step must run every second.
func (s *staleSides) step() {
	w := s.w
	for _, n := range w.nodes {
		recovered := slices.ContainsFunc(s.sides, func(side *staleSide) bool { return side.n == n })
		if n.dead && n.storedMap != nil && !recovered && s.rng.Float64() < staleRecoveryChance {
			s.recover(n)
		}
	}
	if len(s.sides) == 0 {
		return
	}
	var leader incarnation
	if l := w.leader(0); l != nil {
		leader = incarnation{l, l.p.inc}
	}
	if leader != s.leader {
		s.leader, s.leadsSince = leader, w.now
	}
	for _, side := range s.sides {
		if leader.n != nil && w.now-max(s.leadsSince, side.at) >= lastingLeadership &&
			!slices.Contains(side.leaders, leader) {
			side.leaders = append(side.leaders, leader)
		}
		for _, n := range w.nodes {
			if n.running() && !n.p.paused {
				side.offer(n.p, n.currentMap)
			} else if !n.p.up && !n.dead && n.storedMap != nil { // as if it started now
				side.offer(n.p, n.storedMap)
			}
		}
		for _, g := range w.gws {
			if !w.cfg.Embedded && g.core != nil && g.generation != 0 {
				side.offer(g.p, w.maps.byGeneration[g.generation])
			}
		}
	}
}

// recover recovers the meta shard from the last map on a lost node's disk, if that lists a replica there.
func (s *staleSides) recover(n *node) {
	r := placement.ReplicaOn(n.storedMap.Shards[0], uint64(n.id))
	if r == nil {
		return
	}
	m, err := placement.RecoverMeta(n.storedMap, r.Id, s.w.newRecovery(), time.UnixMilli(n.p.wallMS()))
	if err != nil {
		panic(err)
	}
	s.w.note(n.p, fmt.Sprintf("recovered by mistake from map %d", n.storedMap.Generation))
	s.sides = append(s.sides, &staleSide{n: n, m: m, at: s.w.now})
}

// offer checks that a server with the map own refuses the stale map, if that map shows that the recovered replica has
// been replaced, or if the server reaches a node of its meta shard that has led since the recovery. Any other server
// could be on the stale side of a partition, so nothing is promised about it.
func (side *staleSide) offer(p *proc, own *placementv1.Map) {
	w := side.n.w
	switch {
	case replacedSurvivor(own, side.m):
		w.cover(pathRecoveryOfReplacedNode)
	case slices.ContainsFunc(side.leaders, func(l incarnation) bool {
		return l.n.p.inc == l.inc && l.n.answers(p) && !forked(own, l.n.currentMap) &&
			placement.ReplicaOn(own.Shards[0], uint64(l.n.id)) != nil
	}):
		w.cover(pathRecoveryBesideQuorum)
	default:
		return
	}
	if lifecycle.Supersedes(side.m, own) && w.mayFollow(p, own, side.m) {
		w.violate("history", fmt.Sprintf("%v would replace its map %d by one that was recovered on the lost node %d",
			p, own.Generation, side.n.id))
	}
}
