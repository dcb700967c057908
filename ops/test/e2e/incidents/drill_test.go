//go:build system

package incidents

import (
	"encoding/json"
	"fmt"
	"net/url"
	"regexp"
	"slices"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/internal/observe/diagnosis"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/e2e/fixture"
)

// A drill divides the ranges and the `for` of the alert rules by alertSpeedup, and limits them to longestAlertWait. The
// thresholds are unchanged, and alerts_test.yml covers the real durations.
const alertSpeedup, longestAlertWait = 30, 30 * time.Second

// drill observes the findings and alerts of a cluster in which a test stages faults. The test fails unless it also sees
// each of them end.
type drill struct {
	*cluster.Cluster
	// timeout bounds each wait.
	timeout    time.Duration
	prometheus string
	// findings and alerts have appeared since the last awaitCleared.
	findings []diagnosis.Kind
	alerts   []string
}

func newDrill(c *cluster.Cluster) *drill {
	d := &drill{Cluster: c, timeout: 90 * time.Second}
	c.T.Cleanup(func() {
		if len(d.findings)+len(d.alerts) > 0 && !c.T.Failed() {
			c.T.Errorf("the test does not wait for the end of %q and %q", d.findings, d.alerts)
		}
	})
	return d
}

// startDrill starts a cluster with one lock shard.
func startDrill(t *testing.T, specs ...cluster.NodeSpec) *drill {
	t.Parallel()
	c := cluster.New(t)
	c.Launch(c.AddNodes(specs...)...)
	c.Init("--shards", "1")
	c.WaitReady(c.Servers...)
	return newDrill(c)
}

// monitor lets a real Prometheus evaluate the alert rules on the servers that have been added so far.
func (d *drill) monitor() {
	duration := regexp.MustCompile(`(\[|for: |offset )(\d+[smh])\b`)
	rules := duration.ReplaceAllStringFunc(alertRules(d.T), func(text string) string {
		m := duration.FindStringSubmatch(text)
		scaled := min(e2e.Must(time.ParseDuration(m[2]))(d.T)/alertSpeedup, longestAlertWait)
		return fmt.Sprint(m[1], scaled.Milliseconds(), "ms")
	})
	var targets []string
	for _, s := range d.Servers {
		targets = append(targets, s.HTTP)
	}
	d.prometheus = startPrometheus(d.T, rules, targets)
	d.awaitSeries("mortise_cluster_state offset 2s", true)
}

func (d *drill) check(err error) {
	d.T.Helper()
	if err != nil {
		d.T.Fatal(err)
	}
}

// do runs a command of the CLI, which must succeed.
func (d *drill) do(line string) { e2e.Admin{T: d.T, Endpoints: []string{d.GRPC}}.Do(line, "") }

// query returns the labels of the series that a PromQL expression selects now.
func (d *drill) query(expression string) ([]struct{ Metric map[string]string }, error) {
	var r struct {
		Status string
		Data   struct {
			Result []struct{ Metric map[string]string }
		}
	}
	_, body, err := cluster.Get(d.prometheus, "/api/v1/query?query="+url.QueryEscape(expression))
	if err == nil && (json.Unmarshal([]byte(body), &r) != nil || r.Status != "success") {
		err = fmt.Errorf("the query failed: %s", body)
	}
	return r.Data.Result, err
}

func (d *drill) awaitSeries(expression string, present bool) {
	d.T.Helper()
	cluster.Eventually(d.T, d.timeout, fmt.Sprintf("%s (present: %v)", expression, present), func() error {
		time.Sleep(500 * time.Millisecond)
		series, err := d.query(expression)
		if err == nil && (len(series) > 0) != present {
			return fmt.Errorf("got %v", series)
		}
		return err
	})
}

// expectAlert waits until an alert fires. matchers selects among its labels, and may be empty.
func (d *drill) expectAlert(name, matchers string) {
	d.T.Helper()
	selector := fmt.Sprintf(`ALERTS{alertstate="firing", alertname=%q, %s}`, name, matchers)
	d.awaitSeries(selector, true)
	d.alerts = append(d.alerts, selector)
}

// awaitDiagnosis repeats mortise cluster diagnose until ok accepts its findings and its unchecked subjects.
func (d *drill) awaitDiagnosis(what string, ok func([]fixture.Finding, []string) bool) {
	d.T.Helper()
	cluster.Eventually(d.T, d.timeout, what, func() error {
		out, errs, _ := cluster.CLI(d.T, d.ClientEnv(cluster.Admin), "cluster", "diagnose", "-o", "json")
		var r struct {
			Findings  []fixture.Finding
			Unchecked []string
		}
		if json.Unmarshal([]byte(out), &r) != nil || r.Findings == nil || !ok(r.Findings, r.Unchecked) {
			time.Sleep(time.Second) // each attempt starts a process
			return fmt.Errorf("got %+v %s", r, errs)
		}
		return nil
	})
}

// expectFinding waits for a finding of the rule whose cause matches the pattern.
func (d *drill) expectFinding(rule, pattern string) {
	d.T.Helper()
	cause := regexp.MustCompile(pattern)
	d.awaitDiagnosis(fmt.Sprintf("%s: %s", rule, pattern), func(found []fixture.Finding, _ []string) bool {
		return slices.ContainsFunc(found, func(f fixture.Finding) bool {
			return f.Rule == rule && cause.MatchString(f.Cause)
		})
	})
	d.findings = append(d.findings, diagnosis.Rules()[rule])
}

// awaitCleared waits until all expected findings and alerts have ended.
func (d *drill) awaitCleared() {
	d.T.Helper()
	expected := func(f fixture.Finding) bool { return slices.Contains(d.findings, f.Kind) }
	d.awaitDiagnosis(fmt.Sprint("the end of ", d.findings), func(found []fixture.Finding, unchecked []string) bool {
		return len(unchecked) == 0 && !slices.ContainsFunc(found, expected)
	})
	for _, selector := range d.alerts {
		d.awaitSeries(selector, false)
	}
	d.T.Logf("appeared and ended: %v %v", d.findings, d.alerts)
	d.findings, d.alerts = nil, nil
}
