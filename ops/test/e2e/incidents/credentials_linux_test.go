//go:build system

package incidents

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/internal/tenancy/policy"
	"github.com/mortise-lock/mortise/ops/internal/certauth"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	mortise "github.com/mortise-lock/mortise/sdk"
)

func TestExpiringCredentials(t *testing.T) {
	t.Parallel()
	const token = "mortise_token_of_payouts"
	c := cluster.StartSecure(t, cluster.NodeSpecs(3)...)
	apply := func(tokenLeft time.Duration, ledgerSAN string) {
		file := filepath.Join(c.Dir, "policy.yaml")
		err := os.WriteFile(file, fmt.Appendf(nil, `identities:
  - {name: root, certificates: [%s], grants: [{prefix: "", verbs: [read, admin]}]}
  - {name: payouts, tokens: [{hash: %q, expires: %q}], grants: [{prefix: payouts/, verbs: [acquire]}]}
  - {name: ledger, certificates: [%s], grants: [{prefix: ledger/, verbs: [acquire]}]}
`, cluster.Admin, policy.HashToken(token), time.Now().Add(tokenLeft).Format(time.RFC3339), ledgerSAN), 0o600)
		out, errs, _ := cluster.CLI(t, c.ClientEnv(cluster.Admin), "policy", "apply", "--yes", file)
		if err != nil || !strings.Contains(out+errs, "is in force") {
			t.Fatal(err, out, errs)
		}
	}
	files := c.ClientFiles("ledger")
	pair := e2e.Must(c.CA.IssueClient("ledger", 48*time.Hour))(t)
	if err := certauth.WritePair(pair, files.Cert, files.Key); err != nil {
		t.Fatal(err)
	}
	apply(time.Hour, "ledger")
	for name, cfg := range map[string]mortise.Config{
		"payouts/1": {TLSFiles: c.ClientFiles(""), Credentials: mortise.BearerToken(token)},
		"ledger/1":  {TLSFiles: files},
	} {
		cfg.Endpoints = c.Endpoints()
		e2e.Lock(t, e2e.OpenWith(t, cfg), name, 20*time.Second)
	}
	awaitCauses(t, c, c.Servers[1],
		`^credential-due: The token \S+ of identity payouts expires in \d+ minutes.*A client uses it`,
		"^credential-due: The certificate ledger of identity ledger expires in 47 hours")
	apply(30*24*time.Hour, "another")
	awaitCauses(t, c, c.Servers[1])
}
