package placement

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/policy"
	"github.com/mortise-lock/mortise/internal/tenancy/quota"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// Limits of the cluster-wide settings.
const (
	// MaxSettingsUpdateBytes bounds the encoded sections of one UpdateSettings, and the edits of one ChangeSettings,
	// so that they fit in a command.
	MaxSettingsUpdateBytes = MaxCommandBytes - 4<<10
	// MaxSettingsBytes bounds the encoded settings and teams, so that a map with its history fits in one message.
	MaxSettingsBytes = 8 << 20
	// maxRevokedBytes bounds the deny list. It has its own limit, so that no other setting can prevent a revocation.
	maxRevokedBytes = 4 << 20
	// MaxStrictOnlyPatterns bounds the strict-only patterns from TeamsVersion.
	MaxStrictOnlyPatterns   = 8192
	maxStrictOnlyPatternsV1 = 256
	// maxClusterNameBytes allows for the name of a Kubernetes object.
	maxClusterNameBytes = 63
)

// ErrSettingsChanged rejects an UpdateSettings whose ExpectedVersion is not the current version.
var ErrSettingsChanged error = &RuleError{
	Field: "expected_version", Rule: "is not the current version: the settings were changed concurrently",
}

// updateSettings handles any section: a new one needs only a field in placementv1.Settings and a check in
// validateSettings. An update that changes nothing succeeds whatever its expected version, so that it can be retried
// after an ambiguous result.
func (m *mutableMap) updateSettings(c *placementv1.UpdateSettingsRequest) (bool, error) {
	if size := proto.Size(c.Settings); size > MaxSettingsUpdateBytes {
		return false, ruleErrorf("settings", "must have at most %d bytes, got %d", MaxSettingsUpdateBytes, size)
	}
	if hasUnknownFields(c.Settings) {
		return false, ruleErrorf("settings", "has fields that this server does not know; upgrade the cluster first")
	}
	old := cmp.Or(m.Settings, new(placementv1.Settings))
	next := proto.CloneOf(old)
	sections := proto.CloneOf(c.Settings)
	attributePause(old.Balance, sections.GetBalance(), c.Actor)
	if doc := sections.GetPolicy(); doc != nil {
		sections.Policy = WithTeams(doc, m.Map)
	}
	for field, section := range sections.ProtoReflect().Range {
		switch {
		case field.Kind() != protoreflect.MessageKind: // the version
		case proto.Size(section.Message().Interface()) == 0:
			next.ProtoReflect().Clear(field)
		default:
			next.ProtoReflect().Set(field, section)
		}
	}
	if proto.Equal(old, next) {
		return false, nil
	}
	if c.ExpectedVersion != nil && *c.ExpectedVersion != old.Version {
		return false, ErrSettingsChanged
	}
	next.Version++
	m.Settings = next
	return true, nil
}

// validateSettings checks the teams and the sections of m, except those that it shares with earlier.
func validateSettings(m, earlier *placementv1.Map) error {
	s, known := m.Settings, earlier.GetSettings()
	sameTeams := slices.Equal(m.Teams, earlier.GetTeams())
	if s == known && sameTeams {
		return nil
	}
	patterns, capacity := MaxStrictOnlyPatterns, quota.CapacityV2
	if VersionOf(m) < TeamsVersion {
		patterns, capacity = maxStrictOnlyPatternsV1, quota.CapacityV1
	} else if err := checkSettingsSize(m); err != nil {
		return err
	}
	if s.GetStrictOnly() != known.GetStrictOnly() {
		if err := checkStrictOnly(s.GetStrictOnly().GetPatterns(), patterns); err != nil {
			return err
		}
	}
	if doc := s.GetPolicy(); doc != nil && doc != known.GetPolicy() {
		p, err := policy.Compile(doc)
		if err != nil {
			return ruleErrorf("policy", "is invalid: %v", err)
		}
		reviews := func(id *policy.Identity) bool { return id.Allows(policy.Review, "") }
		if VersionOf(m) < UnionVersion && slices.ContainsFunc(p.Identities(), reviews) {
			return fmt.Errorf("the verb review: %w", versionError(m, UnionVersion))
		}
	}
	if s.GetQuotas() != known.GetQuotas() {
		if err := quota.Validate(s.GetQuotas(), capacity); err != nil {
			return ruleErrorf("quotas", "must be valid: %v", err)
		}
	}
	if s.GetLimits() != known.GetLimits() {
		if err := validateLimits(m); err != nil {
			return err
		}
	}
	if !sameTeams {
		if err := validateTeams(m); err != nil {
			return err
		}
	}
	return cmp.Or(checkDisplay(s.GetDisplay()), checkBalance(s.GetBalance()))
}

// CheckSettings returns a *RuleError if no cluster can have all the given settings, because together they exceed a
// limit. Their keys must be distinct. It ignores issuers, identities and revocations.
func CheckSettings(all []*placementv1.Setting) error {
	d := &draft{pins: []*placementv1.Pin{{Region: "-"}}}
	for _, s := range all {
		switch v := s.Value.(type) { // put would take quadratic time
		case *placementv1.Setting_Team:
			d.teams = append(d.teams, v.Team)
		case *placementv1.Setting_Quota:
			d.quotas = append(d.quotas, v.Quota)
		case *placementv1.Setting_Limit:
			d.limits = append(d.limits, v.Limit)
		case *placementv1.Setting_Pin:
			if v.Pin.Prefix == "" {
				d.pins[0] = v.Pin
			} else {
				d.pins = append(d.pins, v.Pin)
			}
		case *placementv1.Setting_Listed:
			if s.Key.Kind == KindStrictOnly {
				d.patterns = append(d.patterns, s.Key.Name)
			}
		}
	}
	slices.SortFunc(d.pins, func(a, b *placementv1.Pin) int { return cmp.Compare(a.Prefix, b.Prefix) })
	d.sortedTeams()
	m := d.view()
	m.ClusterVersion = MaxClusterVersion
	return cmp.Or(validatePins(m, nil), validateSettings(m, nil))
}

// checkSettingsSize counts nothing towards MaxSettingsBytes that a revocation changes, not even the settings' version.
func checkSettingsSize(m *placementv1.Map) error {
	s, doc := m.Settings, m.Settings.GetPolicy()
	if size := proto.Size(doc.GetRevoked()); size > maxRevokedBytes {
		return ruleErrorf("revoked", "must have at most %d bytes, got %d: remove the entries of expired credentials "+
			"with mortise policy unrevoke", maxRevokedBytes, size)
	}
	size := proto.Size(&placementv1.Map{Teams: m.Teams, Settings: &placementv1.Settings{
		Policy: &placementv1.Policy{Issuers: doc.GetIssuers(), Identities: doc.GetIdentities()},
		Quotas: s.GetQuotas(), StrictOnly: s.GetStrictOnly(), Limits: s.GetLimits(),
	}})
	if size > MaxSettingsBytes {
		return ruleErrorf("settings", "must have at most %d bytes with the teams, got %d", MaxSettingsBytes, size)
	}
	return nil
}

func checkDisplay(d *placementv1.Display) error {
	if d == nil {
		return nil
	}
	return CheckClusterName(d.Name)
}

// CheckClusterName returns a *RuleError unless name is a valid name of a cluster.
func CheckClusterName(name string) error {
	if len(name) > maxClusterNameBytes || shard.ValidateName(name) != nil {
		return ruleErrorf("name", "must be 1 to %d bytes of UTF-8 without control characters", maxClusterNameBytes)
	}
	return nil
}

// ClusterName returns the name that an admin has given the cluster, or else the start of its ID. m may be nil.
func ClusterName(m *placementv1.Map) string {
	return cmp.Or(m.GetSettings().GetDisplay().GetName(), fmt.Sprintf("%.8s", m.GetClusterId()))
}

// CheckStrictOnly returns a *RuleError unless patterns is a valid list of strict-only patterns.
func CheckStrictOnly(patterns []string) error {
	return checkStrictOnly(patterns, MaxStrictOnlyPatterns)
}

func checkStrictOnly(patterns []string, limit int) error {
	if len(patterns) > limit {
		return ruleErrorf("strict_only", "must have at most %d patterns, got %d", limit, len(patterns))
	}
	seen := make(map[string]bool, len(patterns))
	for _, pattern := range patterns {
		if bad, ok := errors.AsType[*shard.RuleError](shard.ValidateName(pattern)); ok {
			return ruleErrorf("strict_only", "pattern %.64q %s", pattern, bad.Rule)
		}
		if seen[pattern] {
			return ruleErrorf("strict_only", "must have distinct patterns; %q appears twice", pattern)
		}
		seen[pattern] = true
	}
	return nil
}
