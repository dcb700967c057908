package placement

import (
	"slices"
	"strings"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/limit"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// ActiveLimits returns the limits of m that apply to locks, sorted by pattern. It omits a forced limit that a team's
// limit covers, so the team's file decides whichever of the two was set first. m must have its teams.
func ActiveLimits(m *placementv1.Map) []*lockv1.LimitSetting {
	var active []*lockv1.LimitSetting
	for _, s := range ListLimits(m) {
		if s.CoveredBy == "" {
			l := s.Limit
			active = append(active, &lockv1.LimitSetting{Pattern: l.Pattern, Limit: l.Permits, Team: s.Team})
		}
	}
	return active
}

// ListLimits returns all limits of m, sorted by pattern. m must have its teams. The result shares memory with m.
func ListLimits(m *placementv1.Map) (list []*placementv1.LimitStatus) {
	all := m.GetSettings().GetLimits().GetLimits()
	if len(all) == 0 {
		return nil
	}
	owners := Owners(m)
	teams := teamLimits(m, owners)
	for _, l := range slices.SortedFunc(slices.Values(all), compareLimits) {
		s := &placementv1.LimitStatus{Limit: l, Team: owners[Key{KindLimit, l.Pattern}]}
		if l.Forced && s.Team == "" {
			s.CoveredBy = teams.Covering(l.Pattern).GetPattern()
		}
		list = append(list, s)
	}
	return list
}

// teamLimits indexes the limits that have an owner.
func teamLimits(m *placementv1.Map, owners map[Key]string) *limit.Table {
	var list []*lockv1.LimitSetting
	for _, l := range m.GetSettings().GetLimits().GetLimits() {
		if team := owners[Key{KindLimit, l.Pattern}]; team != "" {
			list = append(list, &lockv1.LimitSetting{Pattern: l.Pattern, Limit: l.Permits, Team: team})
		}
	}
	return limit.NewTable(list)
}

func compareLimits(a, b *placementv1.Limit) int { return strings.Compare(a.Pattern, b.Pattern) }

// markLimits maintains Map.limits_generation. m must have its new generation.
func (m *mutableMap) markLimits(old *placementv1.Map) {
	if m.Settings.GetLimits() == old.Settings.GetLimits() && slices.Equal(m.Teams, old.Teams) {
		return
	}
	if !slices.EqualFunc(ActiveLimits(old), ActiveLimits(m.Map), func(a, b *lockv1.LimitSetting) bool {
		return a.Pattern == b.Pattern && a.Limit == b.Limit && a.Team == b.Team
	}) {
		m.LimitsGeneration = m.Generation
	}
}
