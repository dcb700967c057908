package teamfile

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
)

// A Diff describes a change of the settings in statements of one line each.
type Diff struct {
	Added, Removed []string
	text           []string
}

// Describe returns the statements that hold only before the differences, and those that hold only after them.
func Describe(differences []placement.Difference) Diff {
	// A setting that appears or disappears implies its owner.
	implied := map[placement.Key]bool{}
	for _, d := range differences {
		implied[d.Key] = d.Old == nil || d.New == nil
	}
	var diff Diff
	reordered := false
	for _, d := range differences {
		before, after := statements(d.Old, implied), statements(d.New, implied)
		removed, added := without(before, after), without(after, before)
		switch {
		case d.Old == nil || d.New == nil || d.Key.Kind == placement.KindTeam:
		case placement.SameSetting(d.Old, d.New):
			reordered = true
		case len(removed)+len(added) == 0:
			added = []string{d.Key.String() + ": the same rules in another form"}
		}
		diff.add(removed, added)
	}
	if reordered {
		diff.add(nil, []string{"a new order of identities"})
	}
	if len(differences) > 0 && diff.text == nil {
		diff.add([]string{"a team's claim to a setting that no longer exists"}, nil)
	}
	return diff
}

func (d *Diff) add(removed, added []string) {
	d.Removed, d.Added = append(d.Removed, removed...), append(d.Added, added...)
	for _, line := range removed {
		d.text = append(d.text, "- "+line+"\n")
	}
	for _, line := range added {
		d.text = append(d.text, "+ "+line+"\n")
	}
}

// Text returns the statements by setting, each after a minus or a plus.
func (d Diff) Text() string { return strings.Join(d.text, "") }

func without(lines, others []string) []string {
	skip := make(map[string]bool, len(others))
	for _, line := range others {
		skip[line] = true
	}
	return slices.DeleteFunc(slices.Clone(lines), func(line string) bool { return skip[line] })
}

// statements describes a setting, which may be nil. For a team, it omits the keys in implied.
func statements(s *placementv1.Setting, implied map[placement.Key]bool) (lines []string) {
	switch v := s.GetValue().(type) {
	case *placementv1.Setting_Team:
		lines = append(lines, "team "+v.Team.Name)
		for _, key := range v.Team.Keys {
			if k := placement.KeyOf(key); !implied[k] {
				lines = append(lines, fmt.Sprintf("team %s owns the %v", v.Team.Name, k))
			}
		}
	case *placementv1.Setting_Issuer:
		i := v.Issuer
		lines = append(lines, fmt.Sprintf("issuer %s: %s with audience %q", i.Name, i.Url, i.Audience))
		if sum := sha256.Sum256([]byte(i.Ca)); i.Ca != "" {
			lines = append(lines, fmt.Sprintf("issuer %s: CA with SHA-256 %x", i.Name, sum[:6]))
		}
	case *placementv1.Setting_Identity:
		lines = credentials(v.Identity)
		for _, g := range v.Identity.Grants {
			for _, verb := range g.Verbs {
				lines = append(lines, fmt.Sprintf("%s: %s on %q", v.Identity.Name, verb, g.GetPrefix()))
			}
		}
		if lines == nil {
			lines = []string{v.Identity.Name + ": no credentials or grants"}
		}
	case *placementv1.Setting_Quota:
		lines = []string{fmt.Sprintf("%v: %s", placement.KeyOf(s.Key), describeLimits(v.Quota))}
	case *placementv1.Setting_Limit:
		lines = []string{fmt.Sprintf("%v: %s", placement.KeyOf(s.Key), describePermits(v.Limit))}
	case *placementv1.Setting_Pin:
		lines = []string{fmt.Sprintf("%v: %s", placement.KeyOf(s.Key), describePin(v.Pin))}
	case *placementv1.Setting_Claim:
		lines = []string{"revoked " + describeClaim(v.Claim)}
	case *placementv1.Setting_Listed:
		line := placement.KeyOf(s.Key).String()
		if kind, revoked := revokedKinds[s.Key.Kind]; revoked {
			line = "revoked " + kind + " " + s.Key.Name // unlike the key's text, it has the whole hash
		}
		lines = []string{line}
	}
	return lines
}

var revokedKinds = map[placementv1.SettingKind]string{
	placement.KindRevokedKey: "key", placement.KindRevokedCertificate: "certificate",
	placement.KindRevokedToken: "token",
}

// NewCredentials describes the credentials that a difference adds to an identity.
func NewCredentials(d placement.Difference) []string {
	return without(credentials(d.New.GetIdentity()), credentials(d.Old.GetIdentity()))
}

func credentials(id *placementv1.Identity) (lines []string) {
	add := func(format string, args ...any) { lines = append(lines, id.Name+": "+fmt.Sprintf(format, args...)) }
	for _, san := range id.GetCertificates() {
		add("certificate %s", san)
	}
	for _, t := range id.GetTokens() {
		add("token %s, expiry %s", t.Hash, cmp.Or(t.Expires, "none"))
	}
	for _, c := range id.GetOidc() {
		add("%s", describeClaim(c))
	}
	if id.GetAnonymous() {
		add("any client without a credential")
	}
	return lines
}

func describeClaim(c *placementv1.ClaimMatch) string {
	return fmt.Sprintf("JWT of %s with %s %q", c.Issuer, claimOf(c), c.Value)
}

func claimOf(c *placementv1.ClaimMatch) string { return cmp.Or(c.Claim, "sub") }

func describeLimits(q *placementv1.Quota) string {
	var limits []string
	add := func(name string, limit *uint32, isDuration bool) {
		switch {
		case limit == nil:
		case *limit == 0:
			limits = append(limits, name+" unlimited")
		case isDuration:
			limits = append(limits, fmt.Sprint(name, " ", time.Duration(*limit)*time.Millisecond))
		default:
			limits = append(limits, fmt.Sprint(name, " ", *limit))
		}
	}
	add("rate", q.Rate, false)
	add("burst", q.Burst, false)
	add("sessions", q.Sessions, false)
	add("holds", q.Holds, false)
	add("waiters", q.Waiters, false)
	add("max_ttl", q.MaxTtlMs, true)
	add("max_min_hold", q.MaxMinHoldMs, true)
	return strings.Join(limits, ", ")
}

func describePin(p *placementv1.Pin) string {
	text := "region " + p.Region + ", survive " + placement.GoalName(p.SurvivesRegion)
	if len(p.Fallbacks) > 0 {
		text += ", fallbacks " + strings.Join(p.Fallbacks, " ")
	}
	if p.Automatic {
		text += ", automatic"
	}
	return text
}
