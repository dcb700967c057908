package placement

import (
	"slices"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/limit"
)

const (
	// TeamsVersion is the cluster version that introduced teams, ChangeSettings and the history of changes.
	TeamsVersion = 2
	// UnionVersion is the cluster version from which the grants of a client's teams add up. It also introduced the verb
	// review.
	UnionVersion = 3
	// MaxTeams bounds the teams of a map.
	MaxTeams = 8192
)

// Owners returns the name of the team that owns each setting. Settings without an owner are omitted.
func Owners(m *placementv1.Map) map[Key]string {
	owners := make(map[Key]string)
	for _, t := range m.GetTeams() {
		for _, k := range t.Keys {
			owners[KeyOf(k)] = t.Name
		}
	}
	return owners
}

// WithTeams returns doc with the Policy.teams that it has in m. It returns doc itself if that field is right. Either
// argument may be nil.
func WithTeams(doc *placementv1.Policy, m *placementv1.Map) *placementv1.Policy {
	if doc == nil {
		return nil
	}
	owned := make(map[string]bool)
	for _, t := range m.GetTeams() {
		for _, k := range t.GetKeys() {
			if k.GetKind() == KindIdentity && VersionOf(m) >= UnionVersion {
				owned[k.Name] = true
			}
		}
	}
	var names []string
	for _, id := range doc.Identities {
		if owned[id.GetName()] {
			names = append(names, id.GetName())
		}
	}
	slices.Sort(names)
	if slices.Equal(names, doc.Teams) {
		return doc
	}
	doc = shallowCopy(doc)
	doc.Teams = names
	return doc
}

// markTeams maintains Policy.teams (M27). Gateways follow Settings.version, so that version rises unless the command
// has already raised it. old has the settings before the command.
func (m *mutableMap) markTeams(old *placementv1.Settings) {
	doc := WithTeams(m.Settings.GetPolicy(), m.Map)
	if doc == m.Settings.GetPolicy() {
		return
	}
	m.Settings = shallowCopy(m.Settings)
	m.Settings.Policy, m.Settings.Version = doc, max(m.Settings.Version, old.GetVersion()+1)
}

// keysOf returns the keys that t owns as a sorted set. t may be nil.
func keysOf(t *placementv1.Team) []Key {
	keys := make([]Key, len(t.GetKeys()))
	for i, k := range t.GetKeys() {
		keys[i] = KeyOf(k)
	}
	slices.SortFunc(keys, Key.Compare)
	return slices.Compact(keys)
}

func validateTeams(m *placementv1.Map) error {
	switch {
	case len(m.Teams) > 0 && VersionOf(m) < TeamsVersion:
		return versionError(m, TeamsVersion)
	case len(m.Teams) > MaxTeams:
		return ruleErrorf("teams", "must be at most %d, got %d", MaxTeams, len(m.Teams))
	}
	owners := make(map[Key]string, 4*len(m.Teams))
	for i, t := range m.Teams {
		if err := checkLabel("team", t.GetName(), false); err != nil {
			return err
		}
		if i > 0 && t.Name <= m.Teams[i-1].Name {
			return ruleErrorf("teams", "must be strictly sorted by name")
		}
		for _, key := range t.Keys {
			k := KeyOf(key)
			if k.Kind == KindLimit && VersionOf(m) < limit.Version {
				return versionError(m, limit.Version)
			}
			if k.Kind != KindLimit && (k.Kind < KindIssuer || k.Kind > KindStrictOnly) {
				return ruleErrorf("team", "%s must not own the %v", t.Name, k)
			}
			if other := owners[k]; other != "" && other != t.Name {
				return ruleErrorf("teams", "must not share a setting; both %s and %s list the %v", other, t.Name, k)
			}
			owners[k] = t.Name
		}
	}
	return nil
}

// checkTeamIdentities rejects a whole policy that lacks an identity of a team. The author of that policy has probably
// read the policy before the team was added. q may be nil.
func checkTeamIdentities(m *placementv1.Map, q *placementv1.UpdateSettingsRequest) error {
	doc := q.GetSettings().GetPolicy()
	// The state machine rejects an outdated version as a conflict, after which a client reads the policy again.
	if doc == nil || q.ExpectedVersion != nil && *q.ExpectedVersion < m.GetSettings().GetVersion() {
		return nil
	}
	owners := Owners(m)
	for _, id := range doc.Identities {
		delete(owners, Key{KindIdentity, id.GetName()})
	}
	for _, id := range m.GetSettings().GetPolicy().GetIdentities() {
		if team := owners[Key{KindIdentity, id.Name}]; team != "" {
			return ruleErrorf("policy", "must keep the identity %s, which belongs to the team %s: read the policy "+
				"again, or remove the team with mortise team rm", id.Name, team)
		}
	}
	return nil
}
