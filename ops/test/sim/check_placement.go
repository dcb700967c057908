package sim

import (
	"fmt"
	"slices"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/shard"
)

// quiesceTimeout bounds placement activity after all faults are healed. It is long because a stuck operator
// is cancelled only after two minutes, and the planner avoids a restarted node for at least one.
const quiesceTimeout = 600 * second

// placementQuiescent reports whether the nodes' replicas and the Raft configurations match the map and the
// placement driver has been idle for 5 s. To save time, it returns false except at every 256th event.
func (fc *finalChecker) placementQuiescent() bool {
	return fc.w.stats.Events%256 == 0 && fc.pendingPlacement() == ""
}

// pendingPlacement describes why placement is not quiescent, or returns "".
func (fc *finalChecker) pendingPlacement() string {
	w := fc.w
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
		if placement.AbsentNode(m, uint64(n.id)) != nil {
			return fmt.Sprintf("node %d runs, but has not returned to the cluster", n.id)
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
					return fmt.Sprintf("replica %d of shard %d has role %s, which contradicts the map",
						want, id, st.Role)
				}
			}
			if has != (want != 0) || st.Replica != want {
				return fmt.Sprintf("node %d has replica %d of shard %d, the map lists %d there",
					n.id, st.Replica, id, want)
			}
		}
		if !w.cfg.Driver {
			continue
		}
		for _, lp := range n.loops {
			for _, s := range lp.w.Loads() {
				if s.ConfChangePending && !w.hasDeadReplica(placement.ShardByID(m, s.Shard)) {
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
		return fmt.Sprintf("operator %d of shard %d: %s", o.Id, o.Shard,
			l.driver.ctl.Executor.OperatorStatus(l.p.mono(), m, o).Step)
	}
	if s := w.ownership.mismatch(m); s != "" {
		return s
	}
	for _, x := range placement.MisplacedNames(m) {
		if x.Pin.SurvivesRegion || !w.tooSmallForShard(m, x.Region) {
			return fmt.Sprintf("names of %q are in shard %d and belong in %s", x.Pin.Prefix, x.Shard, x.Region)
		}
	}
	if ago := w.now - l.driver.lastActive; ago < 5*second {
		return fmt.Sprintf("the placement driver was active %v ago", ago)
	}
	return ""
}

// tooSmallForShard reports whether a region has lost so many nodes that the driver can give it no shard with three
// replicas, and lacks one for some names.
func (w *World) tooSmallForShard(m *placementv1.Map, region string) bool {
	nodes := 0
	for _, n := range m.Nodes {
		if n.Region == region && !w.byID[worker.NodeID(n.Id)].lost() {
			nodes++
		}
	}
	dests := placement.Destinations(m, region)
	return nodes < 3 && (len(dests) == 0 || slices.ContainsFunc(dests, func(d placement.Destination) bool {
		return len(placement.ShardByID(m, d.Shard).Replicas) < 3
	}))
}
