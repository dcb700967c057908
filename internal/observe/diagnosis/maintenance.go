package diagnosis

import (
	"fmt"
	"slices"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
)

func versionSkew(s *State) []Finding {
	return difference("version", variants(s.servers(), func(v server) string { return v.version }),
		"Finish the upgrade or roll it back.")
}

func unfinalizedUpgrade(s *State) []Finding {
	current, target := placement.VersionOf(s.Cluster.Map), placement.UpgradeTarget(s.Cluster)
	if target == current || versionSkew(s) != nil {
		return nil
	}
	f := Finding{
		Severity: Warning,
		Cause: fmt.Sprintf("The upgrade from cluster version %d to %d is not finalized, so the new version's "+
			"features and protections are off.", current, target),
		Advice:   "Finalize the upgrade once you no longer need to roll it back.",
		Commands: []string{command("cluster upgrade status", ""), command("cluster upgrade finalize", "")},
	}
	if blockers := placement.UpgradeBlockers(s.Cluster, target); len(blockers) > 0 {
		f.Advice, f.Commands = "It cannot be finalized yet: "+joinListed(blockers, "; ")+".", f.Commands[:1]
	}
	return []Finding{f}
}

// unfinishedRotation reports a staged or retired key that all servers have. Until then differentSettings applies.
func unfinishedRotation(s *State) []Finding {
	all := settingVariants(s.servers(), ClusterKeySetting)
	if len(all) != 1 || len(all[0].servers[0].setting(ClusterKeySetting).Values) < 2 {
		return nil
	}
	return []Finding{{
		Severity: Warning,
		Cause:    fmt.Sprintf("A rotation of the cluster key is unfinished: the servers accept %s.", all[0].value),
		Advice:   "Take the remaining steps in docs/operate/security.md, which end with the removal of the old key.",
		Commands: []string{command("key", "--help")},
	}}
}

// drainedNode leaves a node that still leads shards to stuckNodes.
func drainedNode(_ *State, n node) *Finding {
	if n.State != placementv1.NodeState_NODE_STATE_DRAINING || !n.responds() ||
		slices.ContainsFunc(n.status.Replicas, isLeader) {
		return nil
	}
	return &Finding{
		Severity: Warning, Cause: fmt.Sprintf("Node %s is drained, so it receives no leaders or replicas.", n.Name),
		Advice:   "Undrain the node when the maintenance is over.",
		Commands: []string{command("node undrain", "", n.Name)},
	}
}

func balancerPaused(s *State) []Finding {
	b := s.Cluster.Map.Settings.GetBalance()
	if b.GetPausedBy() == "" {
		return nil
	}
	return []Finding{{
		Severity: Warning,
		Cause: fmt.Sprintf("The balancer was paused by %s (%q), so failed nodes are not repaired.",
			b.PausedBy, b.PauseReason),
		Advice: "Resume it when the maintenance is over.", Commands: []string{command("shard balance resume", "")},
	}}
}
