package sim

import (
	"fmt"
	"slices"

	"github.com/mortise-lock/mortise/placement"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/shard"
)

// restWithin bounds how long placement may go on after everything was healed: what
// people began may be called off only after two minutes without progress, and a
// node that came back is trusted after one at the earliest.
const restWithin = 600 * second

// atRest: nodes have the replicas that the map lists and no others, groups have them
// as members, and the driver has done nothing for a while.
func (w *World) atRest() bool { return w.stats.Events%256 == 0 && w.restless() == "" }

// hasDead: a replica is on a node that is gone for good. It may have lost its vote, which it
// can't get back; and while there is no other node for it, the map goes on listing it.
func (w *World) hasDead(s *placementv1.Shard) bool {
	return slices.ContainsFunc(s.GetReplicas(), func(r *placementv1.Replica) bool {
		return slices.ContainsFunc(w.nodes, func(n *node) bool { return n.dead && uint64(n.id) == r.Node })
	})
}

// restless names what is not at rest; "" if everything is.
func (w *World) restless() string {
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
			return fmt.Sprintf("%v does not run", n.p)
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
					return fmt.Sprintf("replica %d of shard %d is a %s, and not what the map lists", want, id, st.Role)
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
				if s.Unsettled && !w.hasDead(placement.ShardByID(m, s.Shard)) {
					return fmt.Sprintf("the members of shard %d are not those of the map", s.Shard)
				}
			}
		}
	}
	if !w.cfg.Driver {
		return ""
	}
	if l.driver == nil {
		return "nobody places shards"
	}
	for _, o := range m.Operators {
		return fmt.Sprintf("operator %d of shard %d: %s", o.Id, o.Shard, l.driver.ctl.Executor.Progress(m, o).Step)
	}
	if s := w.astray(m); s != "" {
		return s
	}
	for _, x := range placement.Astray(m) {
		return fmt.Sprintf("names of %q are in shard %d and belong in %s", x.Pin.Prefix, x.Shard, x.Region)
	}
	if ago := w.now - l.driver.lastEffect; ago < 5*second {
		return fmt.Sprintf("the driver did something %v ago", ago)
	}
	return ""
}
