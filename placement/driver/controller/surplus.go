package controller

import (
	"fmt"
	"maps"
	"slices"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
)

// unusedSurplus is the surplus of a region, and the time since which it has been unchanged and no node has needed it.
type unusedSurplus struct {
	surplus uint32
	since   time.Duration
}

// clearUnusedSurplus proposes that new nodes which have replaced no node stop counting as successors (V4).
func (c *Controller) clearUnusedSurplus(now time.Duration) (proposals []Proposal) {
	unused := make(map[string]unusedSurplus)
	for _, region := range slices.Sorted(maps.Keys(c.Map.Surplus)) {
		needsSuccessor := func(n *placementv1.Node) bool {
			return n.Region == region && (!c.Loads.Up(n.Id, now) || c.Loads.Node(n.Id).Report.GetNotReady() != "")
		}
		u, surplus := c.unusedSurplus[region], c.Map.Surplus[region]
		if u.surplus != surplus || slices.ContainsFunc(c.Map.Nodes, needsSuccessor) {
			u = unusedSurplus{surplus, now}
		}
		if now-u.since >= placement.SuccessorAge {
			u.since = now // if the proposal fails, the wait begins again
			proposals = append(proposals, Proposal{
				Command: &placementv1.ClearSurplusCommand{Region: region, Surplus: surplus},
				Succeeded: fmt.Sprintf("region %s has grown; from now on, only a decommission makes it smaller again",
					region),
				Failed: "failed to record the growth of region " + region,
			})
		}
		unused[region] = u
	}
	c.unusedSurplus = unused
	return proposals
}
