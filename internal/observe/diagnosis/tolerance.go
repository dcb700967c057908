package diagnosis

import (
	"fmt"
	"slices"
	"strings"

	"github.com/mortise-lock/mortise/internal/observe/health"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
)

// noFaultTolerance reports the shards that the next failure would stop.
func noFaultTolerance(s *State) []Finding {
	h, m := s.Cluster.Health, s.Cluster.Map
	if len(h.ShardsAtRisk) == 0 {
		return nil
	}
	var missing []string
	shrinks, underReplicated, repairable := false, false, true
	for _, sh := range s.Cluster.Shards {
		if _, atRisk := slices.BinarySearch(h.ShardsAtRisk, sh.Shard); !atRisk {
			continue
		}
		repairable = repairable && s.hasSpareNode(sh)
		shrinks = shrinks || len(sh.DownNodes) > 1
		underReplicated = underReplicated || sh.State == placementv1.ShardState_SHARD_STATE_UNDER_REPLICATED
		for _, id := range slices.Concat(sh.DownNodes, sh.LaggingNodes) {
			if name := placement.NodeName(m, id); !slices.Contains(missing, name) {
				missing = append(missing, name)
			}
		}
	}
	slices.Sort(missing)
	f := Finding{
		Severity: Critical,
		Cause: fmt.Sprintf("One more failure would stop %s, because the replicas on %s are down or behind.",
			listShards(h.ShardsAtRisk, h.Shards), strings.Join(missing, ", ")),
		Advice:   "Stop no other node. Resolve the findings for those nodes, or add new ones.",
		Commands: []string{command("cluster status", "")},
	}
	switch {
	case repairable:
		f.Advice = "Stop no other node. A spare node is running, and the cluster rebuilds the replicas there, " +
			"unless the balancer is paused or the node that is down was drained."
	case len(missing) > 0:
	case underReplicated:
		f.Cause = fmt.Sprintf("One more failure would stop %s, because there are too few replicas.",
			listShards(h.ShardsAtRisk, h.Shards))
		f.Advice = "Stop no node until the cluster has added replicas. If that repair is blocked, add nodes, and " +
			"remove the nodes or regions that are permanently lost."
	case slices.ContainsFunc(h.ShardsAtRisk, func(id uint32) bool {
		return placement.SpreadOf(m, placement.ShardByID(m, id)).Replicas < 3
	}):
		f.Cause = fmt.Sprintf("One failure would stop %s, because a region with fewer than three nodes has no "+
			"redundancy.", listShards(h.ShardsAtRisk, h.Shards))
		f.Advice = "Add nodes to that region, pin its names to a larger one, or give them the survival goal region."
		f.Commands = []string{command("pin ls", "")}
	default:
		f.Cause = fmt.Sprintf("One more failure could stop %s, because a link between their voters has been "+
			"late, or depends on a single relay.", listShards(h.ShardsAtRisk, h.Shards))
		f.Advice = "Stop no node until the other findings are resolved."
	}
	if shrinks && placement.PausedBy(m) == "" {
		f.Advice += fmt.Sprintf(" The shards drop the replicas of a node that has been down for %v.",
			placement.ReplaceAfter(m))
	}
	return []Finding{f}
}

// hasSpareNode reports whether a node could take over one of the shard's replicas whose nodes do not respond.
func (s *State) hasSpareNode(h *placementv1.ShardHealth) bool {
	sh := placement.ShardByID(s.Cluster.Map, h.Shard)
	down := s.nodes(func(n node) bool { return !n.responds() && slices.Contains(h.DownNodes, n.Id) })
	return slices.ContainsFunc(s.nodes(node.responds), func(n node) bool {
		return placement.Active(n.Node) && placement.ReplicaOn(sh, n.Id) == nil &&
			slices.ContainsFunc(down, func(d node) bool { return d.Region == n.Region })
	})
}

// unmetGoals reports the pins whose locks should survive the loss of a region, but would not now.
func unmetGoals(s *State) (found []Finding) {
	for _, g := range health.RegionGoals(s.Cluster) {
		if g.Problem == "" {
			continue
		}
		found = append(found, Finding{
			Severity: Warning, Object: g.Prefix,
			Cause: fmt.Sprintf("The locks with prefix %q do not meet their survival goal, region: %s.",
				g.Prefix, g.Problem),
			Advice: "Bring back the nodes that are down, or add a node in a third region. If the pin has just been " +
				"set, wait for its migration.",
			Commands: []string{command("cluster status", "")},
		})
	}
	return found
}
