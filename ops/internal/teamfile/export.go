package teamfile

import (
	"cmp"
	"slices"
	"strings"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
)

// This file writes the settings of a cluster as team files.

// teamsIn returns a file for each team of m and for each identity without a team, sorted by name. The files have only
// the settings that their teams own, or the identity.
func teamsIn(m *placementv1.Map) (teams []*Team) {
	settings, owners := placement.IndexSettings(m), placement.Owners(m)
	byName := map[string]*Team{}
	add := func(name string) *Team {
		if byName[name] == nil {
			byName[name] = &Team{Name: name, outside: map[rule]bool{}}
			teams = append(teams, byName[name])
		}
		return byName[name]
	}
	for _, record := range m.GetTeams() {
		t := add(record.Name)
		for _, k := range record.Keys {
			if s := settings[placement.KeyOf(k)]; s != nil {
				t.Settings = append(t.Settings, s)
			}
		}
	}
	for _, id := range m.GetSettings().GetPolicy().GetIdentities() {
		if k := identityKey(id.Name); owners[k] == "" {
			t := add(id.Name)
			t.Settings = append(t.Settings, settings[k])
		}
	}
	slices.SortFunc(teams, func(a, b *Team) int { return strings.Compare(a.Name, b.Name) })
	return teams
}

// othersIn returns the result of teamsIn without the given teams.
func othersIn(m *placementv1.Map, teams []*Team) []*Team {
	given := map[string]bool{}
	for _, t := range teams {
		given[t.Name] = true
	}
	return slices.DeleteFunc(teamsIn(m), func(t *Team) bool { return given[t.Name] })
}

// Export returns files that describe the settings of m, sorted by name. Each identity without a team becomes a team. A
// setting without an owner goes to the team whose names or clients it governs, or else to the first admin of the
// cluster, who also gets the deny list. left has the settings for which there is no such team.
func Export(m *placementv1.Map) (teams []*Team, left []placement.Key) {
	teams = teamsIn(m)
	markOutside(teams)
	c, owners, byName := newClaims(teams, nil), placement.Owners(m), map[string]*Team{}
	var admin *Team
	for _, t := range teams {
		byName[t.Name] = t
		if admin == nil && Administers(t.identity()) {
			admin = t
		}
	}
	inactive := inactiveLimits(m)
	for _, s := range placement.ListSettings(m) {
		k := placement.KeyOf(s.Key)
		if k.Kind == placement.KindTeam || k.Kind == placement.KindIdentity || owners[k] != "" {
			continue
		}
		if k.Kind == placement.KindLimit && inactive[k.Name] != "" { // a file would make the limit apply
			continue
		}
		switch t := cmp.Or(byName[c.governed(k)], admin); {
		case t == nil:
			left = append(left, k)
		case k.IsRevocation():
			t.Revoked = append(t.Revoked, s)
		default:
			t.Settings = append(t.Settings, s)
		}
	}
	return teams, left
}

// governed returns the team whose clients or own names are all that a setting applies to, or "".
func (c *claims) governed(k placement.Key) string {
	text, exact := rule(k).literal()
	switch {
	case k.Kind == placement.KindIssuer || k.IsRevocation():
		return ""
	case k.Kind == placement.KindClientQuota && exact:
		return text
	case k.Kind == placement.KindClientQuota:
		return ""
	}
	for n := len(text); n > 0; n-- {
		if list := c.from(text[:n]); len(list) > 0 && list[0].prefix == text[:n] {
			return list[0].team
		}
	}
	return ""
}

// FromCluster returns the file of a team of m, or nil. For an identity without a team, it returns the file of Export.
func FromCluster(m *placementv1.Map, name string) *Team {
	var teams []*Team
	if slices.ContainsFunc(m.GetTeams(), func(t *placementv1.Team) bool { return t.Name == name }) {
		teams = teamsIn(m)
		markOutside(teams)
	} else {
		teams, _ = Export(m)
	}
	i := slices.IndexFunc(teams, func(t *Team) bool { return t.Name == name })
	if i < 0 {
		return nil
	}
	teams[i].Revision = NewRevision(m.ClusterId, placement.Revision(m))
	return teams[i]
}

// Document returns the file's content for encoding/json.
func (t *Team) Document() any {
	doc := teamDocument{Team: t.Name, Revision: t.Revision, Removed: t.Removed, Revoked: denyList(t.Revoked)}
	for _, s := range t.Settings {
		outside := t.outside[rule(placement.KeyOf(s.Key))]
		switch v := s.Value.(type) {
		case *placementv1.Setting_Issuer:
			doc.Issuers = append(doc.Issuers, v.Issuer)
		case *placementv1.Setting_Identity:
			id := v.Identity
			doc.Certificates, doc.Tokens, doc.Oidc, doc.Anonymous = id.Certificates, id.Tokens, id.Oidc, id.Anonymous
			for _, g := range id.Grants {
				doc.Grants = append(doc.Grants, &grantDocument{g.Prefix, g.Verbs, t.outside[grantRule(g.GetPrefix())]})
			}
		case *placementv1.Setting_Quota:
			q := v.Quota
			d := &quotaDocument{
				Rate: q.Rate, Burst: q.Burst, Sessions: q.Sessions, Holds: q.Holds, Waiters: q.Waiters,
				MaxTTL: (*millis)(q.MaxTtlMs), MaxMinHold: (*millis)(q.MaxMinHoldMs), Outside: outside,
			}
			*d.subjects()[q.Scope], doc.Quotas = &q.Pattern, append(doc.Quotas, d)
		case *placementv1.Setting_Limit:
			doc.Limits = append(doc.Limits, &limitDocument{v.Limit.Pattern, new(permits(v.Limit.Permits)), outside})
		case *placementv1.Setting_Pin:
			p := v.Pin
			doc.Pins = append(doc.Pins, &pinDocument{
				&p.Prefix, p.Region, placement.GoalName(p.SurvivesRegion), p.Fallbacks, p.Automatic, outside,
			})
		case *placementv1.Setting_Listed:
			doc.StrictOnly = append(doc.StrictOnly, &patternDocument{s.Key.Name, outside})
		}
	}
	return doc
}

// YAML returns the text of the file.
func (t *Team) YAML() (string, error) { return encode(t.Document()) }
