//go:build system

package security

import (
	"fmt"
	"io"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/e2e/fixture"
	mortise "github.com/mortise-lock/mortise/sdk"
)

// publicConsoleRoutes need no credential, and make no calls.
var publicConsoleRoutes = []string{
	"GET /ui/static/", "GET /ui/docs/", "GET /ui/sign-in", "POST /ui/sign-in", "POST /ui/sign-out",
}

// checkConsoleToken signs in to a secure dev cluster's console with the URL and the token that its output names.
func checkConsoleToken(t *testing.T, dir, output string) {
	printed := regexp.MustCompile(`console: (https://\S+) .*token in (\S+)\)`).FindStringSubmatch(output)
	if printed == nil {
		t.Fatalf("mortise dev did not print the console's URL and token:\n%s", output)
	}
	files := mortise.TLSFiles{CA: filepath.Join(dir, "certs", "ca.crt")}
	client := http.Client{
		Jar:       e2e.Must(cookiejar.New(nil))(t),
		Transport: &http.Transport{TLSClientConfig: e2e.Must(files.Load())(t), DisableKeepAlives: true},
	}
	form := url.Values{"token": {string(e2e.Must(os.ReadFile(printed[2]))(t))}}
	resp := e2e.Must(client.PostForm(printed[1]+"sign-in", form))(t)
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK || resp.Request.URL.String() != printed[1] {
		t.Errorf("the sign-in ended at %s with %s", resp.Request.URL, resp.Status)
	}
}

// consoleRoute requests a route of the console, with the attacker's fields as parameters and without. The response
// must not reveal the secret, which only an identity that can read the victim's lock knows.
func (a *attacker) consoleRoute(t *testing.T, base, route, secret string) {
	method, path, _ := strings.Cut(strings.TrimSuffix(route, "{$}"), " ")
	params := url.Values{}
	for _, name := range []string{"name", "prefix", "token", "reason"} {
		params.Set(name, fmt.Sprint(a.fields[name]))
	}
	for _, query := range []string{params.Encode(), ""} {
		r := e2e.Must(http.NewRequestWithContext(a.context(t), method, base+path+"?"+query,
			strings.NewReader(query)))(t)
		r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
		r.Header.Set("HX-Request", "true") // makes the page wait for all its calls
		if a.bearer != "" {
			r.Header.Set("Authorization", "Bearer "+a.bearer)
		}
		resp, err := (&http.Transport{TLSClientConfig: a.tls, DisableKeepAlives: true}).RoundTrip(r)
		if (err != nil) != (a.reason == handshakeFailed) {
			t.Errorf("%s: %s: %v", a.name, route, err)
		}
		if err != nil {
			continue
		}
		body := string(e2e.Must(io.ReadAll(resp.Body))(t))
		resp.Body.Close()
		ok := !strings.Contains(body, secret) && (query != "" || !strings.Contains(body, "ledger"))
		switch {
		case slices.Contains(publicConsoleRoutes, route):
			ok = ok && !slices.ContainsFunc(resp.Cookies(), func(c *http.Cookie) bool { return c.Value != "" })
		case a.bearer != fixture.PayoutsToken: // not authenticated
			ok = body == "" && strings.HasPrefix(resp.Header.Get("HX-Redirect"), "sign-in")
		case method == http.MethodPost:
			ok = ok && resp.StatusCode == http.StatusForbidden
		default:
			ok = ok && resp.StatusCode == http.StatusOK
		}
		if !ok {
			t.Errorf("%s: %s?%s: %s: %s", a.name, route, query, resp.Status, body)
		}
	}
}
