package lint

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"testing/fstest"

	"go.yaml.in/yaml/v3"
)

// TestReleaseWorkflow checks that a release runs only GitHub's own actions, and verifies each download of dist.
func TestReleaseWorkflow(t *testing.T) {
	const verify = `ops/deploy/release/digest.sh "$DIGEST"`
	var workflow struct {
		Jobs map[string]struct{ Steps []struct{ Uses, Run string } }
	}
	if err := yaml.Unmarshal([]byte(read(t, ".github/workflows/release.yml")), &workflow); err != nil {
		t.Fatal(err)
	}
	for name, job := range workflow.Jobs {
		downloaded := false
		for _, step := range job.Steps {
			if step.Uses != "" && !strings.HasPrefix(step.Uses, "actions/") {
				t.Errorf("job %s runs %s, which a third party controls: use plain commands", name, step.Uses)
			}
			if downloaded && step.Run != verify {
				t.Errorf("job %s: the step after a download must run %s", name, verify)
			}
			downloaded = strings.HasPrefix(step.Uses, "actions/download-artifact@")
		}
	}
}

// workflowScript returns a command for a script that needs the GNU tools of the workflows' runners.
func workflowScript(t *testing.T, name string, args ...string) *exec.Cmd {
	t.Helper()
	if exec.Command("sed", "--version").Run() != nil {
		t.Skip("install GNU sed and coreutils to test the workflows' scripts")
	}
	path, err := filepath.Abs(filepath.Join(root, name))
	if err != nil {
		t.Fatal(err)
	}
	return exec.Command(path, args...)
}

func TestReleaseDigest(t *testing.T) {
	digest := func(files fstest.MapFS, expected ...string) (string, error) {
		cmd := workflowScript(t, "ops/deploy/release/digest.sh", expected...)
		cmd.Dir = t.TempDir()
		if err := os.CopyFS(filepath.Join(cmd.Dir, "dist"), files); err != nil {
			t.Fatal(err)
		}
		out, err := cmd.Output()
		return strings.TrimSpace(string(out)), err
	}
	built := fstest.MapFS{"a": {}, "npm/b": {}}
	want, err := digest(built)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := digest(built, want); err != nil {
		t.Errorf("an exact copy was rejected: %v", err)
	}
	if _, err := digest(built, ""); err == nil {
		t.Error("an empty digest was accepted")
	}
	for change, files := range map[string]fstest.MapFS{
		"changed": {"a": {}, "npm/b": {Data: []byte("x")}},
		"renamed": {"a": {}, "npm/c": {}},
		"missing": {"a": {}},
		"further": {"a": {}, "npm/b": {}, "npm/.c": {}},
	} {
		if _, err := digest(files, want); err == nil {
			t.Errorf("a %s file was accepted", change)
		}
	}
}

func TestNightlyIssueHasReplayCommand(t *testing.T) {
	for line, command := range map[string]string{
		"    replay (deterministic): go test ./ops/test/sim -args -replay 7": "go test ./ops/test/sim -args -replay 7",

		"    chaos_test.go:190: replay: make test-system RUN=TestChaos": "make test-system RUN=TestChaos",

		"replay: RAPID_SEED=7 go test ./shard": "RAPID_SEED=7 go test ./shard",

		"--- FAIL: TestWithoutSeed": "make qualify",
	} {
		cmd := workflowScript(t, ".github/scripts/describe-failure.sh", "make qualify", "URL", "abc")
		cmd.Stdin = strings.NewReader(strings.Repeat("2027-01-02T02:17:00.0000000Z "+line+"\n", 3000))
		out, err := cmd.Output()
		if err != nil || len(out) > 1<<16 || !strings.Contains(string(out), "    git checkout abc\n    "+command+"\n") {
			t.Errorf("want at most 64 KiB with the command %q, got (%v):\n%s", command, err, out)
		}
	}
}
