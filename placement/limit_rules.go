package placement

import (
	"slices"
	"strings"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/limit"
)

// This file has the rules that reject a limit or an edit of a limit.

// CheckLimit returns a *RuleError unless a limit is valid.
func CheckLimit(pattern string, permits int64) error {
	if rule := limit.PatternRule(pattern); rule != "" {
		return ruleErrorf("pattern", "%.64q %s", pattern, rule)
	}
	if rule := limit.PermitsRule(permits); rule != "" {
		return ruleErrorf("permits", "of the limit %.64q %s, got %d", pattern, rule, permits)
	}
	return nil
}

func validateLimits(m *placementv1.Map) error {
	all := m.Settings.GetLimits().GetLimits()
	switch {
	case len(all) > 0 && VersionOf(m) < limit.Version:
		return versionError(m, limit.Version)
	case len(all) > limit.MaxLimits:
		return ruleErrorf("limits", "must be at most %d, got %d", limit.MaxLimits, len(all))
	}
	seen := make(map[string]bool, len(all))
	for _, l := range all {
		if err := CheckLimit(l.GetPattern(), int64(l.GetPermits())); err != nil {
			return err
		}
		if seen[l.Pattern] {
			return ruleErrorf("limits", "must have distinct patterns; %q appears twice", l.Pattern)
		}
		seen[l.Pattern] = true
	}
	return nil
}

// EditsLimit reports whether an edit has the key of a limit.
func EditsLimit(e *placementv1.SettingEdit) bool {
	return e.GetSetting().GetKey().GetKind() == KindLimit
}

// checkLimitEdits rejects the key of a limit where a build without limits would reject it as unknown. fieldVersions
// cannot keep such an entry out of the log, because a removal has no new field.
func checkLimitEdits(m *placementv1.Map, c *placementv1.ChangeSettingsRequest) error {
	if VersionOf(m) < limit.Version && slices.ContainsFunc(c.Edits, EditsLimit) {
		return versionError(m, limit.Version)
	}
	return nil
}

// checkForced rejects the edits that would override a team's file. It permits the removal of a forced limit that a
// team's limit covers, because that limit has no effect.
func checkForced(m *placementv1.Map, edits []*placementv1.SettingEdit) error {
	d, owners := draftOf(m), Owners(m)
	teams := teamLimits(m, owners)
	for _, e := range edits {
		k, l := KeyOf(e.Setting.Key), e.Setting.GetLimit()
		if k.Kind != KindLimit || l != nil && !l.Forced {
			return ruleErrorf("edits", "of a forced request must be only limits that are forced: %v", k)
		}
		team, pattern := owners[k], k.Name
		if covering := teams.Covering(k.Name); team == "" && (l != nil || !d.get(k).GetLimit().GetForced()) {
			team, pattern = covering.GetTeam(), covering.GetPattern()
		}
		if team != "" {
			return ruleErrorf("actor", "must be an admin of the cluster, because the team %s has the limit %q: "+
				"change the file of that team, or ask an admin", team, pattern)
		}
	}
	return nil
}

// IsActorRefused reports whether the message of a rejected change concerns its actor, and not its edits.
func IsActorRefused(message string) bool { return strings.HasPrefix(message, "actor ") }
