package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
)

// TestTutorial runs the tutorial's shell blocks in one shell, on ports of its own. The output of a block must have the
// lines of the text block that follows it, in which an ellipsis stands for any text.
func TestTutorial(t *testing.T) {
	// The environment of the tools has the SDK's dependency, so the test needs no network.
	root := must(filepath.Abs(repository))(t)
	python := filepath.Join(root, ".cache/python/bin/python3")
	if err := exec.Command(python, "-c", "import h11, sqlite3").Run(); err != nil {
		t.Skipf("run `make deps tools` to enable: %v", err)
	}
	parallelUnlessLong(t)
	const tethered, separator = "setpriv --pdeathsig KILL ", "==end-of-block==\n"
	grpc, http := cluster.FreeAddr(t), cluster.FreeAddr(t)
	here := strings.NewReplacer(
		"mortise dev", fmt.Sprintf("%smortise dev --grpc %s --http %s", tethered, grpc, http),
		"mortise server", tethered+"mortise server", "python3 pay.py", tethered+"'"+python+"' pay.py")
	blocks := codeBlocks(t, "docs/tutorial.md", "sh", "python", "text")
	script := "set -euo pipefail\ntrap 'tail *.log' EXIT\n"
	for _, b := range blocks {
		switch {
		case b.kind == "python":
			script += "cat > pay.py <<'EOF'\n" + b.text + "EOF\n"
		case strings.Contains(b.text, "kill -9"): // during an election, there is no leader to kill
			script += "until\n" + b.text + "do sleep 1; done\n"
		case b.kind == "sh":
			script += here.Replace(b.text)
		}
		script += "echo " + separator
	}
	cmd := exec.Command("bash", "-c", script)
	cmd.Dir, cmd.Env = builtCheckout(t), append(os.Environ(), "TMPDIR="+t.TempDir(), "PYTHONDONTWRITEBYTECODE=1",
		"MORTISE_ENDPOINTS="+grpc, "MORTISE_HTTP_ENDPOINTS=http://"+http, "PYTHONPATH="+root+"/sdk/python/src")
	shell := cluster.StartProcess(t, "the tutorial", cmd)
	if status := shell.Wait(t, 5*time.Minute); status != 0 {
		t.Fatalf("exit status %d", status)
	}
	outputs := strings.Split(string(must(os.ReadFile(shell.Log))(t)), separator)
	wildcards := strings.NewReplacer("…", ".*", "  ", " +")
	for i, b := range blocks {
		if b.kind != "text" {
			continue
		}
		for line := range strings.Lines(b.text) {
			if !regexp.MustCompile("(?m)^" + wildcards.Replace(regexp.QuoteMeta(line))).MatchString(outputs[i-1]) {
				t.Errorf("%s: the output lacks %q:\n%s", b.pos, line, outputs[i-1])
			}
		}
	}
}
