package sim

import (
	"slices"

	"github.com/mortise-lock/mortise/node/logstore"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/shard"
)

// How a node hosts what the map says: node/host/maps.go and members.go.

func peersOf(s *placementv1.Shard) []worker.Peer {
	peers := make([]worker.Peer, len(s.Replicas))
	for i, p := range s.Replicas {
		peers[i] = worker.Peer{Replica: p.Id, Node: worker.NodeID(p.Node), Learner: p.Learner}
	}
	return peers
}

// setMap takes a map into use if it is newer. A moment later it is on the disk,
// and only then the workers host what it says.
func (n *node) setMap(m *placementv1.Map) {
	n.w.sawMap(m)
	if n.placed != nil && n.placed.Generation >= m.Generation {
		return
	}
	n.placed = m
	if placement.NodeByID(m, uint64(n.id)) == nil {
		n.p.later(n.w.upTo(5*second), n.left)
	}
	if n.office != nil {
		n.office.soon()
	}
	if !n.keeping {
		n.keeping = true
		n.p.later(n.w.upTo(30*ms), n.keepMap)
	}
}

func (n *node) keepMap() {
	if n.disk.stuck {
		n.p.later(100*ms, n.keepMap)
		return
	}
	n.keeping = false
	if n.kept.Generation < n.placed.Generation {
		n.kept = n.placed
	}
	n.place(n.placed)
}

// place makes the workers host what a map says.
func (n *node) place(m *placementv1.Map) {
	byLoop := make([]*worker.Placement, len(n.loops))
	for i := range byLoop {
		byLoop[i] = &worker.Placement{Generation: m.Generation}
	}
	for _, s := range m.Shards {
		peers := slices.DeleteFunc(peersOf(s), func(p worker.Peer) bool {
			return p.Node == n.id && n.disk.store.Destroyed(shard.ID(s.Id), p.Replica)
		})
		p := byLoop[int(s.Id)%len(byLoop)]
		p.Shards = append(p.Shards, worker.PlacedShard{Shard: shard.ID(s.Id), Replicas: peers, Founder: n.founder(m, s), Assign: n.assignment(s)})
	}
	for i, l := range n.loops {
		l.in.Placement = byLoop[i]
		l.wake()
	}
}

// assignment is the command by which a shard owns what the map says; nil: it does.
func (n *node) assignment(s *placementv1.Shard) *shard.Migration {
	a := s.Assignment
	if a == nil {
		return nil
	}
	return &shard.Migration{ID: a.Id, Below: a.Id, Peer: shard.ID(a.Peer), Owns: placement.Selectors(s), Floor: uint64(n.p.wallMS()/1000) << 20}
}

// pullMap asks a node that gossip says has a newer map: this one may have no
// replica of the meta shard.
func (n *node) pullMap() {
	w := n.w
	for k := range w.nodes {
		o := w.nodes[(n.idx+1+k)%len(w.nodes)]
		if o.running() && !o.p.paused && o.placed.Generation > n.placed.Generation && !w.net.isCut(n.p.id, o.p.id) && !w.net.isCut(o.p.id, n.p.id) {
			m := o.placed
			n.p.later(w.net.delay(n.p, o.p)+w.net.delay(o.p, n.p), func() { n.setMap(m) })
			break
		}
	}
	n.p.later(second, n.pullMap)
}

// destroyUnlisted ends the replicas that the disk has and the map does not list:
// the node ended before that was done. One that never ran is left, as in node/host.
func (n *node) destroyUnlisted(states []logstore.ReplicaState) {
	var steps []logstore.Append
	for _, st := range states {
		listed := slices.ContainsFunc(placement.ShardByID(n.kept, uint32(st.Shard)).GetReplicas(), func(r *placementv1.Replica) bool {
			return r.Id == st.Replica && r.Node == uint64(n.id)
		})
		if !listed && !neverRan(&st) {
			steps = append(steps, logstore.Append{Shard: st.Shard, Replica: st.Replica, Destroy: true, NeedSync: true})
		}
	}
	n.disk.submit(steps)
}
