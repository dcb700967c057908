package teamfile

import (
	"os"
	"runtime"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
)

const hash = "sha256:6b86b273ff34fce19d6b804eff5a3f5747ada4eaa22f1d49c01e52ddb7875b4b"

// documented returns the first YAML block of an operator's guide.
func documented(t *testing.T, guide string) string {
	t.Helper()
	content, err := os.ReadFile("../../../docs/operate/" + guide)
	if err != nil {
		t.Fatal(err)
	}
	_, text, _ := strings.Cut(string(content), "```yaml\n")
	text, _, _ = strings.Cut(text, "```")
	return text
}

func mustParsePolicy(t *testing.T, text string) Policy {
	t.Helper()
	p, err := ParsePolicy("f", []byte(text))
	if err != nil {
		t.Fatalf("%v:\n%s", err, text)
	}
	return p
}

func wantError(t *testing.T, input string, err error, want string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("%.200q: got %.300v, want %q", input, err, want)
	}
}

func TestParsePolicyRejects(t *testing.T) {
	expires := func(text string) string {
		return "identities: [{name: a, tokens: [{hash: '" + hash + "', expires: '" + text + "'}]}]"
	}
	for _, c := range [][2]string{
		{"", "the file is empty"},
		{"identities: []", "identities must have at least one entry"},
		{"identities:\n- name: a\n  grant: []", `f:3: unknown key "grant"`},
		{"identities: [null]", "identities[0].name must be"},
		{"identities: [{name: a}]\n---\nx: 1\n", "f:3: the file must contain one YAML document"},
		{"identities: [{name: a}]\n...\nrevoked: {}\n", "document"},
		{"identities: [{name: a}]\n---\n[\n", "line 3"},
		{"identities: [{name: a, grants: [null]}]", "prefix must be set"},
		{"identities: [{name: a, grants: [{prefix: , verbs: [read]}]}]", "prefix must be set"},
		{"identities:\n- name: a.b\n  grants:\n  - {prefix: a, verbs: [write]}", "f:4: identities[a.b].grants[0]"},
		{"identities:\n\t- name: a", "not tabs"},
		{"identities: [{name: caf\xe9}]", "UTF-8"},
		{"issuers: [&c {<<: *c}]", "including those of aliases"},
		{"revoked: {keys: [&a " + strings.Repeat("a", 1<<20) + strings.Repeat(", *a", 8) + "]}", "those of aliases"},
		{"revision: soon\nidentities: [{name: a}]", "f:1: revision must be"},
		{expires("01/02/2030"), "starts with the year"},
		{expires("2030-01-31 12:00"), "no time zone"},
	} {
		_, err := ParsePolicy("f", []byte(c[0]))
		wantError(t, c[0], err, c[1])
	}
}

// The policy of the guide is valid, and survives policy show and policy apply.
func TestDocumentedPolicy(t *testing.T) {
	p := mustParsePolicy(t, documented(t, "access.md"))
	p.Identities[0].Name, p.Revision = "007", Revision{"12345678", 41} // the name must stay a string
	shown, err := p.YAML()
	if err != nil {
		t.Fatal(err)
	}
	if again := mustParsePolicy(t, shown); !proto.Equal(again.Policy, p.Policy) || again.Revision != p.Revision {
		t.Errorf("the output of policy show differs:\n%s", shown)
	}
}

func TestPolicyVariations(t *testing.T) {
	clean := documented(t, "access.md")
	want := mustParsePolicy(t, clean)
	const expiry = "2030-01-31T00:00:00Z"
	for _, c := range [][]string{
		{"\n", "\r\n"}, {"acquire", "Acquire"}, {"read,", "' read ',"}, {hash, strings.ToUpper(hash)},
		{"grants", "Grants"}, {expiry, "2030-01-31t00:00z"},
		{expiry, "2030-01-31"}, {expiry, "2030/1/31"}, {expiry, "2030-01-31 00:00:00 UTC"},
		{expiry, "2030-01-31 00:00:00 +0000"}, {"issuers:", "---\nissuers:"}, {"[acquire]}\n", "[acquire]}\n---\n"},
		{"[acquire]}\n", "[acquire]}\n...\n"}, {"[admin]", "[' admin ']"}, {"issuers:", "revoked: null\nissuers:"},
		{"{prefix: ledger/,", "&l {prefix: ledger/,", "{prefix: export/,", "{<<: *l, prefix: export/,"},
	} {
		text := strings.NewReplacer(c...).Replace(clean)
		if got := mustParsePolicy(t, text); text == clean || !proto.Equal(got.Policy, want.Policy) {
			t.Errorf("%q: got %v", c, got.Policy)
		}
	}
}

// A released policy file stays valid, so its doubtful rules are only warnings.
func TestPolicyWarnings(t *testing.T) {
	now := time.Date(2031, 1, 1, 0, 0, 0, 0, time.UTC)
	for fields, want := range map[string]string{
		"tokens: [{hash: '" + hash + "', expires: 2030-01-31}]":      "expired",
		"certificates: [“api”]":                                      "not ASCII",
		"certificates: [Api.Example.org]":                            "upper-case",
		"certificates: ['spiffe://example.org/a/']":                  "matches only itself",
		"anonymous: yes, grants: [{prefix: 'a/*/b', verbs: [read]}]": "not a pattern",
		"anonymous: yes, grants: [{prefix: ' a/', verbs: [read]}]":   "space",
		"grants: [{prefix: a/, verbs: [read]}]":                      "no client gets its grants",
	} {
		got := mustParsePolicy(t, "identities: [{name: a, "+fields+"}]").Warnings(now)
		if len(got) != 1 || !strings.Contains(got[0], want) {
			t.Errorf("%s: got %q, want %q", fields, got, want)
		}
	}
}

// The texts that cost the parser most are rejected within half of 512 MiB, even without garbage collection.
func TestMemoryAtTheLimits(t *testing.T) {
	for _, c := range []struct {
		start, unit, end string
		n                int
	}{
		{"identities: [", "a,", "]", MaxPolicyBytes/2 - 10},
		{"identities: [", "{},", "]", maxValues - 10},
		{"identities: [{", "a,", "}]", maxValues - 10},
		{"identities:\n", "-\n", "", maxValues - 10},
		{"", "?\n", "", maxValues - 10},
		{"", "#\n", "", MaxPolicyBytes / 2},
		{"", "#\n\n", "a", MaxPolicyBytes / 3},
		{"", "{", "", MaxPolicyBytes},
	} {
		text := []byte(c.start + strings.Repeat(c.unit, c.n) + c.end)
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		_, err := ParsePolicy("f", text)
		runtime.ReadMemStats(&after)
		allocated := (after.TotalAlloc - before.TotalAlloc) >> 20
		t.Logf("%d times %q: %d MiB, %.80v", c.n, c.unit, allocated, err)
		if err == nil || allocated > 256 {
			t.Errorf("%d times %q: allocated %d MiB, error %.200v", c.n, c.unit, allocated, err)
		}
	}
}
