package policy

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

func scanCertificates(identities []*placementv1.Identity, sans []string) (identity, san string) {
	for _, id := range identities {
		for _, pattern := range id.Certificates {
			for _, san := range sans {
				if matches(pattern, san) {
					return id.Name, san
				}
			}
		}
	}
	return "", ""
}

func scanClaims(identities []*placementv1.Identity, issuer string, claims map[string]any, emailCounts bool) string {
	for _, id := range identities {
		for _, c := range id.Oidc {
			claim := cmp.Or(c.Claim, "sub")
			values, _ := claims[claim].([]any)
			matched := slices.ContainsFunc(append(slices.Clip(values), claims[claim]), func(v any) bool {
				s, ok := v.(string)
				return ok && matches(c.Value, s)
			})
			if matched && c.Issuer == issuer && (claim != "email" || emailCounts) {
				return id.Name
			}
		}
	}
	return ""
}

func TestMatchesAgreeWithScan(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	for range 500 {
		doc := parse(t, issuer+`issuers {name: "other" url: "https://other.example.org" audience: "mortise"}`)
		for i := range 1 + r.IntN(20) {
			doc.Identities = append(doc.Identities, randomIdentity(r, fmt.Sprint(i)))
		}
		revoked := []*placementv1.Identity{randomIdentity(r, "revoked")}
		doc.Revoked = &placementv1.Revoked{Certificates: revoked[0].Certificates, Oidc: revoked[0].Oidc}
		p, err := Compile(doc)
		if err != nil {
			t.Fatal(err)
		}
		for range 40 {
			var sans []string
			for range r.IntN(4) {
				sans = append(sans, "s://d"+randomWord(r)+pick(r, "", "/", "/a", "/*"))
			}
			want, wantSAN := scanCertificates(doc.Identities, sans)
			if id, san := p.ByCertificate(sans); nameOf(id) != want || san != wantSAN {
				t.Fatalf("%q under %v: got %q by %q, want %q by %q", sans, doc, nameOf(id), san, want, wantSAN)
			}
			if want, _ := scanCertificates(revoked, sans); p.Revoked().Names(sans) != (want != "") {
				t.Fatalf("%q under %v: revoked must be %t", sans, doc, want != "")
			}

			claims := map[string]any{"email_verified": pick[any](r, true, false, "true"), "": "s://d"}
			for _, claim := range []string{"sub", "email", "groups"} {
				claims[claim] = pick[any](r, nil, 1.0, randomWord(r), []any{randomWord(r), 1.0, randomWord(r)})
			}
			from := pick(r, "corp", "other", "")
			want = scanClaims(doc.Identities, from, claims, claims["email_verified"] == true)
			if got := nameOf(p.ByClaims(from, claims)); got != want {
				t.Fatalf("%v of %q under %v: got %q, want %q", claims, from, doc, got, want)
			}
			if want := scanClaims(revoked, from, claims, true) != ""; p.Revoked().Claims(from, claims) != want {
				t.Fatalf("%v of %q under %v: revoked must be %t", claims, from, doc, want)
			}
		}
	}
}
