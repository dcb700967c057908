package teamfile

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/policy"
	"github.com/mortise-lock/mortise/placement"
)

// This file decides whether a team's rules stay within the team's own names.
//
// A team's own names are those below TEAM/, and those of its other grants unless another team acquires there too. A
// team without grants has the names of its other rules instead. A rule for any other name must be marked as outside.
// The file of an admin of the cluster may govern all names.

// A rule is the key of a quota, a limit, a pin or a strict-only pattern, or the result of grantRule.
type rule placement.Key

func grantRule(prefix string) rule { return rule{Kind: placement.KindIdentity, Name: prefix} }

func (r rule) isGrant() bool { return r.Kind == placement.KindIdentity }

func (r rule) String() string {
	if r.isGrant() {
		return fmt.Sprintf("grant on %q", r.Name)
	}
	return placement.Key(r).String()
}

// literal returns the start of all names that the rule covers, and whether the rule covers only that name.
func (r rule) literal() (text string, exact bool) {
	if r.isGrant() || r.Kind == placement.KindPin || r.Kind == placement.KindPrefixQuota {
		return r.Name, false
	}
	text, _, wildcard := strings.Cut(r.Name, "*")
	return text, !wildcard
}

// identity returns the team's identity, or nil.
func (t *Team) identity() *placementv1.Identity {
	for _, s := range t.Settings {
		if id := s.GetIdentity(); id != nil {
			return id
		}
	}
	return nil
}

// rules returns the team's rules, starting with the grants.
func (t *Team) rules() (rules []rule) {
	for _, g := range t.identity().GetGrants() {
		rules = append(rules, grantRule(g.GetPrefix()))
	}
	for _, s := range t.Settings {
		if k := placement.KeyOf(s.Key); k.Kind != placement.KindIdentity && k.Kind != placement.KindIssuer {
			rules = append(rules, rule(k))
		}
	}
	return rules
}

func (t *Team) isHome(name string) bool { return strings.HasPrefix(name, t.Name+"/") }

// ownPrefixes returns the prefixes that the team keeps from other teams.
func (t *Team) ownPrefixes() (prefixes []string) {
	grants := t.identity().GetGrants()
	for _, g := range grants {
		if slices.Contains(g.Verbs, policy.Acquire.String()) && !t.outside[grantRule(g.GetPrefix())] {
			prefixes = append(prefixes, g.GetPrefix())
		}
	}
	for _, r := range t.rules() {
		if text, exact := r.literal(); grants == nil && !exact && !t.outside[r] && r.Kind != placement.KindClientQuota {
			prefixes = append(prefixes, text)
		}
	}
	admin := Administers(t.identity())
	return slices.DeleteFunc(prefixes, func(p string) bool { return p == "" || admin && !t.isHome(p) })
}

// A claim is a prefix of a team's own names.
type claim struct{ prefix, team string }

// claims finds the teams whose names a rule covers.
type claims struct {
	sorted []claim
	teams  []string // sorted
}

// newClaims indexes the names of teams. The cluster does not store which rules of the others are outside, so only their
// names below TEAM/ count.
func newClaims(teams, others []*Team) *claims {
	c := new(claims)
	for i, t := range slices.Concat(teams, others) {
		if !t.Removed {
			c.teams = append(c.teams, t.Name)
		}
		for _, prefix := range t.ownPrefixes() {
			if i < len(teams) || t.isHome(prefix) {
				c.sorted = append(c.sorted, claim{prefix, t.Name})
			}
		}
	}
	slices.Sort(c.teams)
	slices.SortFunc(c.sorted, func(a, b claim) int {
		return cmp.Or(strings.Compare(a.prefix, b.prefix), strings.Compare(a.team, b.team))
	})
	return c
}

// from returns the claims whose prefix is not less than text.
func (c *claims) from(text string) []claim {
	i, _ := slices.BinarySearchFunc(c.sorted, text, func(c claim, text string) int {
		return strings.Compare(c.prefix, text)
	})
	return c.sorted[i:]
}

// overlapping returns a claim of another team that shares a name with the rule.
func (c *claims) overlapping(team string, r rule) (_ claim, found bool) {
	text, exact := r.literal()
	for n := 1; n <= len(text); n++ {
		for _, o := range c.from(text[:n]) {
			if o.prefix != text[:n] && (exact || n < len(text) || !strings.HasPrefix(o.prefix, text)) {
				break
			}
			if o.team != team {
				return o, true
			}
		}
	}
	return claim{}, false
}

// reach says how a rule leaves its team's own names, or returns "".
func (c *claims) reach(t *Team, r rule) string {
	text, exact := r.literal()
	switch {
	case r.Kind == placement.KindClientQuota:
		return c.reachOfClientQuota(t, text, exact)
	case text == "":
		return "covers the names of all teams"
	case t.isHome(text):
		return ""
	}
	if o, found := c.overlapping(t.Name, r); found {
		return fmt.Sprintf("covers names under %q, which the team %s has", o.prefix, o.team)
	}
	grants := t.identity().GetGrants()
	covers := func(g *placementv1.Grant) bool {
		return strings.HasPrefix(text, g.GetPrefix()) && !t.outside[grantRule(g.GetPrefix())]
	}
	if grants != nil && !slices.ContainsFunc(grants, covers) {
		return "covers names that are not the team's own"
	}
	return ""
}

// reachOfClientQuota allows a team without an identity any client name that is not another team's.
func (c *claims) reachOfClientQuota(t *Team, text string, exact bool) string {
	matches := func(name string) bool { return name == text || !exact && strings.HasPrefix(name, text) }
	if text == "" {
		return "limits the clients of all teams"
	}
	i, _ := slices.BinarySearch(c.teams, text)
	for _, name := range c.teams[i:min(i+2, len(c.teams))] {
		if name != t.Name && matches(name) {
			return "limits the clients of the team " + name
		}
	}
	if t.identity() != nil && !matches(t.Name) {
		return "limits another identity than " + t.Name
	}
	return ""
}

// checkReach returns an error for each rule of the teams that leaves its team's names without saying so. others are the
// further teams and identities of the cluster.
func checkReach(teams, others []*Team) error {
	c := newClaims(teams, others)
	var errs []error
	for _, t := range teams {
		if Administers(t.identity()) {
			continue
		}
		for _, r := range slices.Compact(t.rules()) {
			if t.outside[r] {
				continue
			}
			if how := c.reach(t, r); how != "" {
				if len(errs) == maxErrors {
					return errors.Join(append(errs, errors.New("the remaining rules were not checked"))...)
				}
				errs = append(errs, fmt.Errorf("%s: the %v %s; if that is meant, %s", t.File, r, how, r.remedy()))
			}
		}
	}
	return errors.Join(errs...)
}

func (r rule) remedy() string {
	if r.Kind == placement.KindStrictOnly {
		return fmt.Sprintf("write {pattern: %q, outside: true}", r.Name)
	}
	return "add outside: true to it"
}

// markOutside marks the rules that checkReach would report.
func markOutside(teams []*Team) {
	c := newClaims(teams, nil)
	for _, t := range teams {
		for _, r := range t.rules() {
			t.outside[r] = !Administers(t.identity()) && c.reach(t, r) != ""
		}
	}
}

// openPrefixes describes the grants that will also cover the names of a later team.
func (t *Team) openPrefixes() (warnings []string) {
	for _, g := range t.identity().GetGrants() {
		p := g.GetPrefix()
		last, _ := utf8.DecodeLastRuneInString(p)
		if (unicode.IsLetter(last) || unicode.IsDigit(last)) && !t.isHome(p) && !t.outside[grantRule(p)] {
			warnings = append(warnings, fmt.Sprintf("the %v also covers names such as %q; write %q, or add "+
				"outside: true", grantRule(p), p+"2/x", p+"/"))
		}
	}
	return warnings
}

// ReachWarnings describes the differences that make an admin, that limit no identity, that revoke a key in the file of
// a team that is no admin, or that give a team names on which another identity has a grant. m is the map after the
// change. The last kind is no error, because the other identity's file may say that its grant is outside.
func ReachWarnings(m *placementv1.Map, differences []placement.Difference, teams []*Team) (warnings []string) {
	identities := m.GetSettings().GetPolicy().GetIdentities()
	byName := map[string]*Team{}
	revokers := map[placement.Key]*Team{}
	for _, t := range teams {
		byName[t.Name] = t
		for _, s := range t.Revoked {
			if s.Key.Kind == placement.KindRevokedKey && !Administers(t.identity()) {
				revokers[placement.KeyOf(s.Key)] = t
			}
		}
	}
	others := newClaims(othersIn(m, teams), nil)
	for _, d := range differences {
		if t := revokers[d.Key]; t != nil {
			warnings = append(warnings, fmt.Sprintf("%s: the %v can be any client's, because a hash does not show "+
				"its owner; check that the key is of the team %s", t.File, d.Key, t.Name))
		}
		id := d.New.GetIdentity()
		if Administers(id) && !Administers(d.Old.GetIdentity()) && d.Team != "" {
			warnings = append(warnings, fmt.Sprintf("the team %s becomes an admin of the cluster", d.Team))
		}
		if t := byName[id.GetName()]; t != nil && !Administers(id) {
			warnings = append(warnings, others.sharedGrants(t, d.Old.GetIdentity())...)
		}
		text, exact := rule(d.Key).literal()
		matches := func(id *placementv1.Identity) bool {
			return id.Name == text || !exact && strings.HasPrefix(id.Name, text)
		}
		if d.Key.Kind == placement.KindClientQuota && d.Old == nil && len(identities) > 0 &&
			!slices.ContainsFunc(identities, matches) {
			warnings = append(warnings, fmt.Sprintf("the %v matches no identity of the policy", d.Key))
		}
	}
	return warnings
}

// sharedGrants describes the grants of a team that overlap a claim, and that its earlier identity lacks.
func (c *claims) sharedGrants(t *Team, earlier *placementv1.Identity) (warnings []string) {
	for _, g := range t.identity().GetGrants() {
		r := grantRule(g.GetPrefix())
		had := slices.ContainsFunc(earlier.GetGrants(),
			func(g *placementv1.Grant) bool { return g.GetPrefix() == r.Name })
		if o, found := c.overlapping(t.Name, r); found && !had && !t.outside[r] {
			warnings = append(warnings, fmt.Sprintf("%s: the %v covers names under %q, which the identity %s acquires",
				t.File, r, o.prefix, o.team))
		}
	}
	return warnings
}
