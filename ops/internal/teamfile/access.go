package teamfile

import (
	"fmt"
	"slices"
	"strings"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/policy"
	"github.com/mortise-lock/mortise/placement"
)

// This file describes the effects of a change on access that its differences do not show.

// Some lists the first few names.
func Some(names []string) string {
	const shown = 5
	return andMore(names[:min(shown, len(names))], max(0, len(names)-shown))
}

func andMore(names []string, more int) string {
	if more == 0 {
		return strings.Join(names, ", ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(names, ", "), more)
}

// compiled returns the policy of a valid document, which may be nil.
func compiled(doc *placementv1.Policy) *policy.Policy {
	p, err := policy.Compile(doc)
	if err != nil {
		return new(policy.Policy)
	}
	return p
}

// DescribeShifts names the clients that gain or lose an identity's grants because they also match another identity.
// Either policy may be nil.
func DescribeShifts(before, after *placementv1.Policy) (lines []string) {
	if before == after {
		return nil
	}
	shifts, bySANs := policy.Shifts(compiled(before), compiled(after))
	settings := placement.IndexSettings(withPolicy(after))
	for _, s := range shifts {
		id, effect := settings[identityKey(s.Identity)].GetIdentity(), "will not have"
		if s.Gains {
			effect = "gains"
		}
		var clients, grants []string
		for _, c := range id.Oidc {
			clients = append(clients, describeClaim(c))
		}
		for _, san := range id.Certificates {
			clients = append(clients, "certificate "+san)
		}
		for _, g := range id.Grants {
			grants = append(grants, fmt.Sprintf("%s on %q", strings.Join(g.Verbs, "+"), g.GetPrefix()))
		}
		lines = append(lines, fmt.Sprintf("a client of %s (%s) that also matches an earlier identity (%s) %s %s",
			s.Identity, Some(clients), andMore(s.Others, s.More), effect, Some(grants)))
	}
	if bySANs != nil {
		lines = append(lines, "a certificate with the names of several identities gains the grants of those among "+
			strings.Join(bySANs, ", "))
	}
	return lines
}

// DescribeDowngrade names everything that the export before has and after, its placement.Downgrade, lacks.
func DescribeDowngrade(before, after *placementv1.ClusterExport) (lines []string) {
	if after.Settings.GetLimits() == nil {
		for _, l := range before.Settings.GetLimits().GetLimits() {
			lines = append(lines, fmt.Sprintf("the limit of %q, %d, is lost", l.Pattern, l.Permits))
		}
	}
	old, next := before.Settings.GetPolicy(), after.Settings.GetPolicy()
	if after.ClusterVersion >= placement.UnionVersion {
		return lines
	}
	for _, id := range compiled(old).Identities() {
		if id.Allows(policy.Review, "") {
			lines = append(lines, fmt.Sprintf("the verb review of %s is lost", id.Name))
		}
	}
	lines = append(lines, DescribeShifts(old, next)...)
	// Shifts reports certificates with several SANs only as gains, so the policies are compared in reverse.
	if _, bySANs := policy.Shifts(compiled(next), compiled(old)); bySANs != nil {
		lines = append(lines, "a certificate with the names of several identities keeps only the grants of the first, "+
			"and can lose those of "+strings.Join(bySANs, ", "))
	}
	return lines
}

// PolicyDrift describes the access in m that neither the teams' files nor the policy file determines. The policy file
// may be nil. Files without an admin of the cluster are then taken to rely on a policy file that is kept elsewhere.
func PolicyDrift(m *placementv1.Map, teams []*Team, file *Policy) []string {
	if file != nil {
		differences, err := file.Differences(m)
		if err != nil {
			return []string{"the policy file differs: " + err.Error()}
		}
		if len(differences) == 0 {
			return nil
		}
		return []string{"mortise policy apply would change the policy:\n" +
			strings.TrimSpace(Describe(differences).Text())}
	}
	unowned := Unowned(m)
	if unowned != nil && slices.ContainsFunc(teams, func(t *Team) bool { return Administers(t.identity()) }) {
		return []string{fmt.Sprintf("these identities are in no file: %s; give them team files, remove them with "+
			"mortise team rm, or pass their policy file with --policy", Some(unowned))}
	}
	return orderDrift(m.Settings.GetPolicy())
}

// Unowned returns the identities of m that have no team.
func Unowned(m *placementv1.Map) (names []string) {
	owners := placement.Owners(m)
	for _, id := range m.Settings.GetPolicy().GetIdentities() {
		if owners[identityKey(id.Name)] == "" {
			names = append(names, id.Name)
		}
	}
	return names
}

// orderDrift describes the teams whose access depends on their place in a policy, which may be nil. A team file has no
// place, so a cluster that gets the files anew puts those teams after the other identities.
func orderDrift(doc *placementv1.Policy) (lines []string) {
	if len(doc.GetTeams()) == 0 || len(doc.Teams) == len(doc.Identities) {
		return nil
	}
	anew := &placementv1.Policy{Issuers: doc.Issuers, Teams: doc.Teams}
	for _, teams := range []bool{false, true} {
		for _, id := range doc.Identities {
			if _, isTeam := slices.BinarySearch(doc.Teams, id.Name); isTeam == teams {
				anew.Identities = append(anew.Identities, id)
			}
		}
	}
	shifts, _ := policy.Shifts(compiled(doc), compiled(anew))
	for _, s := range shifts {
		lines = append(lines, fmt.Sprintf("the team %s precedes identities that have no team (%s), and would lose "+
			"their common clients if it were added anew; give those identities team files, or pass --policy",
			s.Identity, andMore(s.Others, s.More)))
	}
	return lines
}

// A Loss is what a change takes from an identity.
type Loss struct {
	Identity string
	// Removed is set if the identity ceases to exist, and Credential if one of its credentials stops working or expires
	// sooner.
	Removed, Credential bool
	// Acquire has the prefixes on which the identity loses that verb.
	Acquire []string
}

// Losses compares two policies, either of which may be nil. It cannot attribute a revoked key or claim.
func Losses(before, after *placementv1.Policy) (losses []Loss) {
	if before == after {
		return nil
	}
	old, next := compiled(before), compiled(after)
	earlier, settings := placement.IndexSettings(withPolicy(before)), placement.IndexSettings(withPolicy(after))
	var sans []string // newly revoked
	for _, san := range after.GetRevoked().GetCertificates() {
		if earlier[placement.Key{Kind: placement.KindRevokedCertificate, Name: san}] == nil {
			sans = append(sans, san)
		}
	}
	for _, id := range before.GetIdentities() {
		now := settings[identityKey(id.Name)].GetIdentity()
		if now == nil {
			losses = append(losses, Loss{Identity: id.Name, Removed: true})
			continue
		}
		l := Loss{Identity: id.Name}
		l.Credential = id.Anonymous && !now.Anonymous || losesToken(id, old, next) || losesSAN(id, now, sans) ||
			slices.ContainsFunc(id.Oidc, func(c *placementv1.ClaimMatch) bool {
				k := placement.Key{Kind: placement.KindIssuer, Name: c.Issuer}
				was, is := earlier[k].GetIssuer(), settings[k].GetIssuer()
				return was.GetUrl() != is.GetUrl() || was.GetAudience() != is.GetAudience() || !hasClaim(now, c)
			})
		for _, prefix := range old.ByName(id.Name).Prefixes(policy.Acquire, "") {
			if !next.ByName(id.Name).Allows(policy.Acquire, prefix) {
				l.Acquire = append(l.Acquire, prefix)
			}
		}
		if l.Credential || l.Acquire != nil {
			losses = append(losses, l)
		}
	}
	return losses
}

func losesToken(id *placementv1.Identity, before, after *policy.Policy) bool {
	return slices.ContainsFunc(id.Tokens, func(t *placementv1.StaticToken) bool {
		hash, _ := policy.ParseHash(t.Hash)
		_, expired := before.ByToken(hash)
		owner, expires := after.ByToken(hash)
		sooner := !expires.IsZero() && (expired.IsZero() || expires.Before(expired))
		return !before.Revoked().Token(hash) &&
			(owner == nil || owner.Name != id.Name || sooner || after.Revoked().Token(hash))
	})
}

func losesSAN(id, now *placementv1.Identity, revoked []string) bool {
	return slices.ContainsFunc(id.Certificates, func(san string) bool {
		return !slices.ContainsFunc(now.Certificates, func(p string) bool { return includes(p, san) }) ||
			slices.ContainsFunc(revoked, func(p string) bool { return includes(p, san) || includes(san, p) })
	})
}

func hasClaim(id *placementv1.Identity, c *placementv1.ClaimMatch) bool {
	return slices.ContainsFunc(id.Oidc, func(o *placementv1.ClaimMatch) bool {
		return o.Issuer == c.Issuer && claimOf(o) == claimOf(c) && includes(o.Value, c.Value)
	})
}

// includes reports whether a pattern of SANs or claims matches all values of another pattern.
func includes(pattern, other string) bool {
	prefix, wildcard := strings.CutSuffix(pattern, "*")
	return pattern == other || wildcard && strings.HasPrefix(other, prefix)
}
