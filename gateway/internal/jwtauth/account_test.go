package jwtauth

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/coreos/go-oidc/v3/oidc"
	"github.com/go-jose/go-jose/v4"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

// apiServer is an issuer that admits only its own token, like a Kubernetes API server with the default roles. It also
// stands for every other host.
type apiServer struct {
	t *testing.T
	// public admits anonymous requests, and rejects a token, like an object store.
	public                   bool
	token, keysURL, redirect string
}

func (s *apiServer) RoundTrip(r *http.Request) (*http.Response, error) {
	w, header := httptest.NewRecorder(), r.Header.Get("Authorization")
	if header != "" && (s.public || r.URL.Scheme+"://"+r.URL.Host != issuerURL || header != "Bearer "+s.token) {
		s.t.Errorf("%s has received the token", r.URL)
	}
	switch {
	case header == "" && !s.public:
		w.WriteHeader(http.StatusForbidden)
	case s.redirect != "":
		http.Redirect(w, r, s.redirect, http.StatusFound)
	case strings.Contains(r.URL.Path, "well-known"):
		_ = json.NewEncoder(w).Encode(map[string]string{"issuer": issuerURL, "jwks_uri": s.keysURL})
	case r.URL.Path == kubernetesKeysPath:
		_ = json.NewEncoder(w).Encode(jose.JSONWebKeySet{
			Keys: []jose.JSONWebKey{{Key: key("k1").Public(), KeyID: "k1", Algorithm: oidc.EdDSA}},
		})
	default:
		w.WriteHeader(http.StatusNotFound)
	}
	resp := w.Result()
	resp.Request = r
	return resp, nil
}

// verifierOf returns a Verifier of s's tokens, and the path of its own token.
func verifierOf(s *apiServer) (Verifier, string) {
	path := filepath.Join(s.t.TempDir(), "token")
	v := Verifier{TokenFile: path}.With([]*placementv1.Issuer{{Name: "kube", Url: issuerURL, Audience: "mortise"}})
	v.byURL[issuerURL].client.Transport = guardedTransport{s}
	return v, path
}

func writeToken(t *testing.T, path, token string) {
	if err := os.WriteFile(path, []byte(token+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
}

func TestOwnTokenGoesOnlyToItsIssuer(t *testing.T) {
	own := sign("k1", claims(issuerURL, "api", time.Hour))
	const noKeys, refused = "gets no key set", "HTTP 403; a Kubernetes API server requires"
	for name, tc := range map[string]struct {
		server     apiServer
		file, want string
	}{
		"keys at the issuer":    {apiServer{keysURL: issuerURL + kubernetesKeysPath}, own, ""},
		"keys at an IP address": {apiServer{keysURL: "https://192.0.2.1:6443" + kubernetesKeysPath}, own, ""},
		"keys at another port":  {apiServer{keysURL: issuerURL + ":8443" + kubernetesKeysPath}, own, ""},
		"keys at a longer name": {apiServer{keysURL: issuerURL + ".example.net" + kubernetesKeysPath}, own, ""},
		"redirect":              {apiServer{redirect: "https://sub.id.example.org/"}, own, noKeys},
		"public issuer":         {apiServer{public: true, keysURL: issuerURL + kubernetesKeysPath}, own, ""},
		"missing key set":       {apiServer{public: true, keysURL: issuerURL + "/gone"}, own, "with HTTP 404"},
		"another issuer's JWT":  {apiServer{}, sign("k1", claims(issuerURL+"/other", "api", time.Hour)), refused},
		"no JWT":                {apiServer{}, "a-password-of-something-else", refused},
	} {
		t.Run(name, func(t *testing.T) {
			tc.server.t, tc.server.token = t, own
			v, path := verifierOf(&tc.server)
			writeToken(t, path, tc.file)
			_, err := verify(t, v, sign("k1", claims(issuerURL, "mortise", time.Hour)))
			if (err == nil) != (tc.want == "") || err != nil && !strings.Contains(Explain(err), tc.want) {
				t.Errorf("got %v, explained as %q; want %q", err, Explain(err), tc.want)
			}
			if err != nil && strings.Contains(err.Error(), tc.file) {
				t.Errorf("the error quotes the token: %v", err)
			}
		})
	}
}

func TestOwnTokenIsReadForEachFetch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &apiServer{t: t, keysURL: issuerURL + kubernetesKeysPath}
		v, path := verifierOf(s)
		for range 2 {
			s.token = sign("k1", claims(issuerURL, "api", time.Hour))
			writeToken(t, path, s.token)
			_, err := verify(t, v, sign("k1", claims(issuerURL, "mortise", time.Hour)))
			if age := time.Since(v.byURL[issuerURL].fetchedAt); err != nil || age > 0 {
				t.Fatalf("%v, with keys from %v ago", err, age)
			}
			time.Sleep(2 * maxKeyAge)
		}
	})
}
