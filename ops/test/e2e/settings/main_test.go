//go:build system

package settings

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/mortise-lock/mortise/internal/tenancy/policy"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/e2e/fixture"
)

func TestMain(m *testing.M) { e2e.Main(m) }

// root is the client and the identity of the fixture's policy that has all verbs.
const root = "root"

// testCluster has three nodes, and the fixture's policy.
type testCluster struct{ *fixture.TenantCluster }

func start(t *testing.T) testCluster {
	c := testCluster{fixture.LaunchTenantCluster(t)}
	c.Init("--shards", "1")
	c.WaitReady(c.Servers...)
	c.Apply(t, cluster.Admin, c.Policy)
	return c
}

// run runs a command as root, checks its exit status and output, and returns the output.
func (c testCluster) run(t *testing.T, line string, status int, want string) string {
	t.Helper()
	return c.CLIAs(t, root, line, status, want)
}

// stdout returns the standard output of a command that must succeed.
func (c testCluster) stdout(t *testing.T, line string) string {
	t.Helper()
	out, errs, status := cluster.CLI(t, c.ClientEnv(root), strings.Fields(line)...)
	if status != 0 {
		t.Fatalf("mortise %s: exit status %d: %s%s", line, status, out, errs)
	}
	return out
}

// history is the output of settings history.
type history struct {
	Revision string
	Changes  []struct {
		Revision, Actor, Reason string
		Teams                   []string
	}
}

func (c testCluster) history(t *testing.T) (h history) {
	t.Helper()
	if err := json.Unmarshal([]byte(c.stdout(t, "settings history --limit 1000 -o json")), &h); err != nil {
		t.Fatal(err)
	}
	return h
}

// write stores a file, and returns its path.
func write(t *testing.T, dir, name, text string) string {
	t.Helper()
	path := filepath.Join(dir, name)
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func teamName(i int) string { return fmt.Sprintf("team-%04d", i) }

func tokenOf(team string) string { return "mortise_token_of_" + team }

// writeTeam stores the file of a team that has each kind of credential and quota, and returns its path.
func writeTeam(t *testing.T, dir, team string, rate int, more ...string) string {
	t.Helper()
	var tokens strings.Builder // so many that 1,500 teams exceed a gateway's largest request
	for _, suffix := range []string{"", "-2", "-3", "-4", "-5"} {
		fmt.Fprintf(&tokens, "{hash: %q}, ", policy.HashToken(tokenOf(team)+suffix))
	}
	return write(t, dir, team+".yaml", fmt.Sprintf(`team: %[1]s
certificates: [%[1]s, "spiffe://example.org/teams/%[1]s/*"]
tokens: [%[2]s]
oidc: [{issuer: corp, value: "system:serviceaccount:%[1]s:*"}]
grants:
  - {prefix: %[1]s/, verbs: [acquire, read, force]}
  - {prefix: shared/%[1]s/, verbs: [acquire, read]}
quotas:
  - {client: %[1]s, rate: %[3]d, max_ttl: 10m}
  - {prefix: %[1]s/, rate: 1000000, holds: 50000}
  - {name: "%[1]s/*", rate: 1000000}
strict_only: ["%[1]s/ledger/*", "%[1]s/accounts/*/balance"]
%[4]s
`, team, tokens.String(), rate, strings.Join(more, "\n")))
}
