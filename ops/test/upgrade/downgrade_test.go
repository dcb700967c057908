//go:build system

package upgrade

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/e2e/fixture"
)

// TestReturnAfterFinalization replaces a cluster that uses every setting of this build by a cluster of the last
// release, on the same hosts. It takes the export's command from docs/operate/operations.md.
func TestReturnAfterFinalization(t *testing.T) {
	released := binaryOf(t, releasedCommit)
	t.Parallel()
	c := fixture.LaunchTenantCluster(t)
	c.Init("--shards", "1")
	c.WaitReady(c.Servers...)
	c.Apply(t, cluster.Admin, c.Policy+"  - {name: ci, certificates: [ci], grants: [{prefix: '', verbs: [review]}]}\n")
	for _, team := range []string{"search", "billing"} {
		c.CLIAs(t, "root", "team apply --yes "+c.Write(t, "team.yaml", fmt.Sprintf("{team: %s, oidc: [{issuer: corp, "+
			"claim: groups, value: %[1]s}], grants: [{prefix: %[1]s/, verbs: [acquire]}], "+
			"limits: [{name: %[1]s/jobs, limit: 4}]}", team)), 0, "is in force")
	}
	c.CLIAs(t, "root", "quota set name search/hot --rate 77 --yes", 0, "")
	c.CLIAs(t, "root", "policy revoke --san payouts --yes", 0, "")
	client := c.SDK(t, "root", nil, 3*time.Second)
	last := e2e.Lock(t, client, "search/1", time.Minute)
	e2e.Release(t, last)
	e2e.Must(0, client.Close(t.Context()))(t)

	backup, file := filepath.Join(c.Dir, "backup.json"), filepath.Join(c.Dir, "cluster.json")
	plain := c.CLIAs(t, "root", "cluster export "+backup, 0, "")
	export := "cluster export " + file + documentedExportFlags(t)
	losses := c.CLIAs(t, "root", export+" --yes", 0, "")
	for _, s := range c.Servers {
		_, errs, code := cluster.CLIOf(t, released, nil, "server", "check-config", "--config", s.ConfigFile)
		if code != 0 {
			t.Fatalf("the configuration of %s: %s", s.Name, errs)
		}
	}

	c.Kill(c.Servers...)
	for _, s := range c.Servers {
		s.Binary = released
		e2e.Must(0, os.Rename(s.DataDir, s.DataDir+".old"))(t)
	}
	c.Launch(c.Servers...)
	run := func(client, line string, wantStatus int, want string) {
		t.Helper()
		out, errs, code := cluster.CLIOf(t, released, c.ClientEnv(client), strings.Fields(line)...)
		if code != wantStatus || !strings.Contains(out+errs, want) {
			t.Fatalf("mortise %s: exit status %d, want %d and %q:\n%s%s", line, code, wantStatus, want, out, errs)
		}
	}
	run(cluster.Admin, "server init --yes --wait 1m --shards 1 --longest-ttl 3s --from "+file, 0, "shards are ready")
	c.WaitReady(c.Servers...)

	t.Log(losses)
	for _, want := range []string{
		`the limit of "search/jobs", 4`, `the limit of "billing/jobs", 4`, "the verb review of ci",
		`(search) will not have acquire on "billing/"`,
	} {
		e2e.Must(0, e2e.WantText(losses, want))(t)
	}
	e2e.Must(0, e2e.WantText(plain, fmt.Sprint("--cluster-version ", releasedVersion)))(t)
	engineer := " --auth-token-file " +
		c.Write(t, "ann.jwt", c.JWT("ann", time.Now().Add(time.Hour), "billing", "search")) + " -- true"
	run("", "lock run search/2"+engineer, 0, "")
	run("", "lock run billing/2"+engineer, 77, "identity search does not have")
	run("payouts", "lock run payouts/1 -- true", 77, "revoked")
	run("root", "quota ls", 0, "77")
	run("root", "team show billing", 0, "billing/")
	if g := e2e.Lock(t, c.SDK(t, "root", nil, time.Minute), "search/1", time.Minute); g.Token() <= last.Token() {
		t.Errorf("got token %d, but the old cluster issued %d", g.Token(), last.Token())
	}

	// A backup can be converted without its cluster, and no loss is accepted without a confirmation.
	e2e.Must(0, os.Remove(file))(t)
	c.CLIAs(t, "", export+" --from "+backup, 2, "the verb review of ci")
	if _, err := os.Stat(file); err == nil {
		t.Error("the export was written without a confirmation")
	}
	c.CLIAs(t, "", export+" --yes --from "+backup, 0, "")
	run(cluster.Admin, "server init --yes --from "+file, 0, "already initialized")
}

// documentedExportFlags returns the flags with which the guide exports a cluster for the last release.
func documentedExportFlags(t *testing.T) string {
	guide := e2e.Must(os.ReadFile("../../../docs/operate/operations.md"))(t)
	if m := regexp.MustCompile("mortise cluster export cluster.json([^`\n]*)").FindSubmatch(guide); m != nil {
		return string(m[1])
	}
	t.Error("the guide has no export for the last release")
	return ""
}
