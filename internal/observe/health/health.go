// Package health evaluates a cluster's health from the placement map and the status that each node reports. The
// CLI and the metrics only display its result.
//
// The evaluation is a pure function and needs no quorum. In doubt it reports the worse state: a voter counts only if
// both the shard's leader and the voter's own node confirm that the voter is up to date. One sample cannot show that a
// link works reliably, so a link is judged by its standing, that is, by how reliable both of its ends have found the
// link in their recent probes. Package stoprule judges voters and links in the same way.
package health

import (
	"slices"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
)

// Evaluate returns the status of the cluster with map m. A node that is missing from nodes counts as down. The
// reports must have been taken within 3 s of each other, or an up-to-date replica can appear to lag. The result
// references the arguments and does not modify them.
func Evaluate(m *placementv1.Map, nodes []*placementv1.NodeStatus) *placementv1.ClusterStatusResponse {
	st := &placementv1.ClusterStatusResponse{Map: m, Nodes: nodes}
	// A node that is down and about to become absent counts for nothing.
	reachable := make(map[uint64]bool)
	for _, n := range nodes {
		reachable[n.Node] = n.Reachable
	}
	m = placement.WithoutUnneeded(m, func(id uint64) bool { return !reachable[id] })
	c := NewCluster(m, nodes)
	var regions []string
	targets := make(map[string]int)
	for _, n := range m.Nodes {
		if _, ok := targets[n.Region]; !ok {
			regions = append(regions, n.Region)
			targets[n.Region] = placement.RegionSpread(m, n.Region).Replicas
		}
	}
	slices.Sort(regions)

	for _, s := range m.Shards {
		target := targets[s.Region]
		if placement.Scope(s) == placement.AllRegions {
			target = placement.SpreadOf(m, s).Replicas
		}
		st.Shards = append(st.Shards, c.EvaluateShard(s, target))
	}
	st.Health = c.summarize("", st.Shards)
	for _, region := range regions {
		st.Regions = append(st.Regions, c.summarize(region, st.Shards))
	}
	return st
}

// Cluster indexes the reports of all nodes.
type Cluster struct {
	m        *placementv1.Map
	nodes    map[uint64]*placementv1.NodeStatus
	replicas map[replicaKey]*placementv1.ReplicaStatus
	// failedLinks are the links between running nodes on which probes fail, sorted. soleRelays has the relay of those
	// that only one node can bridge.
	failedLinks []pair
	soleRelays  map[pair]uint64
	// standings has the links between running nodes that are neither steady nor bridged by a relay.
	standings map[pair]placementv1.LinkStanding
}

// NewCluster takes the same arguments as Evaluate.
func NewCluster(m *placementv1.Map, nodes []*placementv1.NodeStatus) *Cluster {
	c := &Cluster{
		m: m, nodes: make(map[uint64]*placementv1.NodeStatus),
		replicas: make(map[replicaKey]*placementv1.ReplicaStatus),
	}
	for _, n := range nodes {
		c.nodes[n.Node] = n
		for _, r := range n.Replicas {
			c.replicas[replicaKey{r.Shard, r.Replica}] = r
		}
	}
	c.judgeLinks()
	return c
}

type replicaKey struct {
	shard   uint32
	replica uint64
}

// Node returns the report of a node, or nil.
func (c *Cluster) Node(id uint64) *placementv1.NodeStatus { return c.nodes[id] }

// ReplicaOn returns the status of the shard's replica on a node, or nil.
func (c *Cluster) ReplicaOn(s *placementv1.Shard, node uint64) *placementv1.ReplicaStatus {
	return c.replicas[replicaKey{s.Id, placement.ReplicaOn(s, node).GetId()}]
}

// Leader returns the shard's leader and its node, or nil. A deposed leader may still report itself as leader, so the
// highest term wins.
func (c *Cluster) Leader(s *placementv1.Shard) (leader *placementv1.ReplicaStatus, node uint64) {
	for _, r := range s.Replicas {
		if x := c.replicas[replicaKey{s.Id, r.Id}]; x.GetRole() == "LEADER" && x.Term >= leader.GetTerm() {
			leader, node = x, r.Node
		}
	}
	return leader, node
}

// EvaluateShard returns the health of a shard. target is the number of voters that the shard should have.
func (c *Cluster) EvaluateShard(s *placementv1.Shard, target int) *placementv1.ShardHealth {
	leader, node := c.Leader(s)
	h := &placementv1.ShardHealth{Shard: s.Id, LeaderNode: node}
	for _, v := range leader.GetVoters() {
		// The voter's own commit index is compared because the leader's match index never decreases, even when
		// the voter has lost entries.
		switch own := c.replicas[replicaKey{s.Id, v.Replica}]; {
		case own == nil || !v.Active:
			h.DownNodes = append(h.DownNodes, v.Node)
		case !v.Replicating || own.CommitIndex < leader.PastCommitIndex:
			h.LaggingNodes = append(h.LaggingNodes, v.Node)
		}
	}
	switch voters := len(leader.GetVoters()); {
	case leader == nil:
		h.State = placementv1.ShardState_SHARD_STATE_NO_LEADER
	case voters-len(h.DownNodes)-len(h.LaggingNodes) <= voters/2:
		h.State = placementv1.ShardState_SHARD_STATE_NO_QUORUM
	case len(h.DownNodes) > 0 || voters < target:
		h.State = placementv1.ShardState_SHARD_STATE_UNDER_REPLICATED
	case len(h.LaggingNodes) > 0:
		h.State = placementv1.ShardState_SHARD_STATE_LAGGING
	default:
		h.State = placementv1.ShardState_SHARD_STATE_HEALTHY
	}
	return h
}

// Spare reports whether s is a lock shard that owns no names.
func Spare(s *placementv1.Shard) bool { return s.Id != 0 && len(s.Owns) == 0 }
