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
	// MaxSettingsUpdateBytes bounds the encoded sections of one UpdateSettings, so that it fits in a command.
	MaxSettingsUpdateBytes = MaxCommandBytes - 4<<10
	// MaxStrictOnlyPatterns bounds the patterns, because every fast acquire is matched against all of them.
	MaxStrictOnlyPatterns = 256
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

// validateSettings checks every section. s and its sections may be nil.
func validateSettings(s *placementv1.Settings) error {
	return cmp.Or(
		CheckStrictOnly(s.GetStrictOnly().GetPatterns()),
		checkPolicy(s.GetPolicy()),
		checkQuotas(s.GetQuotas()),
		checkDisplay(s.GetDisplay()),
		checkBalance(s.GetBalance()),
	)
}

func checkPolicy(doc *placementv1.Policy) error {
	if doc == nil {
		return nil
	}
	if _, err := policy.Compile(doc); err != nil {
		return ruleErrorf("policy", "is invalid: %v", err)
	}
	return nil
}

func checkQuotas(quotas *placementv1.Quotas) error {
	if err := quota.Validate(quotas, quota.CapacityV1); err != nil {
		return ruleErrorf("quotas", "must be valid: %v", err)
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
	if len(patterns) > MaxStrictOnlyPatterns {
		return ruleErrorf("strict_only", "must have at most %d patterns, got %d", MaxStrictOnlyPatterns, len(patterns))
	}
	for i, pattern := range patterns {
		if bad, ok := errors.AsType[*shard.RuleError](shard.ValidateName(pattern)); ok {
			return ruleErrorf("strict_only", "pattern %.64q %s", pattern, bad.Rule)
		}
		if slices.Contains(patterns[:i], pattern) {
			return ruleErrorf("strict_only", "must have distinct patterns; %q appears twice", pattern)
		}
	}
	return nil
}
