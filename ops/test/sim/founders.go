package sim

import (
	"github.com/mortise-lock/mortise/node/logstore"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/shard"
)

// How a node begins the group of a new shard: node/host/founders.go.

// neverRan: the replica is as a bootstrap or founder leaves it.
func neverRan(st *logstore.ReplicaState) bool {
	return len(st.Entries) == 0 && st.HardState == logstore.HardState{Term: firstTerm, Commit: firstIndex}
}

// founder makes the first state of the group that is to begin on this node; nil:
// none is.
func (n *node) founder(m *placementv1.Map, s *placementv1.Shard) *worker.Replica {
	r, id := placement.ReplicaByID(s, s.BootstrapReplica), shard.ID(s.Id)
	if !placement.Founds(s, r) || worker.NodeID(r.Node) != n.id || n.disk.store.Destroyed(id, r.Id) {
		return nil
	}
	if _, here := n.loopOf(id).w.Status(id); here {
		return nil
	}
	alone := &placementv1.Shard{Id: s.Id, Region: s.Region, Replicas: []*placementv1.Replica{{Id: r.Id, Node: r.Node}}}
	a, err := n.initialState(m, alone, r.Id, 0)
	if err != nil {
		n.w.violate("placement", "the first state of a new shard: "+err.Error())
		return nil
	}
	f := &worker.Replica{Shard: id, Replica: r.Id, Peers: peersOf(s),
		State: logstore.ReplicaState{Shard: a.Shard, Replica: a.Replica, HardState: *a.HardState, Base: *a.Base}}
	if f.Machine, _, err = n.restore(id, a.Base.Snapshot); err != nil {
		n.w.violate("snapshot", err.Error())
		return nil
	}
	return f
}
