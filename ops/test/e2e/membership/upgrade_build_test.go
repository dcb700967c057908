//go:build system

package membership

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/mortise-lock/mortise/ops/test/e2e"
)

// In the next build, a forced release with the reason gatedReason is a new log command, which skips gatedSkip fencing
// tokens. The current build cannot decode it.
const (
	gatedReason = "skip tokens"
	gatedSkip   = 1 << 30
)

// nextBuildPatch turns the source tree into a build of the next cluster version. It follows the steps in
// docs/internals/formats.md.
var nextBuildPatch = []struct{ file, old, new string }{
	{"placement/version.go", "\tMaxClusterVersion = ", "\tMaxClusterVersion = 1 + "},
	{"shard/version.go", "var kindVersions = [256]uint32{",
		"const KindSkipTokens Kind = 200\n\nvar kindVersions = [256]uint32{KindSkipTokens: 2, "},
	{"shard/codec.go", "case KindForceRelease:", "case KindForceRelease, KindSkipTokens:"},
	{"shard/machine.go", "case KindForceRelease:",
		"case KindSkipTokens:\nm.nextToken += 1 << 30\nfallthrough\ncase KindForceRelease:"},
	{"node/worker/proposer.go", "admissionDelay Time) bool {", "admissionDelay Time) bool {" +
		`if c.Comment == "` + gatedReason + `" { c.Kind = shard.KindSkipTokens }`},
	{"node/worker/responder.go", "case shard.KindForceRelease:", "case shard.KindForceRelease, shard.KindSkipTokens:"},
}

// nextBuildOverlay applies nextBuildPatch, and returns the path of a file for the -overlay flag of the go command.
func nextBuildOverlay(t *testing.T) string {
	t.Helper()
	dir, replace := t.TempDir(), map[string]string{}
	write := func(name string, content []byte) string {
		path := filepath.Join(dir, strings.ReplaceAll(name, "/", "."))
		if err := os.WriteFile(path, content, 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	for _, p := range nextBuildPatch {
		src := string(e2e.Must(os.ReadFile(filepath.Join(e2e.Repository, p.file)))(t))
		if n := strings.Count(src, p.old); n != 1 {
			t.Fatalf("%s has %d matches of %q, want 1", p.file, n, p.old)
		}
		replace[p.file] = write(p.file, []byte(strings.Replace(src, p.old, p.new, 1)))
	}
	return write("overlay.json", e2e.Must(json.Marshal(map[string]any{"Replace": replace}))(t))
}

// TestNextBuildPatchApplies keeps the patch current between runs of TestFleetUpgrade.
func TestNextBuildPatchApplies(t *testing.T) { nextBuildOverlay(t) }

// buildNext returns the path of a binary of the next cluster version.
func buildNext(t *testing.T) string {
	t.Helper()
	binary := filepath.Join(t.TempDir(), "mortise")
	cmd := exec.Command("go", "build", "-overlay", nextBuildOverlay(t), "-ldflags=-w -X main.version=next",
		"-o", binary, "./ops/mortise")
	cmd.Dir = e2e.Repository
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("building the next version: %v\n%s", err, out)
	}
	return binary
}
