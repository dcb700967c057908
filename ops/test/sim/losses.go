package sim

import (
	"slices"

	"github.com/mortise-lock/mortise/node/logstore"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

// lostNodes counts the nodes in the map that are permanently down or will fail their next start.
func (w *World) lostNodes() int {
	k := 0
	for _, n := range w.maps.newest.Nodes {
		if w.byID[worker.NodeID(n.Id)].lost() {
			k++
		}
	}
	return k
}

func (n *node) lost() bool { return n.dead || n.disk.corrupt != nil }

// expendable reports whether the cluster stays available if n is lost permanently. Every shard must keep a
// quorum at every stage of a pending conf change, and n's region must keep half of its gateways.
func (w *World) expendable(n *node) bool {
	if n.lost() || n.id == 0 {
		return false
	}
	if w.cfg.Embedded {
		here, up := w.gatewaysIn(n.p.region), 0
		for _, g := range here {
			if g.p != n.p && !w.isDeadNode(g.p) && !w.nodes[g.p.node].leaving {
				up++
			}
		}
		if 2*up < len(here) {
			return false
		}
	}
	if w.cfg.Regions > 1 && !w.regionViableWithout(n) {
		return false
	}
	for _, s := range w.maps.newest.Shards {
		lost, voters := 0, len(s.Replicas)
		for _, r := range s.Replicas {
			if o := w.byID[worker.NodeID(r.Node)]; o == n || o.lost() {
				lost++
			}
		}
		if o := placement.OperatorOf(w.maps.newest, s.Id); o != nil {
			voters -= max(len(o.OldReplicas), len(o.NewReplicas))
		}
		if lost > (voters-1)/2 {
			return false
		}
	}
	return true
}

// regionViableWithout reports whether n's region can still receive migrations without n: it has three nodes
// for a new shard, or an existing shard with at least three replicas.
func (w *World) regionViableWithout(n *node) bool {
	left := 0
	for _, o := range w.nodes {
		if o != n && o.p.region == n.p.region && !o.lost() {
			left++
		}
	}
	return left >= 3 || slices.ContainsFunc(w.maps.newest.Shards[1:], func(s *placementv1.Shard) bool {
		return s.Region == regionNames[n.p.region] && len(s.Replicas) >= 3
	})
}

// randomCorruption returns a function that corrupts one of n's replicas: it removes a log entry, inflates the
// commit index, or flips a bit in the snapshot.
func (w *World) randomCorruption(n *node) func([]logstore.ReplicaState) string {
	kind, x := w.rng.IntN(3), w.rng.Uint64()
	return func(states []logstore.ReplicaState) string {
		// Skip replicas that the start does not read: those absent from the map and those without a snapshot
		// yet.
		var used []*logstore.ReplicaState
		for i := range states {
			if s := &states[i]; s.Base.Snapshot != "" && placement.ReplicaByID(placement.ShardByID(n.storedMap, uint32(s.Shard)), s.Replica) != nil {
				used = append(used, s)
			}
		}
		if len(used) == 0 {
			return ""
		}
		s := used[x%uint64(len(used))]
		switch {
		case kind == 0 && len(s.Entries) > 2:
			i := 1 + int(x>>8)%(len(s.Entries)-2)
			s.Entries = slices.Delete(slices.Clone(s.Entries), i, i+1)
			return "missing log entry"
		case kind == 1:
			s.HardState.Commit += 1 << 20
			return "commit index out of range"
		}
		n.disk.flipBit(s.Base.Snapshot, x)
		return "bit flip in a snapshot"
	}
}
