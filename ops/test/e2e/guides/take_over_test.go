//go:build system

package guides

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
)

// runSection runs the shell blocks in one section of a guide. Their output must include the section's text block.
func runSection(t *testing.T, doc, section string) {
	dev := e2e.Shared.Use(t)
	script := guideScript(t, doc, func(s string) bool { return s == section })
	cmd := exec.Command("bash", "-euc", strings.ReplaceAll(script, "bin/mortise", "mortise"))
	dir := t.TempDir()
	if err := os.Symlink(cluster.Binary, filepath.Join(dir, "mortise")); err != nil {
		t.Fatal(err)
	}
	cmd.Env = append(append(os.Environ(), dev.Env()...), "PATH="+dir+":"+os.Getenv("PATH"))
	out, err := cmd.CombinedOutput()
	for _, b := range codeBlocks(t, doc, "text") {
		if b.section == section {
			if err != nil || !textPattern(b.text).Match(out) {
				t.Errorf("%s: documented:\n%sgot %v:\n%s", b.pos, b.text, err, out)
			}
			return
		}
	}
	t.Fatalf("%s has no output in the section %q", doc, section)
}

func TestGuideTakeOver(t *testing.T) {
	runSection(t, "docs/use/reservations.md", "Taking over a reservation")
}
