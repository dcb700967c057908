package placement

import (
	"errors"
	"slices"

	"github.com/mortise-lock/mortise/placement/policy"
	"github.com/mortise-lock/mortise/placement/quota"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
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
)

// ErrSettingsChanged rejects an UpdateSettings whose ExpectedVersion is not the current version.
var ErrSettingsChanged error = &RuleError{
	Field: "expected_version", Rule: "is not the current version: the settings were changed concurrently",
}

// UpdateSettings replaces sections of the cluster-wide settings. It handles any section: a new one needs only a field
// in placementv1.Settings and a check in validateSettings.
type UpdateSettings struct {
	// Sections holds the new sections. An unset section is unchanged, and an empty one is removed.
	Sections *placementv1.Settings
	// ExpectedVersion, if not nil, makes the update conditional. An update that changes nothing succeeds regardless, so
	// that it can be retried after an ambiguous result.
	ExpectedVersion *uint64
}

func (c UpdateSettings) apply(m *mutableMap) (bool, error) {
	if size := proto.Size(c.Sections); size > MaxSettingsUpdateBytes {
		return false, ruleErrorf("settings", "must have at most %d bytes, got %d", MaxSettingsUpdateBytes, size)
	}
	if proto.Size(withoutUnknownFields(c.Sections)) != proto.Size(c.Sections) {
		return false, ruleErrorf("settings", "has fields that this server does not know; upgrade the cluster first")
	}
	old := m.Settings
	if old == nil {
		old = new(placementv1.Settings)
	}
	next := proto.CloneOf(old)
	for field, section := range c.Sections.ProtoReflect().Range {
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

// withoutUnknownFields returns a copy of s that lacks the unknown fields at any depth.
func withoutUnknownFields(s *placementv1.Settings) *placementv1.Settings {
	if s == nil {
		return nil
	}
	known := new(placementv1.Settings)
	if err := (proto.UnmarshalOptions{DiscardUnknown: true}).Unmarshal(marshal(s), known); err != nil {
		panic(err) // the encoding of a valid message
	}
	return known
}

// validateSettings checks every section. s and its sections may be nil.
func validateSettings(s *placementv1.Settings) error {
	for _, err := range []error{
		CheckStrictOnly(s.GetStrictOnly().GetPatterns()),
		checkPolicy(s.GetPolicy()),
		checkQuotas(s.GetQuotas()),
	} {
		if err != nil {
			return err
		}
	}
	return nil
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
	if err := quota.Validate(quotas); err != nil {
		return ruleErrorf("quotas", "must be valid: %v", err)
	}
	return nil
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
