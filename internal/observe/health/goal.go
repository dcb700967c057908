package health

import (
	"fmt"
	"slices"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
)

// UnmetGoal returns the reason why the locks of a pin would not survive the loss of a region now, or "" if they
// would. It reads only st.Map and st.Shards.
func UnmetGoal(st *placementv1.ClusterStatusResponse, pin *placementv1.Pin) string {
	m := st.GetMap()
	names, _ := placement.PinnedNames(m, pin.Prefix)
	for _, h := range st.GetShards() {
		s := placement.ShardByID(m, h.Shard)
		switch {
		case s == nil || !placement.OwnsOrMigrates(m, s, names):
		case !s.SurvivesRegion:
			return fmt.Sprintf("some names still depend on shard %d, which is only in region %s", s.Id, s.Region)
		case Spare(s): // a new shard receives names only once it has its voters
		case h.State >= placementv1.ShardState_SHARD_STATE_NO_QUORUM:
			return fmt.Sprintf("shard %d is unavailable", s.Id)
		default:
			if region := criticalRegion(m, s, h); region != "" {
				return fmt.Sprintf("shard %d would have no quorum without region %s", s.Id, region)
			}
		}
	}
	return ""
}

// criticalRegion names a region without which no majority of a shard's voters is up to date, or returns "".
func criticalRegion(m *placementv1.Map, s *placementv1.Shard, h *placementv1.ShardHealth) string {
	voters := 0
	var regions []string // of each voter that is up to date
	for _, r := range s.Replicas {
		if r.Learner {
			continue
		}
		voters++
		if !slices.Contains(h.DownNodes, r.Node) && !slices.Contains(h.LaggingNodes, r.Node) {
			regions = append(regions, placement.NodeByID(m, r.Node).Region)
		}
	}
	lost := make(map[string]int)
	for _, region := range regions {
		lost[region]++
		if len(regions)-lost[region] <= voters/2 {
			return region
		}
	}
	return ""
}
