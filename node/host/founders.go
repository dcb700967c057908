package host

import (
	"errors"
	"fmt"

	"github.com/mortise-lock/mortise/node/logstore"
	"github.com/mortise-lock/mortise/node/snapshot"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/shard"
)

// neverRan: the replica is as a bootstrap or founder leaves it. It has voted for
// nobody and promised nothing.
func neverRan(st *logstore.ReplicaState) bool {
	return len(st.Entries) == 0 && st.HardState == logstore.HardState{Term: firstTerm, Commit: firstIndex}
}

// founder makes the first state of the group that is to begin on this node; nil:
// none is. The worker makes it durable with the replica, so that a node which ends
// before has a file too many, which its next start removes.
func (n *Node) founder(m *placementv1.Map, s *placementv1.Shard) (*worker.Replica, error) {
	r, id := placement.ReplicaByID(s, s.BootstrapReplica), shard.ID(s.Id)
	if !placement.Founds(s, r) || worker.NodeID(r.Node) != n.running.Load().node || n.store.Destroyed(id, r.Id) {
		return nil, nil
	}
	here := false
	if !n.loops()[n.loopOf(id)].call(func(w *worker.Worker) { _, here = w.Status(id) }) || here {
		return nil, nil
	}
	alone := &placementv1.Shard{Id: s.Id, Region: s.Region, Replicas: []*placementv1.Replica{{Id: r.Id, Node: r.Node}}}
	st, err := n.initialState(m, alone, r.Id, 0) // what it takes in brings its tokens
	f := &worker.Replica{Shard: id, Replica: r.Id, Peers: peersOf(s), State: st}
	if err == nil {
		f.Machine, _, err = n.restore(id, st.Base.Snapshot)
	}
	if errors.Is(err, snapshot.ErrSync) {
		n.fatal(err) // as in writeSnapshot
	}
	if err != nil {
		return nil, fmt.Errorf("the first state of shard %d: %w", s.Id, err)
	}
	return f, nil
}
