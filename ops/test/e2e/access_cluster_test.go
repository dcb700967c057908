package e2e

import (
	"context"
	"crypto/ed25519"
	"crypto/tls"
	"fmt"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/coreos/go-oidc/v3/oidc"
	"github.com/coreos/go-oidc/v3/oidc/oidctest"
	"github.com/mortise-lock/mortise/internal/atomicfile"
	"github.com/mortise-lock/mortise/internal/tenancy/policy"
	"github.com/mortise-lock/mortise/ops/internal/certauth"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	mortise "github.com/mortise-lock/mortise/sdk"
	"google.golang.org/grpc/credentials"
)

const (
	payoutsToken = "mortise_token_of_payouts"
	expiredToken = "mortise_expired_token_of_root"
	ledgerCert   = "spiffe://example.org/ledger/api"
)

// accessPolicy is completed with the issuer's URL and the token hashes. The expired token and the JWT subject "root"
// belong to an identity with all verbs, so that only the expiry can cause their denial.
const accessPolicy = `
issuers:
  - {name: corp, url: %q, audience: mortise}
identities:
  - name: root
    certificates: [root]
    tokens: [{hash: %q, expires: "2020-01-01T00:00:00Z"}]
    oidc: [{issuer: corp, value: root}]
    grants: [{prefix: "", verbs: [acquire, read, force, admin]}]
  - name: payouts
    certificates: [payouts]
    tokens: [{hash: %q}]
    oidc: [{issuer: corp, value: "payouts:*"}]
    grants:
      - {prefix: payouts/, verbs: [acquire, read, force, admin]}
      - {prefix: shared/, verbs: [acquire, read]}
  - name: ledger
    certificates: ["spiffe://example.org/ledger/*"]
    grants:
      - {prefix: ledger/, verbs: [acquire, read]}
      - {prefix: shared/, verbs: [acquire, read, force]}
  - name: monitoring
    certificates: [monitoring]
    grants: [{prefix: "", verbs: [read]}]
  - name: nobody
    certificates: [nobody]
`

// tenantCluster is a secure cluster with an OIDC issuer, and cluster.Admin as its superuser.
type tenantCluster struct {
	*cluster.Cluster
	issuer string
	key    ed25519.PrivateKey
	policy string
}

// launchTenantCluster starts the servers, but does not initialize the cluster.
func launchTenantCluster(t *testing.T) *tenantCluster {
	c := &tenantCluster{Cluster: cluster.NewSecure(t), key: ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))}
	provider := &oidctest.Server{
		PublicKeys: []oidctest.PublicKey{{PublicKey: c.key.Public(), KeyID: "k", Algorithm: oidc.EdDSA}},
	}
	server := httptest.NewUnstartedServer(provider)
	c.issuer = "http://" + server.Listener.Addr().String()
	provider.SetIssuer(c.issuer)
	server.Start()
	t.Cleanup(server.Close)
	c.policy = fmt.Sprintf(accessPolicy, c.issuer, policy.HashToken(expiredToken), policy.HashToken(payoutsToken))

	specs := cluster.NodeSpecs(3)
	for i := range specs {
		specs[i].ExtraConfig = "auth: {superusers: [" + cluster.Admin + "]}\n"
	}
	c.Launch(c.AddNodes(specs...)...)
	return c
}

func (c *tenantCluster) jwt(subject string, expires time.Time) string {
	return oidctest.SignIDToken(c.key, "k", oidc.EdDSA,
		fmt.Sprintf(`{"iss":%q,"aud":"mortise","sub":%q,"exp":%d}`, c.issuer, subject, expires.Unix()))
}

// write stores a file in the cluster's directory and returns its path.
func (c *tenantCluster) write(t *testing.T, name, content string) string {
	t.Helper()
	path := filepath.Join(c.Dir, name)
	if err := atomicfile.Write(path, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// cli runs a command with the named certificate, checks its exit status and its output, and returns the output.
func (c *tenantCluster) cli(t *testing.T, client, line string, wantStatus int, want string) string {
	t.Helper()
	out, errs, status := cluster.CLI(t, c.ClientEnv(client), strings.Fields(line)...)
	if status != wantStatus || !strings.Contains(out+errs, want) {
		t.Fatalf("mortise %s as %q: exit status %d, want %d and %q:\n%s%s", line, client, status, wantStatus, want,
			out, errs)
	}
	return out + errs
}

// apply installs a policy through the first gateway, which enforces it when the command returns.
func (c *tenantCluster) apply(t *testing.T, client, doc string) {
	t.Helper()
	c.cli(t, client, "policy apply --yes "+c.write(t, "policy.yaml", doc), 0, "is in force")
}

func (c *tenantCluster) locks(client string) lockv1.LockServiceClient {
	return lockv1.NewLockServiceClient(c.DialAs(client, c.GRPC))
}

// sdk opens a client of the first gateway.
func (c *tenantCluster) sdk(
	t *testing.T, client string, token credentials.PerRPCCredentials, ttl time.Duration,
) *mortise.Client {
	t.Helper()
	return openWith(t, mortise.Config{
		Endpoints: []string{c.GRPC}, TLSFiles: c.ClientFiles(client), Credentials: token, SessionTTL: ttl,
		ClientName: "client",
	})
}

// tlsWith returns a configuration that presents the certificate even if the server does not list its CA.
func (c *tenantCluster) tlsWith(t *testing.T, ca *certauth.CA, name string) *tls.Config {
	t.Helper()
	config := &tls.Config{RootCAs: c.CA.Pool()}
	if name != "" {
		cert := must(must(ca.IssueClient(name, time.Hour))(t).TLS())(t)
		config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &cert, nil }
	}
	return config
}

// awaitLog waits for a line of the first server's log that contains all the parts.
func (c *tenantCluster) awaitLog(t *testing.T, parts ...string) {
	t.Helper()
	cluster.Eventually(t, 10*time.Second, "a log line", func() error {
	lines:
		for line := range strings.Lines(string(must(os.ReadFile(c.Servers[0].Proc.Log))(t))) {
			for _, part := range parts {
				if !strings.Contains(line, part) {
					continue lines
				}
			}
			return nil
		}
		return fmt.Errorf("none contains %q", parts)
	})
}

// must unwraps the result of a call that has to succeed.
func must[T any](v T, err error) func(*testing.T) T {
	return func(t *testing.T) T {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return v
	}
}

func within(t *testing.T, d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), d)
	t.Cleanup(cancel)
	return ctx
}
