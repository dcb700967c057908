package sim

import (
	"slices"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/lifecycle"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
)

// This file is the counterpart of package fork. It measures the age of a recovery in world time, because the guarantees
// assume right wall clocks for a recovery.

// storedLeaderSamples is the number of samples after which a node stores its record of leaders.
const storedLeaderSamples = 10

// watchLeaders restores the node's record of leaders, and takes samples until the process exits.
func (n *node) watchLeaders() {
	n.lastLeaders = lifecycle.NewLastLeaders(n.storedLeaders)
	samples := 0
	var sample func()
	sample = func() {
		n.lastLeaders.Observe(n.p.local(), n.leaders)
		samples++
		if samples%storedLeaderSamples == 0 {
			n.storedLeaders = n.lastLeaders.All()
		}
		n.p.later(lifecycle.LeaderSampleInterval, sample)
	}
	n.p.later(lifecycle.LeaderSampleInterval, sample)
}

// ledSince reports whether the node's own record shows a leader of the meta shard since a recovery.
func (n *node) ledSince(r *placementv1.Recovery) bool {
	record := n.lastLeaders
	if !n.running() {
		record = lifecycle.NewLastLeaders(n.storedLeaders)
	}
	leaderless, ok := record.MetaLeaderless(n.p.local())
	// The drift of the node's clock would otherwise accumulate, which a wall clock's does not.
	leaderless -= leaderless / 1_000_000 * Time(n.p.ppm)
	return ok && placement.KeptQuorum(leaderless, n.w.now-n.w.maps.recoveredAt[r.Id-1])
}

// answers reports whether the node would answer a call from p.
func (n *node) answers(p *proc) bool {
	return n.running() && !n.p.paused && !n.w.net.isCut(p.id, n.p.id) && !n.w.net.isCut(n.p.id, p.id)
}

// mayFollow reports whether a node or standalone gateway whose map is own may follow the history of another map.
func (w *World) mayFollow(p *proc, own, other *placementv1.Map) bool {
	return placement.CheckHistory(own, other, func(r *placementv1.Recovery) bool {
		return p.node >= 0 && w.nodes[p.node].ledSince(r) ||
			slices.ContainsFunc(own.Shards[0].Replicas, func(replica *placementv1.Replica) bool {
				o := w.byID[worker.NodeID(replica.Node)]
				return o.answers(p) && !forked(own, o.currentMap) && o.ledSince(r)
			})
	}) == nil
}

// forked reports whether a node with either map rejects the calls of a server with the other one.
func forked(a, b *placementv1.Map) bool {
	return a != b && placement.Relate(a.GetLineage(), b.GetLineage()) == placement.Forked
}

// newRecovery returns the ID for a recovery of the meta shard that takes place now.
func (w *World) newRecovery() uint64 {
	w.maps.recoveredAt = append(w.maps.recoveredAt, w.now)
	return uint64(len(w.maps.recoveredAt))
}

// replacedSurvivor reports whether own shows that the last recovery of another map used a replica that had left the
// meta shard.
func replacedSurvivor(own, other *placementv1.Map) bool {
	r := placement.LastRecovery(other.Lineage)
	return r.GetId() != placement.LastRecovery(own.Lineage).GetId() && r != nil && r.Survivor < own.NextReplicaId &&
		placement.ReplicaByID(own.Shards[0], r.Survivor) == nil
}
