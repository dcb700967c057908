//go:build system

package programs

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/mortise-lock/mortise/ops/test/cluster"
)

// A part is a selection of the tests of one package below ops/test in the released tree.
type part struct {
	name, pkg string
	tests     []string
	// releasedOnly is set if the tests use no SDK, or use its internals.
	releasedOnly bool
	// linksSDK is set if the test binary itself is the program, and so must be compiled with the SDK under test.
	// Other test binaries are compiled in released-sdks, because they import packages that any release may change.
	linksSDK bool
}

var parts = []part{
	{name: "guides", pkg: "e2e/guides", tests: []string{
		"TestReadme", "TestTutorial", "TestRegionFailoverGuide", "TestGoGuide", "TestGoGuideRidesOutAnOutage",
		"TestDemo", "TestPayoutExample", "TestCronExample", "TestControllerExample", "TestCacheExample",
		"TestOtelExample", "TestGuideTakeOver",
	}},
	// This program needs its own cluster, because TestReadme leaves a lasting limit for the same name.
	{name: "rollout", pkg: "e2e/guides", releasedOnly: true, tests: []string{"TestGuideSemaphoreRollout"}},
	{name: "sets", pkg: "e2e/guides", tests: []string{
		"TestSetsGuideTransfer", "TestSetsGuidePool", "TestSetsGuideConsumer",
	}},
	{name: "go", pkg: "modules", tests: []string{"TestGuidesOnOldestGo"}},
	{name: "python-typescript", pkg: "conformance", tests: []string{"TestGuides", "TestReservationGuide", "TestSDKs"}},
	{name: "java", pkg: "adapters", tests: []string{"TestJavaGuide", "TestSpringFencedWrite"}},
	{name: "fencing", pkg: "fence", linksSDK: true, tests: []string{"TestDocumentedSQL", "TestDocumentedScripts"}},
	{name: "other-stores", pkg: "stores", tests: []string{"TestStores"}},
	{name: "admin", pkg: "e2e/guides", releasedOnly: true, tests: []string{"TestGuides/cluster", "TestGuides/regions"}},
	{name: "other-languages", pkg: "e2e/languages", releasedOnly: true, tests: []string{
		"TestPrograms/csharp/killed_node", "TestPrograms/ruby/killed_node", "TestPrograms/php/killed_node",
	}},
	{name: "contract", pkg: "conformance", releasedOnly: true, tests: []string{"TestContract"}},
	// The released SDKs must keep their locks when they overload this build's gateway (P11).
	{name: "overload", pkg: "conformance", releasedOnly: true, tests: []string{"TestOverload"}},
}

// With this build's SDKs, only the tests of the guides' programs run. The options of pytest select two tests of
// the SDK, and the file test_guide.py that TestGuides writes.
const (
	testsOfSDKs   = "^TestSDKs$/^typescript$/^internals$|^TestSDKs$/^fences$"
	pytestOptions = "-k 'of_the_guide or test_guide'"
)

func TestMain(m *testing.M) { cluster.Main(m) }

// TestReleasedPrograms runs the parts one at a time. The two runs of a part overlap, because the programs mostly wait.
func TestReleasedPrograms(t *testing.T) {
	released, current := makeTree(t, "released-sdks", copyReleased), makeTree(t, "current-sdks", copyWithCurrentSDKs)
	for _, p := range parts {
		t.Run(p.name, func(t *testing.T) {
			t.Run("released-sdks", func(t *testing.T) {
				t.Parallel()
				p.run(t, released)
			})
			if p.releasedOnly {
				return
			}
			t.Run("current-sdks", func(t *testing.T) {
				t.Parallel()
				if p.linksSDK {
					p.run(t, current)
					return
				}
				// The tests find their documents and SDKs relative to the working directory.
				dir := filepath.Join(current, "ops/test", p.pkg)
				p.run(t, released, "-skip", testsOfSDKs,
					"-exec", fmt.Sprintf(`env -C "%s" "PYTEST_ADDOPTS=%s"`, dir, pytestOptions))
			})
		})
	}
}

// run compiles the part in a tree, and requires each of its tests to pass, with no subtest skipped.
func (p part) run(t *testing.T, tree string, flags ...string) {
	pattern := "^" + strings.ReplaceAll(strings.Join(p.tests, "$|^"), "/", "$/^") + "$"
	args := []string{"test", "-json", "-vet=off", "-tags=system", "-count=1", "-parallel=4", "-timeout=30m"}
	args = slices.Concat(args, flags, []string{"-run", pattern, "./ops/test/" + p.pkg})
	cmd := exec.CommandContext(t.Context(), "go", args...)
	var stderr strings.Builder
	cmd.Dir, cmd.Env, cmd.Stderr = tree, append(os.Environ(), "MORTISE_BIN="+cluster.Binary), &stderr
	events, err := cmd.Output()

	outputs, ended, inconclusive := map[string]string{}, map[string]bool{}, ""
	for line := range bytes.Lines(events) {
		var e struct{ Action, Test, Output string }
		if err := json.Unmarshal(line, &e); err != nil {
			t.Fatalf("%v: %s", err, line)
		}
		outputs[e.Test] += e.Output
		switch {
		case e.Test == "":
		case e.Action == "pass":
			ended[e.Test] = true
		case e.Action == "skip" && strings.Contains(outputs[e.Test], ": inconclusive: "):
			ended[e.Test], inconclusive = true, outputs[e.Test]
		case e.Action == "skip" || e.Action == "fail":
			ended[e.Test] = true
			t.Errorf("%s did not pass:\n%s", e.Test, outputs[e.Test])
		}
	}
	if err != nil {
		t.Errorf("%s: %v\n%s%s", cmd, err, outputs[""], &stderr)
	}
	if inconclusive != "" && !t.Failed() {
		t.Skip("inconclusive: " + inconclusive) // the suite must run again; see package machine
	}
	for _, name := range p.tests {
		if !ended[name] {
			t.Errorf("%s did not run to its end\n%s", name, outputs[name])
		}
	}
}
