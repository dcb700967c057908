package placement

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/limit"
	"google.golang.org/protobuf/reflect/protopath"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// The range of cluster versions in which this build can run. docs/internals/formats.md says when to raise them.
const (
	MinClusterVersion = 1
	MaxClusterVersion = 3
)

// ErrIncompatible is wrapped by the errors of CheckVersion.
var ErrIncompatible = errors.New("incompatible build")

// VersionOf returns the cluster version of m.
func VersionOf(m *placementv1.Map) uint32 { return max(1, m.GetClusterVersion()) }

// CheckVersion returns an error if this build cannot run in the cluster that m describes. Call it before Validate,
// whose rules hold only for the supported versions.
func CheckVersion(m *placementv1.Map) error {
	switch v := VersionOf(m); {
	case v > MaxClusterVersion:
		return fmt.Errorf("%w: cluster %s is at cluster version %d, but this build supports only up to %d: run a "+
			"newer build; a finalized upgrade cannot be rolled back", ErrIncompatible, m.GetClusterId(), v,
			MaxClusterVersion)
	case v < MinClusterVersion:
		return fmt.Errorf("%w: cluster %s is at cluster version %d, but this build needs at least %d: first upgrade "+
			"to a build that supports both, and run mortise cluster upgrade finalize", ErrIncompatible,
			m.GetClusterId(), v, MinClusterVersion)
	}
	return nil
}

// fieldVersions has the cluster version that introduced a field of placementv1.Command, or of a message within it, by
// the field's full name. It has the values of singular enums too. Those of version 1 are not listed.
var fieldVersions = map[protoreflect.FullName]uint32{
	"mortise.placement.v1.RecoverShardCommand.bound": 2,
	"mortise.placement.v1.PromotePinCommand.bound":   2,
	"mortise.placement.v1.Command.change_settings":   TeamsVersion,
	"mortise.placement.v1.Command.unix_ms":           TeamsVersion,
	"mortise.placement.v1.Policy.teams":              UnionVersion,

	"mortise.placement.v1.Settings.limits":              limit.Version,
	"mortise.placement.v1.SETTING_KIND_LIMIT":           limit.Version,
	"mortise.placement.v1.Setting.limit":                limit.Version,
	"mortise.placement.v1.ChangeSettingsRequest.forced": limit.Version,
}

// CheckProposal returns a *RuleError if the leader, whose map is m, must not propose c. It rejects what the cluster
// version lacks, because a replica of an older build would stop at the entry. Every new rule that rejects an existing
// command belongs here too, because the rules that Machine applies must never change.
func CheckProposal(m *placementv1.Map, c Command) error {
	if needed := versionOfFields(entryOf(c)); needed > VersionOf(m) {
		return versionError(m, needed)
	}
	return cmp.Or(checkTeamIdentities(m, entryOf(c).GetUpdateSettings()), checkRenamedIssuers(m, entryOf(c)))
}

// versionOfFields returns the newest of the fieldVersions of the fields that are set within message, or 0.
func versionOfFields(message protoreflect.ProtoMessage) (version uint32) {
	walk(message, func(s protopath.Step, v protoreflect.Value) {
		f := s.FieldDescriptor()
		if f == nil {
			return
		}
		version = max(version, fieldVersions[f.FullName()])
		if number, ok := v.Interface().(protoreflect.EnumNumber); ok {
			if value := f.Enum().Values().ByNumber(number); value != nil {
				version = max(version, fieldVersions[value.FullName()])
			}
		}
	})
	return version
}

func versionError(m *placementv1.Map, needed uint32) error {
	return ruleErrorf("cluster_version", "must be at least %d for this change, but is %d: see mortise cluster "+
		"upgrade status", needed, VersionOf(m))
}

func (m *mutableMap) finalizeUpgrade(c *placementv1.FinalizeUpgradeCommand) (bool, error) {
	switch current := VersionOf(m.Map); {
	case c.Version == current:
		return false, nil
	case c.Version < current:
		return false, ruleErrorf("version", "must not be below the cluster version, %d", current)
	case c.NextNodeId != m.NextNodeId:
		return false, &RuleError{"nodes", "must not change while an upgrade is finalized; try again"}
	}
	m.ClusterVersion = c.Version
	m.markTeams(m.Settings)
	return true, nil
}

// UpgradeTarget returns the newest cluster version that any reachable node supports.
func UpgradeTarget(st *placementv1.ClusterStatusResponse) uint32 {
	target := VersionOf(st.Map)
	for _, n := range st.Nodes {
		target = max(target, n.MaxClusterVersion)
	}
	return target
}

// UpgradeBlockers returns one phrase for each node or connected gateway that is not known to support the version. An
// unreachable node counts, because its build is unknown and its vote may be needed for a quorum.
func UpgradeBlockers(st *placementv1.ClusterStatusResponse, version uint32) (blockers []string) {
	statuses, embedded := make(map[uint64]*placementv1.NodeStatus), make(map[string]bool)
	for _, s := range st.Nodes {
		statuses[s.Node] = s
	}
	for _, n := range st.Map.Nodes {
		switch s := statuses[n.Id]; {
		case !s.GetReachable():
			blockers = append(blockers, fmt.Sprintf("node %s is unreachable: start or decommission it", n.Name))
		case s.MaxClusterVersion < version:
			embedded[n.Name] = true
			blockers = append(blockers, fmt.Sprintf("node %s supports only up to version %d",
				n.Name, s.MaxClusterVersion))
		}
	}
	var gateways []string
	for _, s := range st.Nodes {
		for _, g := range s.OutdatedGateways {
			if g.MaxClusterVersion < version && !embedded[g.Name] {
				gateways = append(gateways, fmt.Sprintf("gateway %s supports only up to version %d",
					g.Name, g.MaxClusterVersion))
			}
		}
	}
	slices.Sort(gateways)
	return append(blockers, slices.Compact(gateways)...)
}
