package diagnosis

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
)

// maxListedShards bounds the shard IDs in a cause.
const maxListedShards = 10

func (s *State) unavailable() bool {
	return s.Cluster.Health.State == placementv1.HealthState_HEALTH_STATE_UNAVAILABLE
}

// stoppedMetaReplicas reports the replicas of the meta shard whose log does not reproduce their node's stored map.
func stoppedMetaReplicas(s *State) []Finding {
	var nodes []string
	for _, n := range s.Cluster.Nodes {
		for _, r := range n.Replicas {
			if r.Role == placement.RoleStopped {
				nodes = append(nodes, placement.NodeName(s.Cluster.Map, n.Node))
			}
		}
	}
	if len(nodes) == 0 {
		return nil
	}
	f := Finding{
		Severity: Critical, Nodes: nodes,
		Cause: fmt.Sprintf("The meta shard's replica has stopped on %s, because its log does not reproduce the "+
			"stored placement map. Builds have applied an entry differently. Locks are served with the stored map.",
			strings.Join(nodes, ", ")),
		Advice: "The meta shard still has a leader. Start one such node at a time with an empty data directory, so " +
			"that it receives the leader's state, and wait until its replicas are rebuilt.",
	}
	if slices.Contains(s.Cluster.Health.ShardsWithoutLeader, 0) {
		f.Advice = fmt.Sprintf("Start all nodes, wait %v, and restart the meta shard from the newest stored map. "+
			"No lock is lost. Then check that the last changes of the settings are in force.",
			placement.QuorumLostAfter)
		f.Commands = []string{command("recover", "--shard 0 --unsafe")}
	}
	return []Finding{f}
}

// unexplained returns the given shards, except for a meta shard that stoppedMetaReplicas reports.
func (s *State) unexplained(shards ...[]uint32) []uint32 {
	ids := slices.Sorted(slices.Values(slices.Concat(shards...)))
	return slices.DeleteFunc(ids, func(id uint32) bool { return id == 0 && stoppedMetaReplicas(s) != nil })
}

func unavailableShards(s *State) []Finding {
	h := s.Cluster.Health
	ids := s.unexplained(h.ShardsWithoutLeader, h.ShardsWithoutQuorum)
	if !s.unavailable() || len(ids) == 0 {
		return nil
	}
	f := Finding{
		Severity: Critical, Cause: "No leader or no quorum in " + listShards(ids, h.Shards),
		Advice:   "Check the network and the disks of the shards' nodes.",
		Commands: []string{command("shard show", "", fmt.Sprint(ids[len(ids)-1]))},
	}
	if slices.Equal(ids, []uint32{0}) {
		f.Cause += "; locks are served, but placement cannot change"
	}
	f.Cause += "."
	if len(h.NodesDown) > 0 {
		f.Advice = "Resolve the findings about the nodes that are down. The shards resume once they have a quorum. " +
			"If new nodes have replaced them, this node is out of date: correct its gossip.join. " +
			"Only if those nodes are permanently lost and were not replaced, see 'mortise recover --help'."
	}
	if slices.ContainsFunc(s.Cluster.Nodes, (*placementv1.NodeStatus).GetEmptyDirectory) {
		f.Advice = "Follow the findings for the nodes that have lost their data."
	}
	return []Finding{f}
}

func degradedShards(s *State) []Finding {
	h := s.Cluster.Health
	ids := s.unexplained(h.ShardsUnderReplicated, h.ShardsLagging)
	if !s.unavailable() { // these are spares, which own no names
		ids = slices.Concat(ids, h.ShardsWithoutLeader, h.ShardsWithoutQuorum)
	}
	if len(ids) == 0 || len(h.NodesDown) > 0 || s.hasLinkFailure() {
		return nil
	}
	return []Finding{{
		Severity: Warning, Cause: "A replica is missing or behind in " + listShards(ids, h.Shards) + ".",
		Advice:   "Find the replica's node, and check whether a repair is in progress or blocked.",
		Commands: []string{command("shard show", "", fmt.Sprint(ids[0])), command("cluster status", "")},
	}}
}

// repeatedFailovers is the ReplicaStatus.failovers from which a shard is reported.
const repeatedFailovers = 3

// frequentElections reports a fault that recurs, which may be absent at the moment of a diagnosis.
func frequentElections(s *State) []Finding {
	failovers := map[uint32]uint32{}
	for _, n := range s.Cluster.Nodes {
		for _, r := range n.Replicas {
			if r.Failovers >= repeatedFailovers {
				failovers[r.Shard] = max(failovers[r.Shard], r.Failovers)
			}
		}
	}
	if len(failovers) == 0 {
		return nil
	}
	ids := slices.Sorted(maps.Keys(failovers))
	return []Finding{{
		Severity: Warning,
		Cause: fmt.Sprintf("The leaders of %s have failed up to %d times in the last five minutes.",
			listShards(ids, s.Cluster.Health.Shards), slices.Max(slices.Collect(maps.Values(failovers)))),
		Advice: "Look for restarts, pauses or packet loss on their nodes, whose logs name each new leader. If one " +
			"node stands out, drain it.",
		Commands: []string{command("shard show", "", fmt.Sprint(ids[len(ids)-1]))},
	}}
}

// listShards returns a phrase such as "2 of 5 shards (3, 4)".
func listShards(ids []uint32, total uint32) string {
	var listed []string
	for _, id := range ids[:min(len(ids), maxListedShards)] {
		listed = append(listed, fmt.Sprint(id))
	}
	if len(ids) > maxListedShards {
		listed = append(listed, "...")
	}
	return fmt.Sprintf("%d of %d shards (%s)", len(ids), total, strings.Join(listed, ", "))
}
