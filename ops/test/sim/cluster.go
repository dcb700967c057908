package sim

import (
	"cmp"
	"fmt"
	"slices"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/shard"
)

// allShards returns the shard IDs of the newest map in ascending order. The first is the meta shard.
func (w *World) allShards() []shard.ID {
	ids := make([]shard.ID, len(w.maps.newest.Shards))
	for i, s := range w.maps.newest.Shards {
		ids[i] = shard.ID(s.Id)
	}
	return ids
}

func (w *World) lockShards() []shard.ID { return w.allShards()[1:] }

// leader returns the unpaused node that is the shard's ready leader in the highest term, or nil.
func (w *World) leader(id shard.ID) *node {
	var best *node
	var term uint64
	for _, n := range w.nodes {
		if !n.running() || n.p.paused {
			continue
		}
		if st, ok := n.loopOf(id).w.Status(id); ok && st.Ready && st.Term > term {
			best, term = n, st.Term
		}
	}
	return best
}

func zoneName(zone int) string { return fmt.Sprint("zone", zone) }

// serversInZone returns the nodes and standalone gateways of a zone. Those gateways are spread evenly over the zones.
func (w *World) serversInZone(zone int) (procs []*proc) {
	for _, n := range w.nodes {
		if n.info.Zone == zoneName(zone) {
			procs = append(procs, n.p)
		}
	}
	for i, g := range w.gws {
		if !w.cfg.Embedded && i*w.cfg.Zones/len(w.gws) == zone {
			procs = append(procs, g.p)
		}
	}
	return procs
}

func (w *World) isDeadNode(p *proc) bool {
	return p.node >= 0 && w.nodes[p.node].dead
}

func (w *World) transfer(from *node, id shard.ID, to worker.NodeID) {
	from.call(worker.Call{Shard: id, TransferTo: to}, nil)
}

// allShardsHaveLeaders reports whether every shard has a leader that is ready to serve.
func (w *World) allShardsHaveLeaders() bool {
	for _, id := range w.allShards() {
		if w.leader(id) == nil {
			return false
		}
	}
	return true
}

// clusterStatus formats the Raft status of every replica, one line per node.
func (w *World) clusterStatus() string {
	s := ""
	for _, n := range w.nodes {
		s += fmt.Sprintf("\n  node %d: up %v, paused %v, dead %v", n.id, n.p.up, n.p.paused, n.dead)
		if !n.running() {
			continue
		}
		for _, id := range w.allShards() {
			st, ok := n.loopOf(id).w.Status(id)
			if !ok {
				continue
			}
			s += fmt.Sprintf("; shard %d: %s term %d leader %d ready %v applied %d of %d",
				id, st.Role, st.Term, st.Leader, st.Ready, st.Applied, st.LastIndex)
		}
	}
	return s
}

// shardOf returns the shard that owns a name in the newest map.
func (w *World) shardOf(name string) shard.ID {
	s := &w.maps
	if s.router == nil || s.router.Generation() != s.newest.Generation {
		var err error
		s.router, err = placement.RouterFromMap(s.newest)
		if err != nil {
			panic(err)
		}
	}
	id, _ := s.router.Route(name)
	return id
}

// propose proposes a map change at the meta shard's leader, and returns false if there is no leader. The
// callback may be nil, and is not called if the leader crashes.
func (w *World) propose(c placement.Command, done func(worker.CallResult)) bool {
	l := w.leader(0)
	if l == nil {
		return false
	}
	l.propose(c, done)
	return true
}

func (n *node) propose(c placement.Command, done func(worker.CallResult)) {
	entry := placement.Request{}.Entry(c)
	entry.Proposer = uint64(n.idx+1)<<48 | n.p.inc<<32
	n.call(worker.Call{Propose: entry}, done)
}

// hasDeadReplica reports whether the shard has a replica on a permanently lost node. The map lists such a
// replica until a replacement node exists, even if Raft has demoted it, so the map and the Raft configuration
// may never agree.
func (w *World) hasDeadReplica(s *placementv1.Shard) bool {
	return slices.ContainsFunc(s.GetReplicas(), func(r *placementv1.Replica) bool {
		return slices.ContainsFunc(w.nodes, func(n *node) bool { return n.dead && uint64(n.id) == r.Node })
	})
}

// rehomed reports whether no name is misplaced or migrating. To save time, it returns false except at every
// 64th event.
func (w *World) rehomed() bool {
	l := w.leader(0)
	return w.stats.Events%64 == 0 && l != nil && len(l.currentMap.Migrations) == 0 &&
		len(placement.MisplacedNames(l.currentMap)) == 0
}

// maxNameAttempts bounds the search for a name in a given shard, which may own only one isolated name.
const maxNameAttempts = 5000

// NameIn returns the k-th name that belongs to a shard.
func (w *World) NameIn(id shard.ID, k int) string { return w.nameIn("name", id, k) }

// nameIn returns the k-th name of the form prefix/N that the shard owns, or "" if it finds too few.
func (w *World) nameIn(prefix string, id shard.ID, k int) string {
	for i := range maxNameAttempts {
		name := fmt.Sprintf("%s/%d", prefix, i)
		if w.shardOf(name) == id {
			k--
			if k < 0 {
				return name
			}
		}
	}
	return ""
}

// neighbour returns a different lock name that starts with the given one and, if possible, belongs to the
// same shard.
func (w *World) neighbour(name string) string {
	return cmp.Or(w.nameIn(name+"/kept", w.shardOf(name), 0), name+"/kept")
}

// term returns the shard's highest Raft term on any running node.
func (w *World) term(id shard.ID) uint64 {
	k := uint64(0)
	for _, n := range w.nodes {
		if n.running() {
			if st, ok := n.loopOf(id).w.Status(id); ok {
				k = max(k, st.Term)
			}
		}
	}
	return k
}
