package sim

import (
	"slices"

	"github.com/mortise-lock/mortise/node/logstore"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

// What is lost for good, and what may be.

// lost counts the nodes that are gone for good, or will be, and that a map lists.
func (w *World) lost() int {
	k := 0
	for _, n := range w.maps.newest.Nodes {
		if w.byID[worker.NodeID(n.Id)].lost() {
			k++
		}
	}
	return k
}

func (n *node) lost() bool { return n.dead || n.disk.damage != nil }

// expendable: every shard has a majority without the node, whichever of the
// members that the map lists its group has now.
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
	if w.cfg.Regions > 1 && !w.homeWithout(n) {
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

// homeWithout: names can come to the node's region without it, to a shard that has its
// replicas there or to one that is made.
func (w *World) homeWithout(n *node) bool {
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

// someDamage draws what a bad disk does to what is read back: an entry of the
// log that is gone, a hard state of another time, or a bit of a snapshot.
func (w *World) someDamage(n *node) func([]logstore.ReplicaState) string {
	kind, x := w.rng.IntN(3), w.rng.Uint64()
	return func(states []logstore.ReplicaState) string {
		// What the map does not list any more, nobody reads; what waits for its first
		// snapshot has nothing.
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
			return "an entry of the log is missing"
		case kind == 1:
			s.HardState.Commit += 1 << 20
			return "the commit index is wrong"
		}
		n.disk.flip(s.Base.Snapshot, x)
		return "a bit of a snapshot is wrong"
	}
}
