//go:build system

package conformance

import (
	"flag"
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/mortise-lock/mortise/internal/atomicfile"
	"github.com/mortise-lock/mortise/internal/tenancy/policy"
	"github.com/mortise-lock/mortise/ops/test/cluster"
)

var plaintext = flag.Bool("plaintext", false, "run the tests of load, dead shards and cuts without TLS and a policy")

const tenantIdentity = `
  - name: tenant-%d
    tokens: [{hash: %q}]
    grants: [{prefix: "", verbs: [acquire]}]`

func tenantToken(i int) string { return fmt.Sprint("mortise_token_of_tenant_", i) }

// superuser is the line of a server's configuration that lets the harness in.
const superuser = "auth: {superusers: [" + cluster.Admin + "]}\n"

// startSecure starts nodes with TLS and a policy. The world's env has no credential.
func startSecure(t *testing.T, nodes int, document string) *world {
	specs := cluster.NodeSpecs(nodes)
	for i := range specs {
		specs[i].ExtraConfig = superuser
	}
	w := startOnLoopback(cluster.NewSecure(t), specs...)
	w.env = []string{"MORTISE_CA_FILE=" + w.CAFile()}
	w.administer("policy", "apply", "--yes", w.writeFile("policy.yaml", document))
	return w
}

// startTenants starts nodes with TLS and a policy for some tenants, or with neither under -plaintext. The world's env
// has the credential of the first tenant.
func startTenants(t *testing.T, nodes, tenants int) *world {
	if *plaintext {
		return startOnLoopback(cluster.New(t), cluster.NodeSpecs(nodes)...)
	}
	w := startSecure(t, nodes, tenantPolicy(tenants))
	w.env = append(w.env, "MORTISE_AUTH_TOKEN="+tenantToken(0))
	return w
}

// tenantPolicy returns a policy that ends with its list of identities.
func tenantPolicy(tenants int) string {
	var document strings.Builder
	document.WriteString(`identities:
  - {name: admin, certificates: [admin], grants: [{prefix: "", verbs: [read, admin]}]}`)
	for i := range tenants {
		fmt.Fprintf(&document, tenantIdentity, i, policy.HashToken(tenantToken(i)))
	}
	return document.String()
}

// administer runs a command of the CLI at the first gateway.
func (w *world) administer(args ...string) {
	w.T.Helper()
	if out, errs, status := cluster.CLI(w.T, w.ClientEnv(cluster.Admin), args...); status != 0 {
		w.T.Fatalf("mortise %q: exit status %d: %s%s", args, status, out, errs)
	}
}

// writeFile atomically replaces a file in the cluster's directory, and returns its path.
func (w *world) writeFile(name, content string) string {
	path := filepath.Join(w.Dir, name)
	if err := atomicfile.Write(path, []byte(content), 0o600); err != nil {
		w.T.Error(err)
	}
	return path
}
