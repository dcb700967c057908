package conformance

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/placement/policy"
	"github.com/mortise-lock/mortise/sdk/fence/sqltest"
)

const (
	bearerToken = "mortise_token_of_team"
	sdkPolicy   = `
identities:
  - name: admin
    certificates: [admin]
    grants: [{prefix: "", verbs: [acquire, read, force, admin]}]
  - name: team
    tokens: [{hash: %q}]
    grants: [{prefix: python/, verbs: [acquire]}, {prefix: typescript/, verbs: [acquire]}]
`
	maxGuideLines = 29
)

// shell runs commands in one directory with additional environment variables.
type shell struct {
	t   *testing.T
	dir string
	env []string
}

func (s shell) try(args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(s.t.Context(), 3*time.Minute) // a failed test may leave a client running
	defer cancel()
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	cmd.Dir, cmd.Env = s.dir, append(os.Environ(), s.env...)
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// run requires a command to succeed, and to print want.
func (s shell) run(want string, args ...string) {
	s.t.Helper()
	if out, err := s.try(args...); err != nil || !strings.Contains(out, want) {
		s.t.Fatalf("%q: %v; want success and %q in the output:\n%s", args, err, want, out)
	}
}

// block returns a code block of a guide.
func (s shell) block(language, kind string) string {
	s.t.Helper()
	text, err := guideBlock(language, kind)
	if lines := strings.Count(text, "\n"); err != nil || lines > maxGuideLines {
		s.t.Fatalf("the guide's %s block has %d lines, want 1 to %d (%v)", kind, lines, maxGuideLines, err)
	}
	return text
}

// checkGuide requires a guide's program to write with a current token, and not with a stale one. The command sql runs
// the statement in its last argument, and prints the result.
func (s shell) checkGuide(program, sql []string) {
	s.t.Helper()
	query := func(want, statement string) { s.run(want, slices.Concat(sql, []string{statement})...) }
	s.run("paid with token", program...)
	query("paid=1", "SELECT 'paid=' || paid FROM invoice")
	query("", "UPDATE invoice SET paid = 0")
	query("", "UPDATE mortise_fence SET token = 9007199254740991")
	if out, err := s.try(program...); err == nil || !strings.Contains(out, "stale token") {
		s.t.Errorf("with a stale token: got %v, want a failure:\n%s", err, out)
	}
	query("paid=0", "SELECT 'paid=' || paid FROM invoice")
}

// TestSDKs runs the tests and guides of the Python and TypeScript SDKs against a node with TLS and an access policy.
func TestSDKs(t *testing.T) {
	install(t)
	t.Parallel()
	c := cluster.StartSecure(t, cluster.NodeSpec{Name: "n1", ExtraConfig: "auth: {superusers: [admin]}\n"})
	env := append(c.ClientEnv(cluster.Admin), "MORTISE_HTTP_ENDPOINTS="+c.URL(c.HTTP, ""), "TEST_TOKEN="+bearerToken,
		"MORTISE_BIN="+cluster.Binary, "PYTHONPATH="+filepath.Join(stage, python.dir), "PYTHONDONTWRITEBYTECODE=1")
	os.WriteFile(filepath.Join(c.Dir, "policy.yaml"), fmt.Appendf(nil, sdkPolicy, policy.HashToken(bearerToken)), 0o600)
	shell{t, c.Dir, env}.run("is in force", cluster.Binary, "policy", "apply", "--yes", "policy.yaml")

	var running sync.WaitGroup
	defer running.Wait()
	// t.Parallel would make the subtests queue behind TestConformance on a machine with few CPUs.
	subtest := func(name string, f func(t *testing.T)) { running.Go(func() { t.Run(name, f) }) }
	subtest("python", func(t *testing.T) {
		s := shell{t, t.TempDir(), env}
		s.run("OK", "python3", "-m", "unittest", "test_client")
		s.checkGuide([]string{"python3", "-c", s.block("python", "python")}, []string{"python3", "-c",
			"import sqlite3, sys; print(*sqlite3.connect('invoices.db', isolation_level=None).execute(sys.argv[1]))"})
	})
	subtest("python types", func(t *testing.T) {
		requireTools(t, "mypy")
		s := shell{t, filepath.Join(repository, "sdk/python"), nil}
		s.run("Success", "mypy", "--cache-dir", os.DevNull)
	})
	subtest("typescript", func(t *testing.T) {
		s := shell{t, filepath.Join(stage, typescript.dir), env}
		s.run("fail 0", "node", "client.test.js")
		var db sqltest.Postgres
		defer db.Stop()
		s.env = slices.Concat(env, db.Env(t), []string{"DATABASE_URL=" + db.URL(t)})
		s.block("typescript", "ts") // install has compiled it
		s.run("", "psql", "-c", s.block("typescript", "sql"))
		s.checkGuide([]string{"node", "guide.js"}, []string{"psql", "-c"})
	})
}
