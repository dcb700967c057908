package planner

import (
	"fmt"

	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/load"
)

// SafeToStop reports whether a node can stop without affecting availability, and otherwise the reasons. It
// trusts only recent reports: the node must know that it is draining and lead no shard, and every shard that
// it hosts must have a quorum without it and without the other draining nodes, which may stop at any time.
func SafeToStop(p ClusterState, id uint64) (bool, []string) {
	n := placement.NodeByID(p.Map, id)
	if n == nil {
		return false, []string{fmt.Sprintf("%d is not a node of the cluster", id)}
	}
	var why []string
	missing, weak, led := 0, 0, 0
	for _, s := range p.Map.Shards {
		voters, fit, hosts := 0, 0, false
		l := p.Loads.Shard(s.Id)
		for _, r := range s.Replicas {
			hosts = hosts || r.Node == id
			if r.Learner {
				continue
			}
			voters++
			if r.Node != id && l.Eligible(r.Node) && p.Loads.Up(r.Node, p.Now) &&
				placement.Active(placement.NodeByID(p.Map, r.Node)) {
				fit++
			}
		}
		switch {
		case l.Leader == id:
			led++
		case !hosts:
		case l.Leader == 0 || p.Now-l.LastReport >= load.ReportTimeout:
			missing++
		case fit <= voters/2:
			weak++
		}
	}
	if placement.Active(n) {
		why = append(why, "it is not draining, so it may become a leader at any time")
	}
	switch l := p.Loads.Node(id); {
	case !p.Loads.Up(id, p.Now):
		why = append(why, "it is not reporting, so it may still lead shards")
	case l.Report.MapGeneration < p.Map.Generation && !placement.Active(n):
		why = append(why, "it has not received the latest placement map")
	}
	if led > 0 {
		why = append(why, fmt.Sprintf("it leads %d shards", led))
	}
	if missing > 0 {
		why = append(why, fmt.Sprintf("%d of its shards have no known leader", missing))
	}
	if weak > 0 {
		why = append(why, fmt.Sprintf("%d shards would lose quorum because other replicas are down or lagging, or on "+
			"draining nodes", weak))
	}
	return len(why) == 0, why
}
