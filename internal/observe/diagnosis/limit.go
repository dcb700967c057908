package diagnosis

import (
	"fmt"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// DescribeLimit states the limit of a counted lock, its origin and its use. It returns "" for a lock that is neither in
// use as a counted lock nor matched by a setting.
func DescribeLimit(l *lockv1.DescribeResponse) string {
	s, inUse := l.LimitSetting, l.Mode == lockv1.Mode_MODE_COUNTED
	var text string
	switch {
	case s == nil && !inUse:
		return ""
	case s == nil && l.Limit == 0:
		text = "no limit, because its setting was removed"
	case s == nil:
		text = fmt.Sprintf("limit %d, not from a setting", l.Limit)
	default:
		owner := ""
		if s.Team != "" { // an admin may have overridden the value in the team's file
			owner = ", which team " + s.Team + " owns"
		}
		text = fmt.Sprintf("limit %d, from the setting %s%s", s.Limit, s.Pattern, owner)
		if inUse && l.Limit != s.Limit {
			text += fmt.Sprintf(" (about to replace %d)", l.Limit)
		}
	}
	text += fmt.Sprintf("; permits in use: %d; waiters: %d", l.PermitsHeld, l.Waiters)
	if s != nil && s.Limit == 0 {
		text += "; paused until that limit is raised"
	}
	if l.OverriddenLimit != 0 {
		text += fmt.Sprintf("; a caller has passed the limit %d, which the setting overrides", l.OverriddenLimit)
	}
	return text
}
