package teamfile

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

func parseAll(t *testing.T, texts ...string) (teams []*Team) {
	t.Helper()
	for _, text := range texts {
		teams = append(teams, mustParseTeam(t, text))
	}
	return teams
}

func TestReach(t *testing.T) {
	others := []string{
		"{team: team10, certificates: [t], grants: [{prefix: team10/, verbs: [acquire]}]}",
		"{team: finance, certificates: [f], grants: [{prefix: ledger/, verbs: [acquire]}]}",
		"{team: audit, certificates: [a], grants: [{prefix: ledger/, verbs: [acquire], outside: true}]}",
		`{team: platform, certificates: [p], grants: [{prefix: "", verbs: [admin, acquire]}],
		  quotas: [{client: "f*", rate: 9}], pins: [{prefix: "", region: eu}]}`,
	}
	const own = "certificates: [x], grants: [{prefix: team1/, verbs: [acquire]}, {prefix: jobs/, verbs: [acquire]}], "
	for text, want := range map[string]string{
		own + "quotas: [{client: team1, rate: 1}, {prefix: jobs/a/, holds: 1}, {name: team1/*, rate: 1}]": "",

		own + "quotas: [{prefix: ledger/, holds: 1}]":    "which the team finance has",
		own + "quotas: [{prefix: team, holds: 1}]":       "which the team team10 has",
		own + "quotas: [{name: ledger/7, rate: 1}]":      "which the team finance has",
		own + "quotas: [{name: '*', rate: 1}]":           "names of all teams",
		own + "quotas: [{prefix: unused/, holds: 1}]":    "not the team's own",
		own + "quotas: [{client: '*', sessions: 1}]":     "clients of all teams",
		own + "quotas: [{client: 'team1*', rate: 1}]":    "clients of the team team10",
		own + "quotas: [{client: stranger, rate: 1}]":    "another identity",
		own + "pins: [{prefix: '', region: us}]":         "is also in",
		own + "pins: [{prefix: ledger/eu/, region: us}]": "which the team finance has",
		own + "limits: [{name: 'ledger/*', limit: 0}]":   "which the team finance has",
		own + "limits: [{name: '*', limit: 9}]":          "names of all teams",
		own + "limits: [{name: 'jobs/*', limit: 9}]":     "",
		own + "strict_only: ['led*']":                    `write {pattern: "led*", outside: true}`,

		own + "strict_only: [{pattern: 'led*', outside: true}]":      "",
		own + "quotas: [{prefix: ledger/, holds: 1, outside: true}]": "",
		own + "limits: [{name: ledger/7, limit: 1, outside: true}]":  "",
		own + "quotas: [{client: finance, rate: 1, outside: true}]":  "",

		"grants: [{prefix: ledger/, verbs: [read]}]":    "which the team finance has",
		"grants: [{prefix: ledger/x/, verbs: [force]}]": "which the team finance has",
		"grants: [{prefix: team1, verbs: [acquire]}]":   "which the team team10 has",
		"grants: [{prefix: '', verbs: [read]}]":         "names of all teams",

		"grants: [{prefix: ledger/, verbs: [read], outside: true}]":                                        "",
		"grants: [{prefix: ledger/, verbs: [read], outside: true}], quotas: [{prefix: ledger/, holds: 1}]": "finance",

		own + "revoked: {certificates: [x, stranger]}": "",
		"revoked: {certificates: [f]}":                 "a credential of the team finance",

		// A team without an identity has the names that it lists.
		"quotas: [{prefix: jobs/, holds: 1}, {client: 'worker-*', rate: 1}]": "",
		"quotas: [{prefix: team10/, holds: 1}]":                              "which the team team10 has",
		"removed: true, grants: [{prefix: ledger/, verbs: [acquire]}]":       "",
	} {
		err := checkTogether(parseAll(t, append(others, "{team: team1, "+text+"}")...))
		if want != "" {
			wantError(t, text, err, want)
		} else if err != nil {
			t.Errorf("%s: %v", text, err)
		}
	}
}

func TestOpenPrefixWarns(t *testing.T) {
	for prefix, warns := range map[string]bool{"team1": true, "team1/": false, "team1/job": false, "cron-": false} {
		team := mustParseTeam(t, "{team: team1, certificates: [a], grants: [{verbs: [read], prefix: "+prefix+"}]}")
		if got := team.Warnings(time.Time{}); len(got) > 0 != warns {
			t.Errorf("%s: got %q", prefix, got)
		}
	}
}

func TestLimitsOfAllFiles(t *testing.T) {
	files := func(n int, name string) (texts []string) {
		for i := range n {
			texts = append(texts, fmt.Sprintf("{team: %s%d, pins: [{prefix: %[1]s%[2]d/, region: eu}]}", name, i))
		}
		return texts
	}
	if err := checkTogether(parseAll(t, files(1023, "t")...)); err != nil {
		t.Error(err)
	}
	wantError(t, "many pins", checkTogether(parseAll(t, files(1024, "t")...)), "at most 1024")
	wantError(t, "long pins", checkTogether(parseAll(t, files(150, strings.Repeat("t", 60))...)), "8192 bytes")
}

func TestTeamsMayShareAGroup(t *testing.T) {
	for value, want := range map[string]string{"sre": "", "sr*": "overlaps"} {
		err := checkTogether(parseAll(t, "{team: a, oidc: [{issuer: corp, claim: groups, value: sre}]}",
			"{team: b, oidc: [{issuer: corp, claim: groups, value: "+value+"}]}"))
		if got := fmt.Sprint(err); (err == nil) != (want == "") || !strings.Contains(got, want) {
			t.Errorf("%s: got %s", value, got)
		}
	}
}
