package teamfile

import (
	"errors"
	"fmt"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/limit"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/proto/textfile"
)

// This file reads and describes the limits of counted locks.

type limitDocument struct {
	Name    string   `json:"name"`
	Limit   *permits `json:"limit"`
	Outside bool     `json:"outside,omitempty"`
}

// permits is the value of a limit.
type permits uint32

func (p *permits) UnmarshalText(text []byte) (err error) {
	*(*uint32)(p), err = ParseLimit(string(text))
	return err
}

// ParseLimit parses the value of a limit. Its error is the predicate of a sentence.
func ParseLimit(text string) (uint32, error) {
	n, err := textfile.Uint(text, 32)
	if err != nil || limit.PermitsRule(int64(n)) != "" {
		return 0, fmt.Errorf("%s, got %.40q", limit.PermitsRule(-1), text)
	}
	return uint32(n), nil
}

// CheckLimitPattern validates the pattern of a new limit, and rejects a pattern that was probably meant differently.
func CheckLimitPattern(pattern string) error {
	if err := CheckPattern(pattern); err != nil {
		return err
	}
	return placement.CheckLimit(pattern, 0)
}

func (d *limitDocument) setting() (*placementv1.Setting, error) {
	switch {
	case d.Name == "":
		return nil, errors.New("name must be set, to a lock's name or a pattern such as export/*")
	case d.Limit == nil:
		return nil, errors.New("limit must be set; 0 pauses the matching locks")
	}
	s := placement.SettingOf(&placementv1.Limit{Pattern: d.Name, Permits: uint32(*d.Limit)})
	return s, CheckLimitPattern(d.Name)
}

func describePermits(l *placementv1.Limit) string {
	text := fmt.Sprint(l.Permits)
	if l.Permits == 0 {
		text += ", paused"
	}
	if l.Forced {
		text += ", set with the verb force"
	}
	return text
}

// inactiveLimits maps the pattern of each forced limit that does not apply to the pattern that covers it.
func inactiveLimits(m *placementv1.Map) map[string]string {
	inactive := map[string]string{}
	for _, s := range placement.ListLimits(m) {
		if s.CoveredBy != "" {
			inactive[s.Limit.Pattern] = s.CoveredBy
		}
	}
	return inactive
}

// LimitWarnings describes the forced limits that stop or start to apply because the limit of a team changes. The
// differences of a change do not show those effects.
func LimitWarnings(before, after *placementv1.Map) (warnings []string) {
	inactive := inactiveLimits(before)
	for _, s := range placement.ListLimits(after) {
		switch l, was := s.Limit, inactive[s.Limit.Pattern]; {
		case was == "" && s.CoveredBy != "":
			warnings = append(warnings, fmt.Sprintf("the limit %d of %q will not apply, because it was set with the "+
				"verb force and a team has the limit %q", l.Permits, l.Pattern, s.CoveredBy))
		case was != "" && s.CoveredBy == "" && l.Forced:
			warnings = append(warnings, fmt.Sprintf("the limit %d of %q, which was set with the verb force, will "+
				"apply again", l.Permits, l.Pattern))
		}
	}
	return warnings
}
