package placement

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"google.golang.org/protobuf/proto"
)

// Export returns the state that a new cluster inherits from the one with map m. The nodes' token counters guard against
// a clock that has gone back; any of them may be missing. The result shares memory with m.
func Export(m *placementv1.Map, nodes []*placementv1.NodeStatus, now time.Time) *placementv1.ClusterExport {
	e := &placementv1.ClusterExport{
		ClusterId: m.ClusterId, ClusterVersion: VersionOf(m), ExportedUnixMs: uint64(now.UnixMilli()),
		TokenLead: TokenLead(TokenBound(m, now), now), Pins: m.Pins, Settings: m.Settings, Teams: m.Teams,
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

// WithoutPolicy returns m without what only admins and reviewers may read: the access policy, the teams, and the
// history, which has earlier policies. The result shares memory with m, which may be nil.
func WithoutPolicy(m *placementv1.Map) *placementv1.Map {
	if m.GetSettings().GetPolicy() == nil && len(m.GetTeams())+len(m.GetChanges()) == 0 {
		return m
	}
	m = shallowCopy(m)
	m.Teams, m.Changes = nil, nil
	if m.Settings != nil {
		m.Settings = shallowCopy(m.Settings)
		m.Settings.Policy = nil
	}
	return m
}

// SuccessorTokenFloor returns a number above all fencing tokens that the exported cluster has issued until now, before
// or after the export. See docs/internals/recovery.md.
func SuccessorTokenFloor(e *placementv1.ClusterExport, now time.Time) uint64 {
	clock := max(TokenClock(now), TokenClock(time.UnixMilli(int64(e.ExportedUnixMs)+1)))
	return min(clock, MaxClockToken) + min(e.TokenLead, MaxClockToken) + 1
}

// ImportedPolicy returns the policy of a cluster that this build initializes from e, or nil.
func ImportedPolicy(e *placementv1.ClusterExport) *placementv1.Policy {
	return WithTeams(e.GetSettings().GetPolicy(),
		&placementv1.Map{Teams: e.GetTeams(), ClusterVersion: MaxClusterVersion})
}

// Import returns the initial map m with the pins, settings and teams of an exported cluster. The planner then migrates
// the pinned names to their regions. The replica count of m is kept, and a pause of the balancer is not inherited. The
// error wraps a *RuleError.
func Import(m *placementv1.Map, e *placementv1.ClusterExport) (*placementv1.Map, error) {
	switch {
	case e.ClusterId == "" || e.ExportedUnixMs == 0:
		return nil, &RuleError{"from", "must be written by mortise cluster export"}
	case e.ClusterVersion > MaxClusterVersion:
		return nil, ruleErrorf("cluster_version", "of the export is %d, but this build supports only up to %d",
			e.ClusterVersion, MaxClusterVersion)
	case hasUnknownFields(&placementv1.Map{Settings: e.Settings, Teams: e.Teams}):
		return nil, &RuleError{"settings", "has fields that this server does not know"}
	}
	next := edit(m)
	next.PredecessorId, next.Pins, next.Teams = e.ClusterId, slices.Clone(e.Pins), slices.Clone(e.Teams)
	for i, p := range e.Pins {
		if !hasNodes(m, p.GetRegion()) {
			return nil, ruleErrorf("pins", "must name regions that have nodes; %q, the home of prefix %q, has none: "+
				"start nodes there, or change the region in the export", p.GetRegion(), p.GetPrefix())
		}
		if err := checkRegionCount(m); err != nil && p.SurvivesRegion {
			return nil, fmt.Errorf("%w: start nodes in more regions, or change the goal of prefix %q in the export",
				err, p.Prefix)
		}
		next.Pins[i] = proto.CloneOf(p)
		next.Pins[i].BlockedReason = ""
	}
	next.Settings = cmp.Or(proto.CloneOf(e.Settings), new(placementv1.Settings))
	next.Settings.Policy = WithTeams(next.Settings.Policy, next.Map)
	b := cmp.Or(next.Settings.Balance, new(placementv1.Balance))
	b.PausedBy, b.PauseReason, b.Replicas = "", "", m.Settings.GetBalance().GetReplicas()
	next.Settings.Balance = b
	if proto.Size(b) == 0 {
		next.Settings.Balance = nil
	}
	next.markLimits(m)
	return next.Map, Validate(next.Map)
}
