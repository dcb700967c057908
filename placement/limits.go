package placement

import (
	"slices"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/limit"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// ActiveLimits returns the limits of m that apply to locks, with their teams. It omits a forced limit that a team's
// limit covers, so the team's file decides whichever of the two was set first. m must have its teams.
func ActiveLimits(m *placementv1.Map) []*lockv1.LimitSetting {
	all := m.GetSettings().GetLimits().GetLimits()
	if len(all) == 0 {
		return nil
	}
	owners := Owners(m)
	var active, ofTeams, forced []*lockv1.LimitSetting
	for _, l := range all {
		s := &lockv1.LimitSetting{Pattern: l.Pattern, Limit: l.Permits, Team: owners[Key{KindLimit, l.Pattern}]}
		switch {
		case s.Team != "":
			ofTeams = append(ofTeams, s)
		case l.Forced:
			forced = append(forced, s)
		default:
			active = append(active, s)
		}
	}
	teams := limit.NewTable(ofTeams)
	forced = slices.DeleteFunc(forced, func(s *lockv1.LimitSetting) bool { return teams.Covering(s.Pattern) != nil })
	return slices.Concat(ofTeams, active, forced)
}
