//go:build system

package browser

import (
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/mortise-lock/mortise/gateway/console"
	"github.com/mortise-lock/mortise/ops/test/cluster"
)

// issuer is the OpenID provider of issuer/issuer.js.
type issuer struct {
	addr, keyFile string
	process       *cluster.Process
}

func startIssuer(t *testing.T) *issuer {
	if _, err := os.Stat("issuer/node_modules"); err != nil {
		t.Skip("install Node.js and run `make tools` to enable: oidc-provider was not found")
	}
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	check(t, err)
	i := &issuer{addr: cluster.FreeAddr(t), keyFile: filepath.Join(t.TempDir(), "key.pem")}
	block := &pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(key)}
	check(t, os.WriteFile(i.keyFile, pem.EncodeToMemory(block), 0o600))
	i.start(t)
	return i
}

func (i *issuer) start(t *testing.T) {
	_, port, _ := strings.Cut(i.addr, ":")
	i.process = cluster.StartProcess(t, "issuer", exec.Command("node", "issuer/issuer.js", port, i.keyFile))
	i.process.WaitLog(t, "listening", timeout)
}

// token returns an access token from the client credentials grant.
func (i *issuer) token(t *testing.T, client string) string {
	t.Helper()
	endpoint := url.URL{Scheme: "http", User: url.UserPassword(client, "secret"), Host: i.addr, Path: "/token"}
	resp, err := http.PostForm(endpoint.String(), url.Values{"grant_type": {"client_credentials"}})
	check(t, err)
	defer resp.Body.Close()
	var grant map[string]any
	check(t, json.NewDecoder(resp.Body).Decode(&grant))
	token, ok := grant["access_token"].(string)
	if !ok {
		t.Fatalf("the issuer granted no token: %v", grant)
	}
	return token
}

const oidcPolicy = `
  - name: engineer
    oidc: [{issuer: corp, value: on-call}, {issuer: corp, value: brief}]
    grants: [{prefix: "", verbs: [read, force]}]
issuers: [{name: corp, url: "http://%s", audience: mortise}]
`

func TestSignInWithJWT(t *testing.T) {
	provider := startIssuer(t)
	f := start(t)
	f.applyPolicy(t, fmt.Sprintf(oidcPolicy, provider.addr))
	direct := f.base
	f.base = f.startIngress(t, f.cluster.HTTP)

	f.run(t, "ForceRelease", func(t *testing.T) {
		f.signIn(t, provider.token(t, "on-call"))
		f.awaitText(t, "#viewer", "engineer")
		f.open(t, f.releasePage())
		f.fill(t, "reason", "stuck")
		f.click(t, "main form button")
		f.awaitText(t, "#holders", "no holder")
		f.open(t, "losses")
		f.awaitText(t, "#losses", "stuck", "engineer")
	})
	f.run(t, "Expiry", func(t *testing.T) {
		f.signIn(t, provider.token(t, "brief"))
		f.awaitText(t, "#viewer", "engineer")
		f.awaitText(t, "main form", "Sign in", "expired")
	})
	// The second gateway accepts the cookie of the first, but has not fetched the issuer's keys.
	f.run(t, "ErrorPageRecovers", func(t *testing.T) {
		f.base = direct
		f.signIn(t, provider.token(t, "on-call"))
		provider.process.Kill()
		f.base = f.cluster.URL(f.cluster.Servers[1].HTTP, console.Prefix)
		f.open(t, "locks?prefix=tenant/")
		f.awaitText(t, ".problem", "Unavailable")
		provider.start(t)
		f.awaitText(t, "#locks", "tenant/held")
		f.forgetErrors("503")
	})
}

// browserWithCertificate returns the options of a browser that has the admin's certificate, and presents it unasked.
func browserWithCertificate(t *testing.T, c *cluster.Cluster) []chromedp.ExecAllocatorOption {
	home, files := t.TempDir(), c.ClientFiles(cluster.Admin)
	database, bundle := filepath.Join(home, ".pki/nssdb"), filepath.Join(home, "admin.p12")
	check(t, os.MkdirAll(database, 0o700))
	for _, args := range [][]string{
		{"openssl", "pkcs12", "-export", "-in", files.Cert, "-inkey", files.Key, "-out", bundle, "-passout", "pass:p"},
		{"certutil", "-d", "sql:" + database, "-N", "--empty-password"},
		{"pk12util", "-d", "sql:" + database, "-i", bundle, "-W", "p"},
	} {
		if _, err := exec.LookPath(args[0]); err != nil {
			t.Skipf("install OpenSSL and the NSS tools to enable (apt-get install openssl libnss3-tools): %v", err)
		}
		if out, err := exec.Command(args[0], args[1:]...).CombinedOutput(); err != nil {
			t.Fatalf("%s: %v: %s", args[0], err, out)
		}
	}
	// Chromium's child processes may still write to the profile after its exit, which would fail t.TempDir's cleanup.
	profile, err := os.MkdirTemp("", "mortise-profile-")
	check(t, err)
	t.Cleanup(func() { os.RemoveAll(profile) })
	check(t, os.Mkdir(filepath.Join(profile, "Default"), 0o700))
	check(t, os.WriteFile(filepath.Join(profile, "Default/Preferences"), fmt.Appendf(nil,
		`{"profile": {"content_settings": {"exceptions": {"auto_select_certificate":
			{"https://%s,*": {"setting": {"filters": [{}]}}}}}}}`, c.HTTP), 0o600))
	return []chromedp.ExecAllocatorOption{chromedp.Env("HOME=" + home), chromedp.UserDataDir(profile)}
}

// TestSignInWithCertificate connects to the gateway directly, because nginx would end the TLS connection.
func TestSignInWithCertificate(t *testing.T) {
	chromium, f := findChromium(t), startCluster(t)
	f.tab = openTab(t, chromium, f.cluster.URL(f.cluster.HTTP, console.Prefix), browserWithCertificate(t, f.cluster)...)
	f.run(t, "ForceRelease", func(t *testing.T) {
		f.open(t, lockPage("certified"))
		f.awaitText(t, "#viewer", "admin")
		lock(t, f.other, "certified")
		f.click(t, "#holders a.danger") // after a refresh
		f.fill(t, "reason", "stuck")
		f.click(t, "main form button")
		f.awaitText(t, "#holders", "no holder")
		if locks := f.locks(t, "certified"); len(locks) > 0 {
			t.Errorf("mortise lock ls still lists %+v", locks)
		}
	})
}
