package sim

import (
	"fmt"
	"slices"

	"github.com/mortise-lock/mortise/placement"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/shard"
)

// quiesceTimeout bounds placement activity after all faults are healed. It is long because a stuck operator
// is cancelled only after two minutes, and the planner avoids a restarted node for at least one.
const quiesceTimeout = 600 * second

// placementQuiescent reports whether the nodes' replicas and the Raft configurations match the map and the
// driver has been idle for 5 s. To save time, it returns false except at every 256th event.
func (w *World) placementQuiescent() bool {
	return w.stats.Events%256 == 0 && w.pendingPlacement() == ""
}

// hasDeadReplica reports whether the shard has a replica on a permanently lost node. The map lists such a
// replica until a replacement node exists, even if Raft has demoted it, so the two may never agree.
func (w *World) hasDeadReplica(s *placementv1.Shard) bool {
	return slices.ContainsFunc(s.GetReplicas(), func(r *placementv1.Replica) bool {
		return slices.ContainsFunc(w.nodes, func(n *node) bool { return n.dead && uint64(n.id) == r.Node })
	})
}

// pendingPlacement describes why placement is not quiescent, or returns "".
func (w *World) pendingPlacement() string {
	l := w.leader(0)
	if l == nil {
		return "the meta shard has no leader"
	}
	m := l.currentMap
	for _, n := range w.nodes {
		if n.dead {
			continue
		}
		if !n.running() || n.id == 0 {
			return fmt.Sprintf("%v is not running", n.p)
		}
		for _, s := range m.Shards {
			id := shard.ID(s.Id)
			st, has := n.loopOf(id).w.Status(id)
			want := uint64(0)
			for _, r := range s.Replicas {
				if r.Node != uint64(n.id) {
					continue
				}
				want = r.Id
				if has && w.cfg.Driver && r.Learner != (st.Role == "LEARNER") {
					return fmt.Sprintf("replica %d of shard %d has role %s, which contradicts the map", want, id, st.Role)
				}
			}
			if has != (want != 0) || st.Replica != want {
				return fmt.Sprintf("node %d has replica %d of shard %d, the map lists %d there", n.id, st.Replica, id, want)
			}
		}
		if !w.cfg.Driver {
			continue
		}
		for _, lp := range n.loops {
			for _, s := range lp.w.Loads() {
				if s.Unsettled && !w.hasDeadReplica(placement.ShardByID(m, s.Shard)) {
					return fmt.Sprintf("the Raft configuration of shard %d differs from the map", s.Shard)
				}
			}
		}
	}
	if !w.cfg.Driver {
		return ""
	}
	if l.driver == nil {
		return "the placement driver is not running"
	}
	for _, o := range m.Operators {
		return fmt.Sprintf("operator %d of shard %d: %s", o.Id, o.Shard, l.driver.ctl.Executor.Progress(m, o).Step)
	}
	if s := w.mismatch(m); s != "" {
		return s
	}
	for _, x := range placement.Astray(m) {
		return fmt.Sprintf("names of %q are in shard %d and belong in %s", x.Pin.Prefix, x.Shard, x.Region)
	}
	if ago := w.now - l.driver.lastEffect; ago < 5*second {
		return fmt.Sprintf("the placement driver was active %v ago", ago)
	}
	return ""
}
