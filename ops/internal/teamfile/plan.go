package teamfile

import (
	"cmp"
	"fmt"
	"slices"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/policy"
	"github.com/mortise-lock/mortise/placement"
)

// Options are the flags of a run.
type Options struct {
	// Prune removes the quotas, limits, pins, patterns and issuers that their team's file no longer names. Otherwise
	// they stay, and keep their owner.
	Prune bool
	// All declares that the files describe all teams.
	All bool
	// Revision, if it is set, applies to the teams whose files have none.
	Revision Revision
	// Revoked is the deny list of a policy file, whose entries need not be in a team's file. It may be nil.
	Revoked *placementv1.Revoked
}

// A Plan makes a cluster match a set of team files.
type Plan struct {
	// Groups are in the order in which they can be applied. The edits of a group belong in one request.
	Groups [][]*placementv1.SettingEdit
	// Unpruned are the settings that Options.Prune would remove.
	Unpruned []placement.Key
	// Missing are the identities that their team's file omits and, with Options.All, the teams that have no file. They
	// stay, because a file can be absent or cut short by accident.
	Missing []placement.Key
	// Others counts the teams that have no file, if Options.All is not set.
	Others int
	// Drift describes the other differences that the edits leave.
	Drift []string
}

// planner has the cluster's settings, and the teams that the files give them to.
type planner struct {
	Options
	Plan
	m               *placementv1.Map
	settings        map[placement.Key]*placementv1.Setting
	owners, claimed map[placement.Key]string
}

// NewPlan compares the teams with m. The edits of a team are stale if one of its settings has changed after the team's
// revision, or without a revision after m.
func NewPlan(m *placementv1.Map, teams []*Team, o Options) (Plan, error) {
	p := planner{
		Options: o, m: m, settings: placement.IndexSettings(m), owners: placement.Owners(m),
		claimed: map[placement.Key]string{},
	}
	edits := map[string][]*placementv1.SettingEdit{}
	var names []string
	seen := cmp.Or(o.Revision.Generation, m.Generation)
	for _, t := range teams {
		p.claimed[teamKey(t.Name)] = t.Name
		for _, s := range t.Settings {
			p.claimed[placement.KeyOf(s.Key)] = t.Name
		}
	}
	for _, t := range teams {
		names = append(names, t.Name)
		if seen := cmp.Or(t.Revision.Generation, seen); t.Removed {
			edits[t.Name] = p.remove(t.Name, seen)
		} else {
			edits[t.Name] = p.update(t, seen)
		}
	}
	for _, t := range m.Teams {
		switch {
		case edits[t.Name] != nil:
		case o.All:
			p.Missing = append(p.Missing, teamKey(t.Name))
		default:
			p.Others++
		}
	}
	// A setting changes its owner in one request, so the edits of the two teams join one group.
	joined := map[string]string{}
	group := func(team string) string {
		for joined[team] != "" {
			team = joined[team]
		}
		return team
	}
	for _, t := range teams {
		for _, s := range t.Settings {
			owner := p.owners[placement.KeyOf(s.Key)]
			switch from, to := group(owner), group(t.Name); {
			case owner == "" || from == to:
			case edits[from] == nil:
				return Plan{}, fmt.Errorf("%s: the %v belongs to the team %s; to move it, remove it from the file of "+
					"that team, and apply both files together; to remove that team, give it a file with the line "+
					"removed: true", t.File, placement.KeyOf(s.Key), owner)
			default:
				joined[from], edits[to], edits[from] = to, append(edits[to], edits[from]...), nil
			}
		}
	}
	for _, name := range names {
		if slices.ContainsFunc(edits[name], func(e *placementv1.SettingEdit) bool { return !e.CheckOnly }) {
			p.Groups = append(p.Groups, edits[name])
		}
	}
	p.revoke(teams)
	slices.SortStableFunc(p.Groups, func(a, b []*placementv1.SettingEdit) int { return rank(a) - rank(b) })
	return p.Plan, checkReach(teams, othersIn(m, teams))
}

// revoke adds the files' revocations. No other change makes a revocation stale, and no file lifts a revocation.
func (p *planner) revoke(teams []*Team) {
	filed := map[placement.Key]bool{}
	for _, t := range teams {
		for _, s := range t.Revoked {
			if k := placement.KeyOf(s.Key); !filed[k] && p.settings[k] == nil {
				p.Groups = append(p.Groups, []*placementv1.SettingEdit{{Setting: s}})
			}
			filed[placement.KeyOf(s.Key)] = true
		}
	}
	for _, s := range revocationsOf(p.Revoked) {
		filed[placement.KeyOf(s.Key)] = true
	}
	unfiled := slices.DeleteFunc(revocationsOf(p.m.Settings.GetPolicy().GetRevoked()),
		func(s *placementv1.Setting) bool { return filed[placement.KeyOf(s.Key)] })
	if p.All && len(unfiled) > 0 {
		p.Drift = append(p.Drift, "no file has these revocations, so a rebuilt cluster can lack them; add them to a "+
			"team's file:\n"+RevokedLine(unfiled))
	}
}

// Removal returns the edits that remove a team with its settings, or an identity that has no team. It returns nil if m
// has neither.
func Removal(m *placementv1.Map, name string) []*placementv1.SettingEdit {
	p := planner{settings: placement.IndexSettings(m), owners: placement.Owners(m)}
	edits := p.remove(name, m.Generation)
	if !slices.ContainsFunc(edits, func(e *placementv1.SettingEdit) bool { return !e.CheckOnly }) {
		return nil
	}
	return edits
}

// update returns an edit for each of the team's settings. Those that already match are checked, so that concurrent
// runs cannot mix two versions of a file.
func (p *planner) update(t *Team, seen uint64) (edits []*placementv1.SettingEdit) {
	record := &placementv1.Team{Name: t.Name}
	for _, s := range t.Settings {
		edits, record.Keys = append(edits, p.edit(p.unlessOutdated(t, s), seen)), append(record.Keys, s.Key)
	}
	for _, k := range p.unnamed(p.settings[teamKey(t.Name)].GetTeam()) {
		switch {
		case k.Kind == placement.KindIdentity && !t.noIdentity:
			p.Missing, record.Keys = append(p.Missing, k), append(record.Keys, k.Proto())
		case p.Prune:
			edits = append(edits, p.edit(placement.Absent(k), seen))
		default:
			p.Unpruned, record.Keys = append(p.Unpruned, k), append(record.Keys, k.Proto())
		}
	}
	return append(edits, p.edit(placement.SettingOf(record), seen))
}

// unlessOutdated returns s, or the cluster's pin if s is a pin that predates the loss of a region. The loss changes
// the pins of many teams at once, and must not stop their pipelines.
func (p *planner) unlessOutdated(t *Team, s *placementv1.Setting) *placementv1.Setting {
	k := placement.KeyOf(s.Key)
	current := p.settings[k]
	if k.Kind != placement.KindPin || current == nil || placement.SameSetting(current, s) {
		return s
	}
	lost := placement.LostRegionOf(p.m, s.GetPin())
	if lost == "" {
		return s
	}
	p.Drift = append(p.Drift, fmt.Sprintf("%s: the %v names the lost region %s, and stays as it is until the file "+
		"changes: %s", t.File, k, lost, describePin(current.GetPin())))
	return current
}

// remove returns the edits that remove a team, which need not exist, and an identity of that name without a team.
func (p *planner) remove(name string, seen uint64) (edits []*placementv1.SettingEdit) {
	keys := append(p.unnamed(p.settings[teamKey(name)].GetTeam()), teamKey(name))
	if k := identityKey(name); p.owners[k] == "" {
		keys = append(keys, k)
	}
	for _, k := range keys {
		edits = append(edits, p.edit(placement.Absent(k), seen))
	}
	return edits
}

// unnamed returns the settings of a team that no file names. t may be nil. The default pin only loses its owner.
func (p *planner) unnamed(t *placementv1.Team) (keys []placement.Key) {
	for _, key := range t.GetKeys() {
		k := placement.KeyOf(key)
		if p.claimed[k] == "" && p.settings[k] != nil && k != (placement.Key{Kind: placement.KindPin}) {
			keys = append(keys, k)
		}
	}
	return keys
}

func (p *planner) edit(s *placementv1.Setting, seen uint64) *placementv1.SettingEdit {
	k := placement.KeyOf(s.Key)
	if placement.SameSetting(p.settings[k], s) {
		return &placementv1.SettingEdit{Setting: placement.Absent(k), Seen: seen, CheckOnly: true}
	}
	return &placementv1.SettingEdit{Setting: s, Seen: seen}
}

// rank orders the groups of a run that needs several requests. An issuer must exist while identities name it, and the
// first policy must have its author as an admin. A revocation precedes the other identities.
func rank(group []*placementv1.SettingEdit) int {
	r := 0
	for _, e := range group {
		switch s := e.Setting; {
		case e.CheckOnly:
		case s.GetIssuer() != nil || Administers(s.GetIdentity()):
			return -2
		case placement.KeyOf(s.Key).IsRevocation():
			return -1
		case s.Key.Kind == placement.KindIssuer:
			r = 1
		}
	}
	return r
}

// Administers reports whether an identity, which may be nil, is an admin of the cluster.
func Administers(id *placementv1.Identity) bool {
	return slices.ContainsFunc(id.GetGrants(), func(g *placementv1.Grant) bool {
		return g.GetPrefix() == "" && slices.Contains(g.Verbs, policy.Admin.String())
	})
}
