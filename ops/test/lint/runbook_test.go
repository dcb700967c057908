package lint

import (
	"path"
	"regexp"
	"strings"
	"testing"

	"github.com/mortise-lock/mortise/internal/observe/diagnosis"
	"go.yaml.in/yaml/v3"
)

// TestRunbook checks that every finding has a runbook entry, and that every alert has its own entry and a test.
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
	tests, alerts := read(t, "ops/deploy/prometheus/alerts_test.yml"), map[string]bool{}
	for _, g := range rules.Groups {
		for _, r := range g.Rules {
			if byJob.MatchString(r.Expr) {
				t.Errorf("%s mixes the clusters of a job; see the conventions in alerts.yml", r.Alert)
			}
			if r.Alert == "" { // a recording rule
				continue
			}
			alerts[r.Alert] = true
			url := r.Annotations["runbook_url"]
			_, anchor, _ := strings.Cut(url, "#")
			const console = `{{ or $externalLabels.console_url "http://127.0.0.1:7421" }}`
			if want := console + diagnosis.RunbookPath + "#" + anchor; url != want {
				t.Errorf("%s links to %s, want %s", r.Alert, url, want)
			}
			if !strings.HasPrefix(entries[anchor], "\nAlert: `"+r.Alert+"`") {
				t.Errorf("%s links to the entry %q, which does not begin with its name", r.Alert, anchor)
			}
			if !strings.Contains(tests, "- alertname: "+r.Alert+"\n") &&
				!strings.Contains(tests, `'{alertname="`+r.Alert+`"`) {
				t.Errorf("%s has no test in which it fires", r.Alert)
			}
		}
	}
	if n := strings.Count(runbook, "\nAlert: "); n != len(alerts) {
		t.Errorf("the runbook names %d alerts, but there are %d", n, len(alerts))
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
