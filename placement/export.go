package placement

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/limit"
	"github.com/mortise-lock/mortise/internal/tenancy/policy"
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

// MinExportVersion is the oldest cluster version to which Downgrade converts an export.
const MinExportVersion = TeamsVersion

// Downgrade returns the part of e that a build of the given cluster version can import. It omits the settings of later
// versions, but keeps every identity, because an identity without grants still restricts its clients. It returns e
// itself if e is not newer than the version.
func Downgrade(e *placementv1.ClusterExport, version uint32) (*placementv1.ClusterExport, error) {
	if e.ClusterVersion <= version {
		return e, nil
	}
	e = proto.CloneOf(e)
	e.ClusterVersion, e.Settings = version, cmp.Or(e.Settings, new(placementv1.Settings))
	m := &placementv1.Map{ClusterVersion: version, Pins: e.Pins, Settings: e.Settings, Teams: e.Teams}
	e.Settings.Policy = WithTeams(e.Settings.Policy, m)
	if version < limit.Version {
		e.Settings.Limits = nil
		for _, t := range e.Teams {
			t.Keys = slices.DeleteFunc(t.Keys, func(k *placementv1.SettingKey) bool { return k.GetKind() == KindLimit })
		}
	}
	if version < UnionVersion {
		for _, id := range e.Settings.Policy.GetIdentities() {
			id.Grants = slices.DeleteFunc(id.Grants, func(g *placementv1.Grant) bool {
				g.Verbs = slices.DeleteFunc(g.Verbs, func(verb string) bool { return verb == policy.Review.String() })
				return len(g.Verbs) == 0
			})
		}
	}
	// The older build sees the export only after the cluster has stopped, so its rules are checked here.
	if needed := versionOfFields(m); needed > version {
		return nil, ruleErrorf("cluster_version", "must be at least %d for the settings of this export", needed)
	}
	return e, validateSettings(m, nil)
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
