package health

import (
	"slices"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
)

// missingRedundancy describes the shards that one failure would stop although all their voters are up to date.
// The shard fields of h must be set.
func (c *Cluster) missingRedundancy(h *placementv1.Health, shards []*placementv1.ShardHealth) []string {
	var needNode, needRegion, needSpread, zoneBound []uint32
	for _, region := range c.regions(h.Region) {
		zoneBound = append(zoneBound, placement.ZoneBoundShards(c.m, region)...)
	}
	for i, s := range c.m.Shards {
		if !countsIn(s, h.Region) || Spare(s) || shards[i].State != placementv1.ShardState_SHARD_STATE_HEALTHY {
			continue
		}
		switch leader, _ := c.Leader(s); {
		case len(leader.Voters) < 3 && slices.Contains(h.ShardsAtRisk, s.Id):
			needNode = append(needNode, s.Id)
		case s.SurvivesRegion && criticalRegion(c.m, s, shards[i]) != "":
			needRegion = append(needRegion, s.Id)
		case slices.Contains(zoneBound, s.Id):
			needSpread = append(needSpread, s.Id)
		}
	}
	return slices.Concat(
		finding(needNode, h.Shards, "shards have no redundancy"),
		finding(needSpread, h.Shards, "shards have a majority in one zone"),
		finding(needRegion, h.Shards, "shards do not meet their survival goal"))
}

// layoutLimits describes the missing redundancy that must not degrade a region, or the cluster if region is empty,
// because admins wait for a healthy cluster after they start a single node, and between the steps of a change of zones.
func (c *Cluster) layoutLimits(region string) (limits []string) {
	if len(c.m.Nodes) == 1 {
		return []string{"a single node has no redundancy"}
	}
	for _, r := range c.regions(region) {
		if placement.CheckZones(c.m, r) != nil {
			limits = append(limits, "region "+r+" may not survive the loss of a zone")
		}
	}
	return limits
}

// regions returns the given region, or all regions if it is empty.
func (c *Cluster) regions(only string) (regions []string) {
	for _, n := range c.m.Nodes {
		if (only == "" || only == n.Region) && !slices.Contains(regions, n.Region) {
			regions = append(regions, n.Region)
		}
	}
	return regions
}
