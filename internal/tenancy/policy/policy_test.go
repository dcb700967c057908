package policy

import (
	"slices"
	"strings"
	"testing"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"google.golang.org/protobuf/encoding/prototext"
)

func parse(t *testing.T, text string) *placementv1.Policy {
	t.Helper()
	doc := new(placementv1.Policy)
	if err := prototext.Unmarshal([]byte(text), doc); err != nil {
		t.Fatal(err)
	}
	return doc
}

func compile(t *testing.T, text string) *Policy {
	t.Helper()
	p, err := Compile(parse(t, text))
	if err != nil {
		t.Fatal(err)
	}
	return p
}

const issuer = `issuers {name: "corp" url: "https://id.example.org" audience: "mortise"} `

func TestCompileRejects(t *testing.T) {
	token := `tokens {hash: "` + HashToken("t").String() + `"`
	identity := func(fields string) string { return `identities {name: "a" ` + fields + `} ` }
	for _, c := range []struct{ doc, want string }{
		{issuer, "identities must have at least one"},
		{`identities {name: "a b"}`, "identities[0].name must be 1 to 64"},
		{`identities {name: "superuser"}`, "not reserved"},
		{identity("") + identity(""), "identities[1].name must be unique"},
		{identity(`grants {verbs: "read"}`), "identities[a].grants[0].prefix must be set"},
		{identity(`grants {prefix: "a/*" verbs: "read"}`), `write "a/" instead`},
		{identity(`grants {prefix: "a/"}`), "verbs must have at least one"},
		{identity(`grants {prefix: "a/" verbs: "release"}`), "verbs must be among"},
		{identity(`certificates: "*"`), "certificates[0]"},
		{identity(`certificates: "*.example.org"`), "certificates[0]"},
		{identity(`certificates: "spiffe://example.org/pay*"`), "certificates[0]"},
		{identity(`certificates: "spiffe:///*"`), "certificates[0]"},
		{identity(`tokens {hash: "secret"}`), "tokens[0].hash must be"},
		{identity(token + `} ` + token + `}`), "tokens[1].hash must be unique"},
		{identity(token + ` expires: "soon"}`), "expires must be a time"},
		{identity(`oidc {issuer: "corp" value: "x"}`), "oidc[0].issuer"},
		{issuer + identity(`oidc {issuer: "corp"}`), "oidc[0].value"},
		{identity("anonymous: true") + `identities {name: "b" anonymous: true}`, "at most one identity"},
		{`revoked {}`, "identities must have at least one"},
		{`revoked {keys: "secret"}`, "revoked.keys[0] must be"},
		{`revoked {tokens: "secret"}`, "revoked.tokens[0].hash must be"},
		{`revoked {oidc {issuer: "corp" value: "x"}}`, "revoked.oidc[0].issuer"},
		{issuer + issuer + identity(""), "issuers[1].name and url must be unique"},
		{strings.Replace(issuer, "https", "http", 1) + identity(""), "issuers[0].url"},
		{strings.Replace(issuer, "mortise", "", 1) + identity(""), "issuers[0].audience"},
	} {
		_, err := Compile(parse(t, c.doc))
		if err == nil || !strings.Contains(err.Error(), c.want) || strings.Contains(err.Error(), "secret") {
			t.Errorf("%s: got %v, want %q", c.doc, err, c.want)
		}
	}
}

func nameOf(id *Identity) string {
	if id == nil {
		return ""
	}
	return id.Name
}

func TestCredentials(t *testing.T) {
	p := compile(t, issuer+`
		identities {name: "a" certificates: ["spiffe://td/a/*", "a.example.org"]
			oidc {issuer: "corp" value: "sa:a:*"} oidc {issuer: "corp" claim: "email" value: "a@example.org"}}
		identities {name: "b" certificates: "spiffe://td/*" oidc {issuer: "corp" claim: "groups" value: "b"}}`)
	for sans, want := range map[string]string{
		"spiffe://td/a/x": "a", "spiffe://td/ab": "b", "spiffe://td.evil/a/x": "", "x.a.example.org": "",
		"spiffe://td/b a.example.org": "a", "": "",
	} {
		if id, _ := p.ByCertificate(strings.Fields(sans)); nameOf(id) != want {
			t.Errorf("SANs %q: identity %q, want %q", sans, nameOf(id), want)
		}
	}
	for _, c := range []struct {
		issuer string
		claims map[string]any
		want   string
	}{
		{"corp", map[string]any{"sub": "sa:a:x", "groups": []any{"b"}}, "a"},
		{"corp", map[string]any{"sub": "x", "groups": []any{1.0, "b"}}, "b"},
		{"other", map[string]any{"sub": "sa:a:x"}, ""},
		{"corp", map[string]any{"sub": "b"}, ""},
		{"corp", map[string]any{"email": "a@example.org"}, ""},
		{"corp", map[string]any{"email": "a@example.org", "email_verified": []any{true}}, ""},
		{"corp", map[string]any{"email": "a@example.org", "email_verified": true}, "a"},
	} {
		if got := nameOf(p.ByClaims(c.issuer, c.claims)); got != c.want {
			t.Errorf("%s %v: identity %q, want %q", c.issuer, c.claims, got, c.want)
		}
	}
}

func TestGrants(t *testing.T) {
	id := compile(t, `identities {name: "a" withdrawn: "old/"
		grants {prefix: "b/x/" verbs: "read"} grants {prefix: "c/" verbs: "read"} grants {prefix: "b/" verbs: "read"}
		grants {prefix: "a/" verbs: "acquire"}}`).ByName("a")
	for name, want := range map[string]Verb{"a/1": Acquire | Release, "b/": Read, "old/1": Release, "a": 0, "": 0} {
		for v := Acquire; v <= Release; v <<= 1 {
			if id.Allows(v, name) != (want&v != 0) {
				t.Errorf("Allows(%d, %q) = %v", v, name, id.Allows(v, name))
			}
		}
	}
	for under, want := range map[string][]string{"": {"b/", "c/"}, "b": {"b/"}, "b/y": {"b/y"}, "a/": nil} {
		if got := id.Prefixes(Read, under); !slices.Equal(got, want) {
			t.Errorf("Prefixes(%q) = %q, want %q", under, got, want)
		}
	}
}

func TestRecordWithdrawals(t *testing.T) {
	var previous *placementv1.Policy
	for _, step := range []struct{ prefix, want string }{
		{"a/", ""}, {"b/", "a/"}, {"b/", "a/"}, {"b/x/", "b/ a/"}, {"a/", "b/x/ b/"}, {"", ""},
	} {
		next := parse(t, `identities {name: "a" withdrawn: "forged/"
			grants {verbs: "acquire" prefix: "`+step.prefix+`"}}`)
		RecordWithdrawals(previous, next)
		if got := strings.Join(next.Identities[0].Withdrawn, " "); got != step.want {
			t.Errorf("after granting %q: withdrawn %q, want %q", step.prefix, got, step.want)
		}
		previous = next
	}
}

func TestRevokedClaims(t *testing.T) {
	r := compile(t, issuer+`revoked {oidc {issuer: "corp" value: "alice"} oidc {issuer: "corp" claim: "email" `+
		`value: "bob@example.org"} oidc {issuer: "corp" claim: "groups" value: "former-*"}}`).Revoked()
	for _, claims := range []map[string]any{
		{"sub": "alice"}, {"email": "bob@example.org"}, {"groups": []any{"staff", "former-staff"}},
	} {
		if !r.Claims("corp", claims) || r.Claims("other", claims) {
			t.Errorf("%v must be revoked, at its issuer only", claims)
		}
	}
	if r.Claims("corp", map[string]any{"sub": "alice2", "name": "alice"}) {
		t.Error("another subject is revoked")
	}
}

func TestRemainingSuperusers(t *testing.T) {
	hash := HashToken("t").String()
	superusers, err := Superusers([]string{"admin", "spiffe://td/ops/*", hash})
	if err != nil {
		t.Fatal(err)
	}
	const other, both = `identities {name: "other"} `, `verbs: ["read", "admin"]`
	doc := func(credential, verbs string) string {
		return other + `identities {name: "a" ` + credential + ` grants {prefix: "" ` + verbs + `}}`
	}
	admin, token := `certificates: "admin"`, `tokens {hash: "`+hash+`"}`
	for _, c := range []struct{ previous, next, want string }{
		{doc(admin, both), other, "admin"},
		{doc(admin, both), doc(admin, `verbs: "read"`), "admin"},
		{doc(admin, `verbs: "read"`), doc(admin, both), ""},
		{doc(admin, both), other + `revoked {certificates: "admin"}`, ""},
		{doc(`certificates: "tenant"`, both), other, ""},
		{doc(`certificates: "spiffe://td/ops/a"`, both), other, "spiffe://td/ops/a"},
		{doc(`certificates: "spiffe://td/*"`, both), other, "spiffe://td/ops/*"},
		{doc(token, both), other, hash},
		{doc(token, both), other + `revoked {tokens: "` + hash + `"}`, ""},
	} {
		got := RemainingSuperusers(superusers, compile(t, c.previous), compile(t, c.next))
		if strings.Join(got, " ") != c.want {
			t.Errorf("from %s to %s: got %q, want %q", c.previous, c.next, got, c.want)
		}
	}
}
