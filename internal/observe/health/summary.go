package health

import (
	"fmt"
	"slices"
	"strings"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
)

// maxListed bounds the shards or nodes that the summary lists for one problem.
const maxListed = 20

// summarize returns the health of a region's nodes and lock shards, or of the whole cluster if region is empty.
func (c *Cluster) summarize(region string, shards []*placementv1.ShardHealth) *placementv1.Health {
	h := &placementv1.Health{Region: region}
	c.countShards(h, shards)
	notReady := c.countNodes(h)
	outage := slices.DeleteFunc(slices.Concat(h.ShardsWithoutLeader, h.ShardsWithoutQuorum), func(id uint32) bool {
		return Spare(placement.ShardByID(c.m, id))
	})

	findings := slices.Concat(
		finding(h.ShardsWithoutLeader, h.Shards, "shards have no leader"),
		finding(h.ShardsWithoutQuorum, h.Shards, "shards have no quorum"))
	lockOutage := slices.ContainsFunc(outage, func(id uint32) bool { return id != 0 })
	switch {
	case lockOutage:
		notReady = nil // omit unready nodes, which are only a symptom of the outage
	case len(outage) > 0:
		findings = append(findings, "locks are served, but placement cannot change without the meta shard (0)")
	case len(findings) > 0:
		findings = append(findings, "those shards own no names")
	}
	links := h.Nodes * (h.Nodes - 1) / 2
	findings = slices.Concat(findings,
		finding(h.NodesDown, h.Nodes, "nodes are down"),
		finding(h.NodesLowOnSpace, h.Nodes, "nodes have a nearly full disk"),
		finding(notReady, h.Nodes, "nodes are not ready"),
		finding(c.describeLinks(c.failedLinks, region), links, "links between nodes are down"),
		finding(c.describeLinks(c.linksWith(late), region), links, "links between nodes have been late"),
		finding(h.ShardsUnderReplicated, h.Shards, "shards are under-replicated"),
		finding(h.ShardsLagging, h.Shards, "shards have a lagging replica"),
		c.missingRedundancy(h, shards))

	switch {
	case len(outage) > 0:
		h.State = placementv1.HealthState_HEALTH_STATE_UNAVAILABLE
	case h.Nodes > 0 && len(h.NodesDown) == int(h.Nodes): // no lock is unavailable, but nothing serves either
		h.State = placementv1.HealthState_HEALTH_STATE_DEGRADED
	case len(findings) > 0:
		h.State, findings = placementv1.HealthState_HEALTH_STATE_DEGRADED, slices.Insert(findings, 0, "serving")
	default:
		h.State, findings = placementv1.HealthState_HEALTH_STATE_HEALTHY, []string{"healthy"}
	}
	// Admins pause the balancer for maintenance and then wait for a healthy cluster, so a pause does not degrade it.
	if by := placement.PausedBy(c.m); by != "" && region == "" {
		h.BalancerPaused, findings = true, append(findings, "the balancer is paused by "+by)
	}
	if h.State == placementv1.HealthState_HEALTH_STATE_HEALTHY {
		findings = append(findings, c.layoutLimits(region)...)
	}
	h.Summary = strings.Join(findings, "; ")
	return h
}

// countsIn reports whether a shard counts in a region, or in the cluster if region is empty. A lock shard counts in its
// home region even if it spans regions, so that the regions' counts add up. The meta shard counts in no region.
func countsIn(s *placementv1.Shard, region string) bool {
	return region == "" || s.Id != 0 && s.Region == region
}

// countShards fills in the shard fields of h.
func (c *Cluster) countShards(h *placementv1.Health, shards []*placementv1.ShardHealth) {
	for i, s := range c.m.Shards {
		if !countsIn(s, h.Region) {
			continue
		}
		leader, _ := c.Leader(s)
		h.Shards++
		h.Holds += leader.GetHolds()
		h.Waits += leader.GetWaits()
		if !Spare(s) && c.atRisk(leader.GetVoters(), shards[i]) { // a spare has nothing to lose
			h.ShardsAtRisk = append(h.ShardsAtRisk, s.Id)
		}
		switch shards[i].State {
		case placementv1.ShardState_SHARD_STATE_NO_LEADER:
			h.ShardsWithoutLeader = append(h.ShardsWithoutLeader, s.Id)
		case placementv1.ShardState_SHARD_STATE_NO_QUORUM:
			h.ShardsWithoutQuorum = append(h.ShardsWithoutQuorum, s.Id)
		case placementv1.ShardState_SHARD_STATE_UNDER_REPLICATED:
			if !Spare(s) || len(shards[i].DownNodes) > 0 { // a new shard starts as a spare with one voter
				h.ShardsUnderReplicated = append(h.ShardsUnderReplicated, s.Id)
			}
		case placementv1.ShardState_SHARD_STATE_LAGGING:
			h.ShardsLagging = append(h.ShardsLagging, s.Id)
		}
	}
}

// countNodes fills in the node fields of h and returns "name (reason)" for each node that is not ready.
func (c *Cluster) countNodes(h *placementv1.Health) (notReady []string) {
	for _, n := range c.m.Nodes {
		if h.Region != "" && n.Region != h.Region {
			continue
		}
		h.Nodes++
		v := c.Judge(n)
		if v.State == Down {
			h.NodesDown = append(h.NodesDown, n.Name)
		}
		if c.nodes[n.Id].GetLowOnSpace() { // also while it stops
			h.NodesLowOnSpace = append(h.NodesLowOnSpace, n.Name)
		}
		if v.NotReady != "" {
			h.NodesNotReady = append(h.NodesNotReady, n.Name)
			notReady = append(notReady, fmt.Sprintf("%s (%s)", n.Name, v.NotReady))
		}
	}
	return notReady
}

// finding returns one phrase such as "2 of 5 shards have no leader: 3, 4", or none if items is empty.
func finding[T any](items []T, total uint32, problem string) []string {
	if len(items) == 0 {
		return nil
	}
	var names []string
	for _, item := range items[:min(len(items), maxListed)] {
		names = append(names, fmt.Sprint(item))
	}
	if len(items) > maxListed {
		names = append(names, "...")
	}
	return []string{fmt.Sprintf("%d of %d %s: %s", len(items), total, problem, strings.Join(names, ", "))}
}
