package lint

import (
	"go/ast"
	"go/types"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/mortise-lock/mortise/internal/observe/diagnosis"
	"go.yaml.in/yaml/v3"
)

// TestRunbook checks that every finding has a runbook entry.
func TestRunbook(t *testing.T) {
	runbook, entries := read(t, "docs/operate/runbook.md"), map[string]string{}
	for _, entry := range strings.Split(runbook, "\n## ")[1:] {
		title, body, _ := strings.Cut(entry, "\n")
		entries[strings.ToLower(strings.ReplaceAll(title, " ", "-"))] = body
	}
	for _, kind := range diagnosis.Kinds() {
		if entries[string(kind)] == "" {
			t.Errorf("the finding %s has no entry", kind)
		}
	}
	for _, link := range regexp.MustCompile(`\]\(#([^)]+)\)`).FindAllStringSubmatch(runbook, -1) {
		if entries[link[1]] == "" {
			t.Errorf("the runbook links to the missing entry %s", link[1])
		}
	}
}

// expectedByTests returns the strings in the arguments that end-to-end tests pass to the functions or methods with
// these names. Of a pattern "^NAME: TEXT", it returns the name.
func expectedByTests(t *testing.T, functions ...string) map[string]bool {
	args := map[string]bool{}
	for _, f := range goFiles(t) {
		if !strings.HasPrefix(f.path, "ops/test/e2e/") && f.dir() != "ops/test/upgrade" {
			continue
		}
		for n := range ast.Preorder(f.ast) {
			call, ok := n.(*ast.CallExpr)
			if !ok {
				continue
			}
			name := types.ExprString(call.Fun)
			if slices.Contains(functions, name[strings.LastIndex(name, ".")+1:]) {
				for arg := range ast.Preorder(call) {
					if literal, ok := arg.(*ast.BasicLit); ok {
						text, _, _ := strings.Cut(strings.Trim(literal.Value, "\"`^"), ":")
						args[text] = true
					}
				}
			}
		}
	}
	return args
}

// TestFindingsComeFromFaults requires a test on real nodes for each rule. The helpers fail a test that does not also
// see the finding end, except awaitCauses, which the test must call again.
func TestFindingsComeFromFaults(t *testing.T) {
	expected := expectedByTests(t, "expectFinding", "AwaitIncident", "stageNetworkFaults", "awaitCauses")
	for rule := range diagnosis.Rules() {
		if !expected[rule] {
			t.Errorf("no test produces a finding of the rule %s from its fault; see ops/test/e2e/incidents", rule)
		}
	}
}

// TestAlerts checks that there are few alerts, and that each is documented and fires on a real fault.
func TestAlerts(t *testing.T) {
	const maxAlerts, page = 15, "docs/operate/runbook.md"
	var rules struct {
		Groups []struct {
			Rules []struct {
				Alert, Expr string
				Annotations map[string]string
			}
		}
	}
	if err := yaml.Unmarshal([]byte(read(t, "ops/deploy/prometheus/alerts.yml")), &rules); err != nil {
		t.Fatal(err)
	}
	byJob := regexp.MustCompile(`(by|on) \(job\b`)
	text, expected, alerts := read(t, page), expectedByTests(t, "expectAlert"), 0
	for _, g := range rules.Groups {
		for _, r := range g.Rules {
			if byJob.MatchString(r.Expr) {
				t.Errorf("%s mixes the clusters of a job; see the conventions in alerts.yml", r.Alert)
			}
			if r.Alert == "" { // a recording rule
				continue
			}
			alerts++
			const want = `{{ or $externalLabels.console_url "http://127.0.0.1:7421" }}/ui/` + page
			if url := r.Annotations["runbook_url"]; url != want {
				t.Errorf("%s links to %s, want %s", r.Alert, url, want)
			}
			if !strings.Contains(text, "\n| `"+r.Alert+"` |") {
				t.Errorf("%s does not list %s", page, r.Alert)
			}
			if !expected[r.Alert] {
				t.Errorf("no test fires %s with a real fault; see drill in ops/test/e2e/incidents", r.Alert)
			}
		}
	}
	if n := strings.Count(text, "\n| `Mortise"); n != alerts || alerts > maxAlerts {
		t.Errorf("there are %d alerts, and %s lists %d; want the same, and at most %d", alerts, page, n, maxAlerts)
	}
}

// TestMonitoredMetricsExist relies on docs/reference/metrics.md, which a test generates from a running server.
func TestMonitoredMetricsExist(t *testing.T) {
	documented := read(t, "docs/reference/metrics.md")
	metric := regexp.MustCompile(`\b(mortise_\w+?)(?:_bucket|_sum|_count)?\b`)
	for _, file := range []string{
		"ops/deploy/prometheus/alerts.yml", "ops/deploy/grafana/mortise.json", "docs/operate/runbook.md",
	} {
		for _, m := range metric.FindAllStringSubmatch(read(t, file), -1) {
			if m[1] != "mortise_cluster" && !strings.Contains(documented, "| `"+m[1]+"` |") {
				t.Errorf("%s uses the unknown metric %s", path.Base(file), m[0])
			}
		}
	}
}
