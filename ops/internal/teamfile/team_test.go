package teamfile

import (
	"encoding/json"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"google.golang.org/protobuf/proto"
)

func mustParseTeam(t *testing.T, text string) *Team {
	t.Helper()
	team, err := ParseTeam("f", []byte(text))
	if err != nil {
		t.Fatalf("%v:\n%s", err, text)
	}
	return team
}

func sameTeam(a, b *Team) bool {
	return a.Name == b.Name && maps.Equal(a.outside, b.outside) && slices.EqualFunc(
		slices.Concat(a.Settings, a.Revoked), slices.Concat(b.Settings, b.Revoked),
		func(x, y *placementv1.Setting) bool { return proto.Equal(x, y) })
}

// The team of the guide is valid, and survives team show in both formats.
func TestDocumentedTeam(t *testing.T) {
	team := mustParseTeam(t, documented(t, "teams.md"))
	if len(team.Settings) != 7 || team.Settings[2].GetQuota().GetMaxTtlMs() != 60_000 {
		t.Fatalf("got %v", team.Settings)
	}
	asYAML, err := team.YAML()
	if err != nil {
		t.Fatal(err)
	}
	asJSON, err := json.MarshalIndent(team.Document(), "", "\t")
	if err != nil {
		t.Fatal(err)
	}
	for _, text := range []string{asYAML, string(asJSON)} {
		if !sameTeam(mustParseTeam(t, text), team) {
			t.Errorf("the output of team show differs:\n%s", text)
		}
	}
}

func TestTeamVariations(t *testing.T) {
	clean := documented(t, "teams.md")
	want := mustParseTeam(t, clean)
	for _, c := range [][2]string{
		{"\n", "\r\n"}, {"rate: 5000", "rate: 05000"}, {"rate: 5000", "rate: '5_000'"}, {"1m}", "60 s}"},
		{"max_ttl", "max-ttl"}, {"strict_only", "Strict-Only"}, {"[us]", "[us], survive: Zone, automatic: no"},
		{"region: eu", "region: ' eu '"},
	} {
		text := strings.ReplaceAll(clean, c[0], c[1])
		if got := mustParseTeam(t, text); text == clean || !sameTeam(got, want) {
			t.Errorf("%q: got %v", c, got.Settings)
		}
	}
}

func TestParseTeamRejects(t *testing.T) {
	for _, c := range [][2]string{
		{"strict_only: [billing/]", `f:2: strict_only[0]: pattern "billing/" is not a prefix`},
		{"strict_only: [a, a]", "f:2: strict_only[1] repeats"},
		{"strict_only: a/*", "f:2: strict_only must be a list"},
		{"strict_only: [“a/*”]", "curly quote"},
		{"strict_only: [a]\n```", "line 3 is a Markdown fence"},
		{"<<<<<<< HEAD\nanonymous: true", "line 2 starts a merge conflict"},
		{"grants:\u00a0[]\nanonymous: true", "line 2 has a no-break space"},
		{"strict_only: [*]", "in quotes"},
		{"pins: [{prefix: 'ledger/*', region: eu}]", `"ledger/" covers`},
		{"pins: [{region: eu}]", "prefix must be set"},
		{"pins: [{prefix: a/, region: eu, survive: always}]", "zone or region"},
		{"quotas:", "f:2: quotas has no value"},
		{"quotas: [{name: a/, rate: 1}]", `write "a/*"`},
		{"quotas: [{prefix: 'a/*', rate: 1}]", "must not contain *"},
		{"quotas: [{client: a, prefix: a/, rate: 1}]", "exactly one of"},
		{"quotas: [{client: a}]", "at least one limit"},
		{"quotas: [{client: a, rate: 5,000}]", `unknown key "000"`},
		{"quotas: [{client: a, rate: -1}]", "f:2: rate must be"},
		{"quotas: [{client: a, max_ttl: 60}]", "f:2: max_ttl must"},
		{"grants:\n- {prefix: 'a/ ', verbs: [read]}", "f:3: grants[0].prefix"},
		{"grants:\n- {prefix: a/, verbs: [write]}", "f:3: grants[0].verbs must be"},
		{"oidc: [{issuer: 'https://id.example.org', value: a}]", "oidc[0].issuer must be the name"},
		{"revoked: {tokens: [abc]}", "f:2: revoked.tokens[0].hash must be"},
		{"revoked: {oidc: [{issuer: 'https://id.example.org', value: a}]}", "revoked.oidc[0].issuer must be the name"},
		{"grants:\n- prefix: !billing/\n  verbs: [read]", "f:3: YAML reads a value that starts with ! as a tag"},
		{"grants:\n- prefix: ! billing/\n  verbs: [read]", "f:3: YAML reads a value that starts with ! as a tag"},
		{"grants:\n- prefix: !!str\n  verbs: [read]", "f:3: YAML reads a value that starts with ! as a tag"},
		{"grants:\n- prefix: >\n  verbs: [read]", "f:3: YAML reads | and > as the start of a text"},
		{"grants: [{prefix: !billing/, verbs: [read]}]", "in quotes"},
		{"grants: [{verbs: [read], prefix: !billing/}]", "in quotes"},
		{"pins:\n- prefix: !a/\n  region: eu", "as a tag"},
		{"tokens:\n- hash: " + hash + "\n  expires: !2030-01-31", "as a tag"},
		{"grants: [{prefix: a/, verbs: [review]}]", `review only on the prefix ""`},
		{"Team: b", "f:2: team is already set on line 1"},
		{"---\nteam: b", "one YAML document"},
		{"certificates: [" + strings.Repeat("abcdefgh,", 20_000) + "]", "at most 126 KiB"},
	} {
		_, err := ParseTeam("f", []byte("team: a\n"+c[0]))
		wantError(t, c[0], err, c[1])
	}
	for _, text := range []string{"strict_only: [a]", "team: a b", "team: superuser"} {
		_, err := ParseTeam("f", []byte(text))
		wantError(t, text, err, " team must be")
	}
}

func TestErrorsOmitTokens(t *testing.T) {
	const token = "mortise_abcdefghijklmnopqrstuvwxyz234567"
	for _, text := range []string{
		token, "team: a\ntokens: [" + token + "]", "team: a\ntokens: [{hash: " + token + "}]",
		"team: a\ncertificates: [" + token + "]", "team: a\nrevoked: {certificates: [" + token + "]}",
		"team: a\noidc: [{issuer: corp, value: " + token + "}]",
	} {
		if _, err := ParseTeam("f", []byte(text)); err == nil || strings.Contains(err.Error(), token) {
			t.Errorf("%q: got %v", text, err)
		}
	}
}

func TestLoad(t *testing.T) {
	dir := t.TempDir()
	write := func(name, text string) string {
		path := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	write("README.md", "not a team")
	write(".github/ci.yml", "not a team")
	_, err := Load([]string{dir}, nil)
	wantError(t, dir, err, "contains no file")

	a := write("a.yaml", "\ufeffteam: a\ncertificates: [a]\nstrict_only: [a/*]\ntokens: [{hash: '"+hash+"'}]")
	write("sub/b.JSON", `{"team": "b"}`)
	link := filepath.Join(t.TempDir(), "link")
	if err := os.Symlink(dir, link); err != nil {
		t.Fatal(err)
	}
	for _, paths := range [][]string{{dir, a, "-"}, {link, "-"}} {
		if teams, err := Load(paths, strings.NewReader("team: c")); err != nil || len(teams) != 3 {
			t.Errorf("%v: got %v, %v", paths, teams, err)
		}
	}
	for text, want := range map[string]string{
		"team: a":                                   "is also in " + a,
		"team: c\ncertificates: [a]":                "overlaps",
		"team: c\nstrict_only: [a/*]":               "is also in " + a,
		"team: c\ntokens: [{hash: '" + hash + "'}]": "a has it too",
		strings.Repeat("#", 1<<20+1):                "larger than the limit",
	} {
		write("c.yml", text)
		_, err := Load([]string{dir}, nil)
		wantError(t, text, err, want)
	}
	for _, name := range []string{"c", "d"} {
		write(name+".yml", "team: "+name+" #"+strings.Repeat(",", 300_000))
	}
	_, err = Load([]string{dir}, nil)
	wantError(t, dir, err, "values in total")
}
