//go:build system

package conformance

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/internal/tenancy/policy"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/sample"
	"github.com/mortise-lock/mortise/ops/test/sqltest"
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

var (
	rounds    = flag.Int("rounds", 500, "the number of random interrupts, and of task cancellations, in Python's tests")
	fenceRows = flag.Int("fence-rows", 5000, "the size of the large fence table in the tests of a check's cost")
)

// pythonFenceTests are the files of the Python SDK's tests that need the databases.
var pythonFenceTests = []string{
	"test_fence.py", "test_fence_cost.py", "test_fence_pauses.py", "test_fence_round_trips.py", "test_frameworks.py",
}

// shell runs commands in one directory with additional environment variables.
type shell struct {
	t   *testing.T
	dir string
	env []string
}

func (s shell) try(args ...string) (string, error) {
	// A failed test may leave a client running.
	ctx, cancel := context.WithTimeout(s.t.Context(), 15*time.Minute+time.Duration(*rounds)*time.Second/10)
	defer cancel()
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	cmd.Dir, cmd.Env = s.dir, append(os.Environ(), s.env...)
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// run requires a command to succeed, and to print want.
func (s shell) run(want string, args ...string) string {
	s.t.Helper()
	out, err := s.try(args...)
	if err != nil || !strings.Contains(out, want) {
		s.t.Fatalf("%q: %v; want success and %q in the output:\n%s", args, err, want, out)
	}
	return out
}

// programs returns the programs of a guide.
func (s shell) programs(language, kind string) []string {
	s.t.Helper()
	programs := guidePrograms(language, kind)
	if len(programs) < 2 || slices.ContainsFunc(programs, func(p string) bool {
		return strings.Count(p, "\n") > maxGuideLines
	}) {
		s.t.Fatalf("the guide has %d programs, want at least 2 of at most %d lines", len(programs), maxGuideLines)
	}
	return programs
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

var _ = sample.Add(TestSDKs)

// TestSDKs runs the tests and guides of the Python and TypeScript SDKs against a node with TLS and an access policy.
func TestSDKs(t *testing.T) {
	install(t, python, typescript)
	t.Parallel()
	c := cluster.StartSecure(t, cluster.NodeSpec{Name: "n1", ExtraConfig: "auth: {superusers: [admin]}\n"})
	var (
		postgres sqltest.Postgres
		mysql    sqltest.MySQLDialect
	)
	defer postgres.Stop()
	defer mysql.Stop()
	env := slices.Concat(c.ClientEnv(cluster.Admin), postgres.Env(t), []string{
		"MORTISE_HTTP_ENDPOINTS=" + c.URL(c.HTTP, ""), "MORTISE_BIN=" + cluster.Binary, "TEST_TOKEN=" + bearerToken,
		"DATABASE_URL=" + postgres.URL(t), "TEST_MYSQL=" + mysql.Addr(t), fmt.Sprint("TEST_ROUNDS=", *rounds),
		"PYTHONPATH=" + filepath.Join(stage, python.dir), fmt.Sprint("TEST_FENCE_ROWS=", *fenceRows),
	})
	root, _ := filepath.Abs(repository)
	tools := filepath.Join(root, pythonTools) + "/"
	os.WriteFile(filepath.Join(c.Dir, "policy.yaml"), fmt.Appendf(nil, sdkPolicy, policy.HashToken(bearerToken)), 0o600)
	shell{t, c.Dir, env}.run("is in force", cluster.Binary, "policy", "apply", "--yes", "policy.yaml")

	var running sync.WaitGroup
	defer running.Wait()
	// t.Parallel would make the subtests queue behind those of TestRenewals on a machine with few CPUs.
	subtest := func(name string, f func(t *testing.T)) { running.Go(func() { t.Run(name, f) }) }
	subtest("python", func(t *testing.T) {
		env := append(slices.Clip(env), "TEST_TRACES="+filepath.Join(root, "sdk/testdata/traces"),
			"TEST_EXAMPLES="+filepath.Join(root, "ops/examples/python"))
		pytest := []string{tools + "pytest", "-q", "--durations=3"}
		for _, file := range pythonFenceTests {
			pytest = append(pytest, "--ignore", file)
		}
		t.Log(shell{t, filepath.Join(stage, python.dir), env}.run("passed", pytest...))
		s := shell{t, t.TempDir(), env}
		programs := s.programs("python", "python")
		s.checkGuide([]string{"python3", "-c", programs[0]}, []string{"python3", "-c",
			"import sqlite3, sys; print(*sqlite3.connect('invoices.db', isolation_level=None).execute(sys.argv[1]))"})
		for _, program := range programs[1:] {
			s.run("leading with token", "python3", "-c", program)
		}
	})
	// The suite mysql repeats this subtest against MySQL. Its log has the times of the tests of a check's cost.
	subtest("fences", func(t *testing.T) {
		runEach(t, []language{python, typescript}, func(t *testing.T, l language) {
			trips := postgres.CountRoundTrips(t)
			s := shell{t, filepath.Join(stage, l.dir),
				append(slices.Clip(env), "TEST_COUNTED_URL="+trips.URL, "TEST_ROUND_TRIPS="+trips.CountURL)}
			if l.name == python.name {
				t.Log(s.run("passed", append([]string{tools + "pytest", "-qs"}, pythonFenceTests...)...))
				return
			}
			s.run("fail 0", "node", "fence-round-trips.test.js")
			t.Log(s.run("fail 0", "node", "fence.test.js"))
			s.run("fail 0", "node", "fence-pauses.test.js")
		})
	})
	subtest("typescript programs", func(t *testing.T) {
		shell{t, filepath.Join(stage, typescript.dir), env}.run("fail 0", "node", "process.test.js")
	})
	subtest("typescript threads", func(t *testing.T) {
		shell{t, filepath.Join(stage, typescript.dir), env}.run("fail 0", "node", "threads.test.js")
	})
	subtest("typescript", func(t *testing.T) {
		s := shell{t, filepath.Join(stage, typescript.dir), env}
		s.run("fail 0", "node", "client.test.js")
		s.run("fail 0", "node", "clock.test.js")
		s.checkGuide([]string{"node", "guide0.js"}, []string{"psql", "-c"})
		s.programs("typescript", "ts") // install has compiled them
		s.run("leading with token", "node", "guide1.js")
		s.run("", "node", "node_modules/typescript/bin/tsc", "--strict", "--target", "es2022", "--module", "commonjs",
			"--types", "node", "--skipLibCheck", "commonjs.cts")
		s.run("1 passed", "node", "node_modules/jest/bin/jest.js", "--no-cache", "--testMatch", "**/commonjs.cjs")
	})
}

var _ = sample.Add(TestPackages)

// TestPackages runs the linters of the Python and TypeScript SDKs, and checks the licences of what users install.
func TestPackages(t *testing.T) {
	install(t, python, typescript)
	root, _ := filepath.Abs(repository)
	tools := filepath.Join(root, pythonTools) + "/"
	s := shell{t, filepath.Join(root, "sdk/python"), nil}
	s.run("", tools+"ruff", "check", "--no-cache")
	s.run("", tools+"ruff", "format", "--no-cache", "--check", "src", "tests", "examples")
	s.run("Success", tools+"mypy", "--cache-dir", os.DevNull)

	s.dir, tools = stage, filepath.Join(root, "sdk/typescript/node_modules/.bin")+"/"
	s.run("All good", "sh", "-c", tools+"publint run --strict mortise-lock-*.tgz")
	s.run("No problems found", "sh", "-c", tools+"attw --no-definitely-typed mortise-lock-*.tgz")
	for _, licence := range []string{"python/mortise_lock-*/licenses", "node/node_modules/mortise-lock"} {
		s.run("", "sh", "-c", `cmp "$0" `+licence+"/LICENSE", filepath.Join(root, "LICENSE"))
	}
}
