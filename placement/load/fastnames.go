package load

import (
	"cmp"
	"maps"
	"slices"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

// MaxHotNames bounds the hot locks of one tier that the placement driver lists.
const MaxHotNames = 1000

// Hottest sorts names by descending rate and returns up to n of them.
func Hottest(names []*placementv1.NameLoad, n int) []*placementv1.NameLoad {
	slices.SortFunc(names, func(a, b *placementv1.NameLoad) int {
		return cmp.Or(cmp.Compare(b.Rate, a.Rate), cmp.Compare(a.Name, b.Name))
	})
	return names[:min(n, len(names))]
}

// SumFastNames combines the reports of different gateways, which may be nil, into one with up to n names. It shares no
// memory with them.
func SumFastNames(reports []*nodev1.FastNames, n int) *nodev1.FastNames {
	// Each report contributes its MaxUnlistedRate to the rate and the error of a name that it does not list. That sum
	// is added to all names at the end, so a listed name first subtracts its own report's part.
	unlisted, byName := 0.0, map[string]*placementv1.NameLoad{}
	for _, r := range reports {
		unlisted += r.GetMaxUnlistedRate()
		for _, x := range r.GetNames() {
			if byName[x.Name] == nil {
				byName[x.Name] = &placementv1.NameLoad{Name: x.Name}
			}
			byName[x.Name].Rate += x.Rate - r.MaxUnlistedRate
			byName[x.Name].ErrorBound += x.ErrorBound - r.MaxUnlistedRate
		}
	}
	sum := &nodev1.FastNames{Names: Hottest(slices.Collect(maps.Values(byName)), n+1), MaxUnlistedRate: unlisted}
	for _, x := range sum.Names {
		x.Rate, x.ErrorBound = x.Rate+unlisted, max(0, x.ErrorBound+unlisted)
	}
	if len(sum.Names) > n {
		sum.Names, sum.MaxUnlistedRate = sum.Names[:n], max(unlisted, sum.Names[n].Rate)
	}
	return sum
}
