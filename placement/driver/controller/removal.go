package controller

import (
	"fmt"
	"maps"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/driver/executor"
	"github.com/mortise-lock/mortise/placement/load"
)

// removeEmptyNodes proposes the removal of the nodes whose decommissioning is complete (V2), and of those that are
// down and no longer needed (V3).
func (c *Controller) removeEmptyNodes(now time.Duration) (proposals []Proposal) {
	maps.DeleteFunc(c.removalProposed, func(_ uint64, at time.Duration) bool {
		return now-at >= executor.ResponseTimeout
	})
	needed := placement.WithoutUnneeded(c.Map, func(id uint64) bool {
		return placement.PausedBy(c.Map) == "" && c.Loads.ReportAge(id, now) >= placement.UrgentRepairAfter
	})
	for _, n := range c.Map.Nodes {
		absent := placement.NodeByID(needed, n.Id) == nil
		if _, proposed := c.removalProposed[n.Id]; proposed || !absent && !c.decommissioned(n, now) {
			continue
		}
		outcome := "is decommissioned and has left the cluster; it can be shut down"
		if absent {
			outcome = "is down and has no replicas, so it has left the cluster until it returns"
		}
		c.removalProposed[n.Id] = now
		proposals = append(proposals, Proposal{
			Command:   &placementv1.RemoveNodeCommand{Node: n.Id, Absent: absent},
			Succeeded: fmt.Sprintf("node %s %s", n.Name, outcome), Failed: "failed to remove node " + n.Name,
		})
	}
	return proposals
}

// decommissioned reports whether the decommissioning of n is complete.
func (c *Controller) decommissioned(n *placementv1.Node, now time.Duration) bool {
	report := c.Loads.Node(n.Id).Report
	down, empty := c.Loads.ReportAge(n.Id, now) >= load.ReportTimeout, report != nil && report.Replicas == 0
	return n.State == placementv1.NodeState_NODE_STATE_DECOMMISSIONING && (down || empty) &&
		placement.ReplicaCounts(c.Map)[n.Id] == 0
}
