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
	// Prune removes the teams' settings that no file names. Otherwise they stay, and keep their owner.
	Prune bool
	// All declares that the files describe all teams.
	All bool
	// Revision, if it is set, applies to the teams whose files have none.
	Revision Revision
}

// A Plan makes a cluster match a set of team files.
type Plan struct {
	// Groups are in the order in which they can be applied. The edits of a group belong in one request.
	Groups [][]*placementv1.SettingEdit
	// Unpruned are the teams and settings that Options.Prune would remove.
	Unpruned []placement.Key
}

// planner has the cluster's settings, and the teams that the files give them to.
type planner struct {
	Options
	Plan
	settings        map[placement.Key]*placementv1.Setting
	owners, claimed map[placement.Key]string
}

// NewPlan compares the teams with m. The edits of a team are stale if one of its settings has changed after the team's
// revision, or without a revision after m.
func NewPlan(m *placementv1.Map, teams []*Team, o Options) (Plan, error) {
	p := planner{
		Options: o, settings: placement.IndexSettings(m), owners: placement.Owners(m),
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
		names, edits[t.Name] = append(names, t.Name), p.update(t, cmp.Or(t.Revision.Generation, seen))
	}
	for _, t := range m.Teams {
		switch {
		case !o.All || edits[t.Name] != nil:
		case o.Prune:
			names, edits[t.Name] = append(names, t.Name), p.remove(t, seen)
		default:
			p.Unpruned = append(p.Unpruned, teamKey(t.Name))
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
					"that team, and apply both files together; if that team has no file any more, apply all files "+
					"with --all --prune", t.File, placement.KeyOf(s.Key), owner)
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
	slices.SortStableFunc(p.Groups, func(a, b []*placementv1.SettingEdit) int { return rank(a) - rank(b) })
	return p.Plan, nil
}

// Removal returns the edits that remove a team with its settings, or nil if m has no such team.
func Removal(m *placementv1.Map, name string) []*placementv1.SettingEdit {
	p := planner{settings: placement.IndexSettings(m)}
	if t := p.settings[teamKey(name)].GetTeam(); t != nil {
		return p.remove(t, m.Generation)
	}
	return nil
}

// update returns an edit for each of the team's settings. Those that already match are checked, so that concurrent
// runs cannot mix two versions of a file.
func (p *planner) update(t *Team, seen uint64) (edits []*placementv1.SettingEdit) {
	record := &placementv1.Team{Name: t.Name}
	for _, s := range t.Settings {
		edits, record.Keys = append(edits, p.edit(s, seen)), append(record.Keys, s.Key)
	}
	for _, k := range p.unnamed(p.settings[teamKey(t.Name)].GetTeam()) {
		if p.Prune {
			edits = append(edits, p.edit(placement.Absent(k), seen))
		} else {
			p.Unpruned, record.Keys = append(p.Unpruned, k), append(record.Keys, k.Proto())
		}
	}
	return append(edits, p.edit(placement.SettingOf(record), seen))
}

func (p *planner) remove(t *placementv1.Team, seen uint64) (edits []*placementv1.SettingEdit) {
	for _, k := range append(p.unnamed(t), teamKey(t.Name)) {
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
// first policy must have its author as an admin.
func rank(group []*placementv1.SettingEdit) int {
	r := 0
	for _, e := range group {
		switch s := e.Setting; {
		case e.CheckOnly:
		case s.GetIssuer() != nil || Administers(s.GetIdentity()):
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

// FromCluster returns the file of a team of m, or nil. For an identity without a team, it returns the file that would
// adopt the identity.
func FromCluster(m *placementv1.Map, name string) *Team {
	settings := placement.IndexSettings(m)
	t := &Team{Name: name, Revision: NewRevision(m.ClusterId, placement.Revision(m))}
	record := settings[teamKey(name)].GetTeam()
	for _, k := range record.GetKeys() {
		if s := settings[placement.KeyOf(k)]; s != nil {
			t.Settings = append(t.Settings, s)
		}
	}
	if record != nil {
		return t
	}
	if s := settings[placement.Key{Kind: placement.KindIdentity, Name: name}]; s != nil {
		t.Settings = append(t.Settings, s)
		return t
	}
	return nil
}
