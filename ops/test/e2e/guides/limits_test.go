//go:build system

package guides

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
)

const limitsGuide = "docs/use/limits.md"

// mostAtOnce returns the highest number of jobs of a kind that were running, according to their output.
func mostAtOnce(out, kind string) (most int) {
	running := 0
	for line := range strings.Lines(out) {
		switch strings.TrimSpace(line) {
		case "start " + kind:
			running++
		case "end " + kind:
			running--
		}
		most = max(most, running)
	}
	return most
}

// TestLimitsGuide has a cluster of its own, because the guide changes settings.
func TestLimitsGuide(t *testing.T) {
	e2e.ParallelUnlessLong(t)
	blocks := codeBlocks(t, limitsGuide, "sh")
	if len(blocks) != 5 {
		t.Fatalf("the guide has %d scripts, but this test runs 5", len(blocks))
	}
	dir, env := t.TempDir(), cluster.Start(t, 1).ClientEnv(cluster.Admin)
	if err := os.Symlink(cluster.Binary, filepath.Join(dir, "mortise")); err != nil {
		t.Fatal(err)
	}
	team := codeBlocks(t, limitsGuide, "yaml")[0].text
	if err := os.WriteFile(filepath.Join(dir, "payments.yaml"), []byte(team), 0o600); err != nil {
		t.Fatal(err)
	}
	env = append(env, "PATH="+dir+":"+os.Getenv("PATH"), "XDG_STATE_HOME="+dir)
	start := func(script string) *cluster.Process {
		cmd := exec.Command("bash", "-euc", script)
		cmd.Dir, cmd.Env = dir, append(os.Environ(), env...)
		return cluster.StartProcess(t, "shell", cmd)
	}
	run := func(script string) string { return outputOf(t, start(script)) }

	e2e.RequireMatch(t, run(blocks[0].text), "exporting")
	out := run(buildExample(t, "./ops/examples/export") + " acme acme acme globex")
	if mostAtOnce(out, "acme") != 2 || strings.Count(out, "end ") != 4 {
		t.Errorf("want two exports of acme at a time:\n%s", out)
	}
	e2e.RequireMatch(t, out, `(?s)start globex.*start acme`)

	// The guide's sleep may be too short on a busy machine.
	out = run(strings.Replace(blocks[1].text, "sleep 2",
		"until mortise lock show -o json export/acme | grep -q '\"waiters\": *1'; do sleep 0.1; done; sleep 2", 1))
	e2e.RequireMatch(t, out, `(?s)globex is not paused.*acme has resumed`)
	if n := strings.Count(out, "waiting for export/acme, which is paused: the limit of export/acme is 0"); n != 1 {
		t.Errorf("the pause was reported %d times, want once:\n%s", n, out)
	}

	out = run(blocks[2].text)
	if mostAtOnce(out, "batch") > 4 || strings.Count(out, "end batch") != 5 || !strings.Contains(out, "checkout") {
		t.Errorf("want five batches, at most four at a time, and a checkout:\n%s", out)
	}

	// Each step also records its pipeline's start or end.
	pipeline := strings.NewReplacer(`echo "migrating"`, `sh -c 'echo start deploy >>log; sleep 1'`,
		`echo "deploying"`, `sh -c 'echo end deploy >>log'`).Replace(blocks[3].text)
	for _, p := range []*cluster.Process{start(pipeline), start(pipeline), start(pipeline), start(pipeline)} {
		outputOf(t, p)
	}
	if out = run("cat log"); mostAtOnce(out, "deploy") > 2 || strings.Count(out, "end deploy") != 4 {
		t.Errorf("want four pipelines, at most two at a time:\n%s", out)
	}

	began := time.Now()
	e2e.RequireMatch(t, run(blocks[4].text), "sending 4")
	if took := time.Since(began); took < 5*time.Second {
		t.Errorf("four messages took only %v", took)
	}
}

// TestLimitsGuideErrors checks what the guide says about the failures of lock run.
func TestLimitsGuideErrors(t *testing.T) {
	e2e.ParallelUnlessLong(t)
	env := cluster.Start(t, 1).ClientEnv(cluster.Admin)
	for _, step := range []struct {
		command, want string
		status        int
	}{
		{"run --permits 1 gpu -- true", `(?s)NO_LIMIT.*try: mortise lock set-limit --reason TEXT gpu LIMIT`, 1},
		{"run --permits 0 gpu -- true", "must be TAKE or TAKE/OF", 2},
		{"run --permits 1/ gpu -- true", "must be TAKE or TAKE/OF", 2},
		{"run --permits 1/0 gpu -- true", "must be TAKE or TAKE/OF", 2},
		{"run --permits 2000000 gpu -- true", "must be TAKE or TAKE/OF", 2},
		{"set-limit --reason test gpu 2", "", 0},
		{"run --permits 3 gpu -- true", `(?s)is now 2 \(LIMIT_MISMATCH.*try: mortise lock show gpu`, 1},
		{"set-limit --reason test gpu 0", "", 0},
		{"run --permits 1 --try gpu -- true", "lock gpu is paused: the limit of gpu is 0", 75},
		{"run --permits 1 --timeout 3s gpu -- true", "lock gpu is paused: the limit of gpu is 0", 75},
	} {
		_, errs, status := cluster.CLI(t, env, strings.Fields("lock "+step.command)...)
		if status != step.status {
			t.Errorf("%s: exit status %d, want %d: %s", step.command, status, step.status, errs)
		}
		e2e.RequireMatch(t, errs, step.want)
	}
}
