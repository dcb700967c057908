package teamfile

import (
	"fmt"
	"slices"
	"strings"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
)

// ReachWarnings describes the new rules among the differences that match no identity, or that govern another identity
// or locks on which their team has no grant. m is the map after the change.
func ReachWarnings(m *placementv1.Map, differences []placement.Difference) (warnings []string) {
	identities := m.GetSettings().GetPolicy().GetIdentities()
	byName := map[string]*placementv1.Identity{}
	for _, id := range identities {
		byName[id.Name] = id
	}
	for _, d := range differences {
		if d.Old != nil || d.New == nil || len(identities) == 0 {
			continue
		}
		own := byName[d.Team]
		restricted := own != nil && !Administers(own)
		literal, _, wildcard := strings.Cut(d.Key.Name, "*")
		switch d.Key.Kind {
		case placement.KindClientQuota:
			matches := func(id *placementv1.Identity) bool {
				return id.Name == literal || wildcard && strings.HasPrefix(id.Name, literal)
			}
			matchesOther := func(id *placementv1.Identity) bool { return id != own && matches(id) }
			if !slices.ContainsFunc(identities, matches) {
				warnings = append(warnings, fmt.Sprintf("the %v matches no identity of the policy", d.Key))
			} else if restricted && slices.ContainsFunc(identities, matchesOther) {
				warnings = append(warnings, fmt.Sprintf("the %v of the team %s limits another identity", d.Key, d.Team))
			}
		case placement.KindNameQuota, placement.KindPrefixQuota, placement.KindPin, placement.KindStrictOnly:
			covers := func(g *placementv1.Grant) bool { return strings.HasPrefix(literal, g.GetPrefix()) }
			if restricted && !slices.ContainsFunc(own.Grants, covers) {
				warnings = append(warnings,
					fmt.Sprintf("the %v covers locks on which the team %s has no grant", d.Key, d.Team))
			}
		default:
		}
	}
	return warnings
}
