//go:build system

package incidents

import (
	"encoding/json"
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
)

// promtool runs promtool with the given standard input, and fails the test unless it succeeds.
func promtool(t *testing.T, input string, args ...string) {
	t.Helper()
	if _, err := exec.LookPath("promtool"); err != nil {
		t.Skip("install Prometheus to enable (apt-get install prometheus): promtool was not found")
	}
	cmd := exec.Command("promtool", args...)
	cmd.Stdin = strings.NewReader(input)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("promtool %s: %v\n%s", strings.Join(args, " "), err, out)
	}
}

func alertRules(t *testing.T) string {
	return string(e2e.Must(os.ReadFile(e2e.Repository + "/ops/deploy/prometheus/alerts.yml"))(t))
}

// startPrometheus scrapes the targets and evaluates the rules every second. It returns the address of the API.
func startPrometheus(t *testing.T, rules string, targets []string) string {
	promtool(t, "", "--version")
	web, dir := cluster.FreeAddr(t), t.TempDir()
	config := fmt.Sprintf("global: {scrape_interval: 1s, evaluation_interval: 1s}\nrule_files: [alerts.yml]\n"+
		"scrape_configs: [{job_name: pods, static_configs: [{targets: %s}]}]\n", e2e.Must(json.Marshal(targets))(t))
	for name, text := range map[string]string{"prometheus.yml": config, "alerts.yml": rules} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	cluster.StartProcess(t, "prometheus", exec.Command("prometheus", "--config.file", dir+"/prometheus.yml",
		"--storage.tsdb.path", dir+"/data", "--web.listen-address", web))
	return web
}

func TestAlertRules(t *testing.T) {
	t.Parallel()
	promtool(t, "", "check", "rules", e2e.Repository+"/ops/deploy/prometheus/alerts.yml")
	promtool(t, "", "test", "rules", e2e.Repository+"/ops/deploy/prometheus/alerts_test.yml")
}

// dashboardQueries returns the PromQL of the dashboard's panels and variables, with the variables expanded.
func dashboardQueries(t *testing.T, clusterID string) (queries []string) {
	var dashboard struct {
		Panels []struct {
			Type, Title, Interval string
			Targets               []struct {
				Expr    string
				Instant bool
			}
		}
		Templating struct {
			List []struct{ Type, Query string }
		}
	}
	text := e2e.Must(os.ReadFile(e2e.Repository + "/ops/deploy/grafana/mortise.json"))(t)
	if err := json.Unmarshal(text, &dashboard); err != nil {
		t.Fatal(err)
	}
	expand := strings.NewReplacer("$namespace", ".*", "$job", ".*", "$cluster", clusterID,
		"$instance", ".+", "$team", ".+", "$__rate_interval", "1m").Replace
	for _, p := range dashboard.Panels {
		for _, target := range p.Targets {
			queries = append(queries, expand(target.Expr))
			switch e := target.Expr; {
			case strings.Count(e, "{") != strings.Count(e, `{mortise_cluster="$cluster"`):
				t.Errorf("%s mixes the clusters of a job", p.Title)
			case p.Type == "stat" && !target.Instant:
				t.Errorf("%s keeps showing the last value of a cluster that has vanished", p.Title)
			case strings.Contains(e, "$__rate_interval") && p.Interval != "1m":
				t.Errorf("%s is empty if Prometheus scrapes less often than the data source assumes", p.Title)
			}
		}
	}
	labelValues := regexp.MustCompile(`^label_values\((.*), (\w+)\)$`)
	for _, v := range dashboard.Templating.List {
		if v.Type == "query" {
			queries = append(queries, expand(labelValues.ReplaceAllString(v.Query, "count by ($2) ($1)")))
		}
	}
	n := strings.Count(string(text), `"expr"`) + strings.Count(string(text), "label_values(")
	if len(queries) != n {
		t.Fatalf("found %d of the dashboard's %d queries", len(queries), n)
	}
	return queries
}

// TestDashboardHasData lets a real Prometheus scrape the demo, and runs every query of the Grafana dashboard, and
// every selector of the alert rules that depends on label values.
func TestDashboardHasData(t *testing.T) {
	t.Parallel()
	promtool(t, "", "--version")
	grpcAddr := cluster.FreeAddr(t)
	targets := []string{cluster.FreeAddr(t)}
	cluster.StartProcess(t, "mortise dev", exec.Command(cluster.Binary, "dev", "--demo", "--data", t.TempDir(),
		"--grpc", grpcAddr, "--http", targets[0])).WaitLog(t, `\bready\b`, time.Minute)
	api := placementv1.NewPlacementServiceClient(cluster.Dial(t, grpcAddr))
	m := e2e.Must(api.GetMap(t.Context(), &placementv1.GetMapRequest{}))(t).Map
	for _, n := range m.Nodes {
		targets = append(targets, n.HttpAddress)
	}
	rules := alertRules(t)
	web := startPrometheus(t, rules, targets)
	poll := func(path string, ok func(body string) bool) {
		t.Helper()
		cluster.Eventually(t, time.Minute, path, func() error {
			_, body, err := cluster.Get(web, path)
			if err != nil || !ok(body) {
				time.Sleep(500 * time.Millisecond)
				return fmt.Errorf("%v: %s", err, body)
			}
			return nil
		})
	}
	number := regexp.MustCompile(`"value":\[[\d.]+,"\d`) // excludes NaN
	selectors := regexp.MustCompile(`\b(mortise|process)_\w+\{[^}%]+\}`).FindAllString(rules, -1)
	queries := append(dashboardQueries(t, m.ClusterId), selectors...)
	for _, query := range queries {
		poll("/api/v1/query?query="+url.QueryEscape(query), number.MatchString)
	}
	t.Logf("%d queries returned data", len(queries))
	poll("/api/v1/rules", func(body string) bool {
		n := strings.Count(body, `"health"`)
		return n > 0 && n == strings.Count(body, `"health":"ok"`)
	})
	for _, target := range targets[:2] { // a standalone gateway and a node
		_, metrics, err := cluster.Get(target, "/metrics")
		promtool(t, e2e.Must(metrics, err)(t), "check", "metrics")
	}
}
