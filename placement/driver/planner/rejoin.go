package planner

import (
	"fmt"
	"slices"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/load"
)

// rejoinDelay is how long a node must be down before a node at its address replaces it. It exceeds ReportTimeout by
// enough for a leader that needed the node for its quorum to step down, and for its last report to expire.
const rejoinDelay = 2 * load.ReportTimeout

// CheckRejoin returns the ID of the node that a joining node replaces, or 0 if the name is unused or the join is a
// retry. Its error explains why the node cannot be replaced now.
//
// A wrong result cannot violate safety, because the joining node gets a new ID in any case. The conditions avoid
// retiring a node that is alive, or whose data is still needed. See docs/internals/recovery.md.
func CheckRejoin(p ClusterState, join *placementv1.Node) (uint64, error) {
	i := slices.IndexFunc(p.Map.Nodes, func(n *placementv1.Node) bool { return n.Name == join.Name })
	if i < 0 || placement.NodeByNonce(p.Map, join.JoinNonce) != nil {
		return 0, nil
	}
	old, delay := p.Map.Nodes[i], rejoinDelay
	urgent := placement.PausedBy(p.Map) == "" &&
		slices.ContainsFunc(p.Map.Shards, func(s *placementv1.Shard) bool { return p.misses(s, old) && p.atRisk(s) })
	if !urgent && old.Address != join.Address && old.Address != placement.PlaceholderAddress(old.Id) {
		// The name may be a misconfiguration, and the node that has it may only be restarting.
		delay = max(delay, replaceAfter(p.Map, old))
	}
	if p.Loads.ReportAge(old.Id, p.Now) < delay {
		return 0, fmt.Errorf("the data directory is empty, but the cluster has a node named %s, at %s; this node "+
			"replaces it once it has been down for %s", old.Name, old.Address, formatDuration(delay))
	}
	// Shards without names count too. The old node cannot leave one that has no quorum, so the new node would never
	// become ready, and its reports would prevent the removal of a lost region.
	for _, s := range p.Map.Shards {
		hosted := placement.ReplicaOn(s, old.Id) != nil
		l := p.Loads.Shard(s.Id)
		if hosted && (l.Leader == 0 || p.Now-l.LastReport >= load.ReportTimeout) {
			return 0, fmt.Errorf("the data directory is empty, and shard %d has no quorum without the lost replica "+
				"on %s; restore the volume or the other nodes, or see mortise recover and mortise region remove",
				s.Id, old.Name)
		}
	}
	return old.Id, nil
}
