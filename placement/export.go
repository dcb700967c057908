package placement

import (
	"slices"
	"time"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/protobuf/proto"
)

// extraPromotions is the number of promotions after an export that a successor's token floor allows for, in addition to
// one for each pin. One promotion equals 256 recoveries or 12 days of clock error.
const extraPromotions = 32

// Export returns the state that a new cluster inherits from the one with map m. The nodes' token counters guard against
// a clock that has gone back; any of them may be missing. The result shares memory with m.
func Export(m *placementv1.Map, nodes []*placementv1.NodeStatus, now time.Time) *placementv1.ClusterExport {
	e := &placementv1.ClusterExport{
		ClusterId: m.ClusterId, ClusterVersion: VersionOf(m), ExportedUnixMs: uint64(now.UnixMilli()),
		TokenLead: m.TokenLead, Pins: m.Pins, Settings: m.Settings, Balance: m.Balance,
	}
	for _, n := range m.Nodes {
		e.NodeAddresses = append(e.NodeAddresses, n.Address)
	}
	for _, n := range nodes {
		for _, r := range n.Replicas {
			e.TokenLead = max(e.TokenLead, TokenLead(r.NextToken, now))
		}
	}
	return e
}

// SuccessorTokenFloor returns a number above all fencing tokens that the exported cluster has issued until now, before
// or after the export. See docs/design/recovery.md.
func SuccessorTokenFloor(e *placementv1.ClusterExport, now time.Time) uint64 {
	clock := max(TokenClock(now), TokenClock(time.UnixMilli(int64(e.ExportedUnixMs))))
	margin := uint64(len(e.Pins)+extraPromotions) * shard.AssignTokenJump
	return min(clock, MaxTokenFloor) + min(e.TokenLead, MaxTokenFloor) + margin
}

// Import returns the initial map m with the pins and settings of an exported cluster. The planner then migrates the
// pinned names to their regions. The replica count of m is kept, and a pause of the balancer is not inherited. The
// error is a *RuleError.
func Import(m *placementv1.Map, e *placementv1.ClusterExport) (*placementv1.Map, error) {
	switch {
	case e.ClusterId == "" || e.ExportedUnixMs == 0:
		return nil, &RuleError{"from", "must be written by mortise cluster export"}
	case e.ClusterVersion > MaxClusterVersion:
		return nil, ruleErrorf("cluster_version", "of the export is %d, but this build supports only up to %d",
			e.ClusterVersion, MaxClusterVersion)
	case proto.Size(withoutUnknownFields(e.Settings)) != proto.Size(e.Settings):
		return nil, &RuleError{"settings", "has fields that this server does not know"}
	}
	next := edit(m)
	next.PredecessorId, next.Settings, next.Pins = e.ClusterId, e.Settings, slices.Clone(e.Pins)
	for i, p := range e.Pins {
		if !hasNodes(m, p.GetRegion()) {
			return nil, ruleErrorf("pins", "must name regions that have nodes; %q, the home of prefix %q, has none: "+
				"start nodes there, or change the region in the export", p.GetRegion(), p.GetPrefix())
		}
		next.Pins[i] = proto.CloneOf(p)
		next.Pins[i].BlockedReason = ""
	}
	next.Balance = e.Balance
	b := next.balance()
	b.PausedBy, b.PauseReason, b.Replicas = "", "", m.Balance.GetReplicas()
	return next.Map, Validate(next.Map)
}
