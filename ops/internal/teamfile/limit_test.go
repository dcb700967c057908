package teamfile

import (
	"strings"
	"testing"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
)

func TestInvalidLimits(t *testing.T) {
	for text, want := range map[string]string{
		"{name: a/x, limit: -1}":                       `must be 0 to 1048576, got "-1"`,
		"{name: a/x, limit: 1048577}":                  "must be 0 to 1048576",
		"{name: a/x, limit: 2.5}":                      "must be 0 to 1048576",
		"{name: a/x}":                                  "limit must be set",
		"{limit: 1}":                                   "name must be set",
		"{name: a/, limit: 1}":                         `write "a/*"`,
		"{name: 'a/*/x', limit: 1}":                    "a single * at the end",
		"{name: a/x, limit: 1}, {name: a/x, limit: 2}": "repeats",
	} {
		_, err := ParseTeam("a.yaml", []byte("{team: a, limits: ["+text+"]}"))
		wantError(t, text, err, want)
	}
}

// A file that had the inactive limit would make that limit apply.
func TestExportOmitsInactiveLimit(t *testing.T) {
	team := mustParseTeam(t, "{team: a, limits: [{name: 'a/*', limit: 0}]}")
	forced := &placementv1.Limit{Pattern: "a/x", Permits: 9, Forced: true}
	before := &placementv1.Map{Settings: &placementv1.Settings{
		Limits: &placementv1.Limits{Limits: []*placementv1.Limit{team.Settings[0].GetLimit(), forced}},
	}}
	after := &placementv1.Map{
		Settings: before.Settings,
		Teams:    []*placementv1.Team{{Name: "a", Keys: []*placementv1.SettingKey{team.Settings[0].Key}}},
	}
	teams, left := Export(after)
	text, err := teams[0].YAML()
	if err != nil || left != nil {
		t.Fatal(err, left)
	}
	if got := mustParseTeam(t, text).Settings; len(got) != 1 || !placement.SameSetting(got[0], team.Settings[0]) {
		t.Errorf("the export is:\n%s", text)
	}
	got := strings.Join(append(LimitWarnings(before, after), LimitWarnings(after, before)...), "\n")
	if strings.Count(got, `"a/x"`) != 2 || !strings.Contains(got, "not apply") || !strings.HasSuffix(got, "again") {
		t.Errorf("the warnings are:\n%s", got)
	}
}
