package jwtauth

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/rsa"
	"encoding/base64"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/coreos/go-oidc/v3/oidc"
	"github.com/coreos/go-oidc/v3/oidc/oidctest"
	"github.com/go-jose/go-jose/v4"
	"github.com/go-jose/go-jose/v4/jwt"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

const issuerURL = "https://id.example.org"

// provider is an issuer that is reached without a network, so that tests can use a virtual clock.
type provider struct {
	oidctest.Server
	keySet   string // replaces the keys of Server
	down     bool
	requests int
}

func (p *provider) RoundTrip(r *http.Request) (*http.Response, error) {
	p.requests++
	if p.down {
		return nil, errors.New("connection refused")
	}
	w := httptest.NewRecorder()
	if p.keySet != "" && !strings.Contains(r.URL.Path, "well-known") {
		fmt.Fprint(w, p.keySet)
	} else {
		p.ServeHTTP(w, r)
	}
	return w.Result(), nil
}

func key(id string) ed25519.PrivateKey { return ed25519.NewKeyFromSeed(fmt.Appendf(nil, "%32s", id)) }

func (p *provider) publish(id string) {
	p.PublicKeys = []oidctest.PublicKey{{PublicKey: key(id).Public(), KeyID: id, Algorithm: oidc.EdDSA}}
}

func setUp() (*provider, Verifier) {
	p := new(provider)
	p.SetIssuer(issuerURL)
	p.publish("k1")
	v := Verifier{}.With([]*placementv1.Issuer{{Name: "corp", Url: issuerURL, Audience: "mortise"}})
	v.byURL[issuerURL].client.Transport = guardedTransport{p}
	return p, v
}

func claims(issuer, audience string, validity time.Duration) string {
	return fmt.Sprintf(`{"iss":%q,"aud":%q,"sub":"s","exp":%d}`, issuer, audience, time.Now().Add(validity).Unix())
}

func sign(keyID, claims string) string {
	return oidctest.SignIDToken(key(keyID), keyID, oidc.EdDSA, claims)
}

// verify accepts every valid token.
func verify(t *testing.T, v Verifier, raw string) (token Token, err error) {
	err = v.Verify(t.Context(), raw, func(valid Token) error {
		token = valid
		return nil
	})
	return token, err
}

func TestVerify(t *testing.T) {
	_, v := setUp()
	valid := claims(issuerURL, "mortise", time.Hour)
	if got, err := verify(t, v, sign("k1", valid)); err != nil || got.Issuer != "corp" || got.Subject != "s" {
		t.Fatalf("valid token: %+v, %v", got, err)
	}
	encode := func(s string) string { return base64.RawURLEncoding.EncodeToString([]byte(s)) }
	for name, token := range map[string]string{
		"expired":        sign("k1", claims(issuerURL, "mortise", -time.Second)),
		"no expiry":      sign("k1", strings.Replace(valid, "exp", "other", 1)),
		"other audience": sign("k1", claims(issuerURL, "other", time.Hour)),
		"other issuer":   sign("k1", claims(issuerURL+".evil", "mortise", time.Hour)),
		"unknown key":    sign("k2", valid),
		"forged key ID":  oidctest.SignIDToken(key("k2"), "k1", oidc.EdDSA, valid),
		"unsigned":       encode(`{"alg":"none"}`) + "." + encode(valid) + ".",
		"public key as HMAC secret": oidctest.SignIDToken([]byte(key("k1").Public().(ed25519.PublicKey)), "k1", "HS256",
			valid),
	} {
		if _, err := verify(t, v, token); err == nil || errors.Is(err, ErrUnavailable) {
			t.Errorf("%s: %v, want a permanent error", name, err)
		}
	}
}

func TestTimesAndTypes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, v := setUp()
		in := func(d time.Duration) int64 { return time.Now().Add(d).Unix() }
		type fields = map[string]any
		for _, c := range []struct {
			typ    any
			claims fields
			want   string // part of the error
		}{
			{nil, fields{"nbf": in(maxClockSkew), "iat": in(maxClockSkew), "exp": in(time.Minute)}, ""},
			{nil, fields{"nbf": in(maxClockSkew + time.Second)}, "not valid yet"},
			{nil, fields{"nbf": in(4 * time.Minute)}, "not valid yet"},
			{nil, fields{"iat": in(4 * time.Minute)}, "not valid yet"},
			{nil, fields{"nbf": "tomorrow"}, "malformed"},
			{nil, fields{"exp": in(time.Second)}, ""},
			{nil, fields{"exp": in(0)}, "has expired"},
			{"JWT", nil, ""},
			{"JOSE", nil, ""},
			{"application/AT+jwt", nil, ""},
			{"logout+jwt", nil, "neither"},
			{"secevent+jwt", nil, "neither"},
			{"dpop+jwt", nil, "neither"},
			{7, nil, "neither"},
			{"JWT", fields{"events": fields{"backchannel-logout": fields{}}}, "neither"},
			{"JWT", fields{"typ": "Bearer"}, ""},
			{"JWT", fields{"typ": "ID"}, ""},
			{"JWT", fields{"typ": "Refresh"}, "neither"},
			{"JWT", fields{"typ": "Offline"}, "neither"},
			{"JWT", fields{"typ": "Logout"}, "neither"},
			{nil, fields{"token_use": "id"}, ""},
			{nil, fields{"token_use": "refresh"}, "neither"},
			{nil, fields{"aud": []string{"other", "mortise"}, "kubernetes.io": fields{"namespace": "pay"}}, ""},
			{nil, fields{"aud": "other"}, "another audience"},
			{nil, fields{"cnf": fields{"jkt": "abc"}}, "bound to a key"},
			{nil, fields{"cnf": fields{"x5t#S256": "abc"}}, "bound to a key"},
			{nil, fields{"iat": nil, "nbf": nil, "cnf": nil}, ""},
			{nil, fields{"exp": nil}, "no expiry"},
		} {
			options := new(jose.SignerOptions).WithHeader("kid", "k1")
			if c.typ != nil {
				options.WithHeader(jose.HeaderType, c.typ)
			}
			signer, err := jose.NewSigner(jose.SigningKey{Algorithm: jose.EdDSA, Key: key("k1")}, options)
			if err != nil {
				t.Fatal(err)
			}
			valid := fields{"iss": issuerURL, "aud": "mortise", "sub": "s", "exp": in(time.Hour)}
			token, err := jwt.Signed(signer).Claims(valid).Claims(c.claims).Serialize()
			if err != nil {
				t.Fatal(err)
			}
			_, err = verify(t, v, token)
			if (err == nil) != (c.want == "") || !strings.Contains(fmt.Sprint(err), c.want) {
				t.Errorf("type %v, claims %v: got %v, want %q", c.typ, c.claims, err, c.want)
			}
		}
	})
}

func TestKeyRestrictions(t *testing.T) {
	keys := map[int]*rsa.PrivateKey{}
	for _, bits := range []int{1024, 2048} {
		var err error
		keys[bits], err = rsa.GenerateKey(rand.Reader, bits)
		if err != nil {
			t.Fatal(err)
		}
	}
	for _, c := range []struct {
		bits      int
		declared  string // members of the published key
		algorithm string // of the token
		valid     bool
	}{
		{2048, ``, oidc.RS512, true},
		{2048, `,"use":"sig","alg":"RS256","key_ops":["verify"]`, oidc.RS256, true},
		{2048, `,"alg":"RS256"`, oidc.RS512, false},
		{2048, `,"use":"enc"`, oidc.RS256, false},
		{2048, `,"key_ops":["encrypt"]`, oidc.RS256, false},
		{1024, ``, oidc.RS256, false},
	} {
		p, v := setUp()
		p.keySet = fmt.Sprintf(`{"keys":[{"kty":"RSA","kid":"k","e":"AQAB","n":%q%s}]}`,
			base64.RawURLEncoding.EncodeToString(keys[c.bits].N.Bytes()), c.declared)
		token := oidctest.SignIDToken(keys[c.bits], "k", c.algorithm, claims(issuerURL, "mortise", time.Hour))
		_, err := verify(t, v, token)
		if c.valid && err != nil || !c.valid && !strings.Contains(fmt.Sprint(err), "no acceptable key") {
			t.Errorf("%+v: got %v", c, err)
		}
	}
}

func TestKeyCache(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, v := setUp()
		verify := func(keyID string) error {
			_, err := verify(t, v, sign(keyID, claims(issuerURL, "mortise", time.Hour)))
			return err
		}
		p.down = true
		if err := verify("k1"); !errors.Is(err, ErrUnavailable) {
			t.Fatalf("without keys: %v", err)
		}
		p.down, p.requests = false, 0
		time.Sleep(minFetchInterval)
		for i := range 100 {
			_ = verify(fmt.Sprint("unknown", i))
		}
		if p.requests != 2 {
			t.Errorf("100 unknown key IDs caused %d requests, want one for discovery and one for the keys", p.requests)
		}

		p.down = true
		time.Sleep(2 * maxKeyAge)
		if err := verify("k1"); err != nil {
			t.Errorf("known key while the issuer is down: %v", err)
		}

		v = v.With([]*placementv1.Issuer{{Name: "renamed", Url: issuerURL, Audience: "mortise"}})
		v.byURL[issuerURL].client.Transport = guardedTransport{p}
		if err := verify("k1"); err != nil {
			t.Errorf("known key after an edit of the issuer: %v", err)
		}
		p.down, p.keySet = false, `{"error":"maintenance"}`
		time.Sleep(minFetchInterval)
		if err := verify("k1"); err != nil {
			t.Errorf("known key after a response without a key set: %v", err)
		}

		p.keySet = ""
		p.publish("k2")
		time.Sleep(minFetchInterval)
		if verify("k1") == nil {
			t.Error("a withdrawn key is still trusted")
		}
		p.publish("k3")
		time.Sleep(minFetchInterval)
		if err := verify("k3"); err != nil {
			t.Errorf("new key: %v", err)
		}
	})
}
