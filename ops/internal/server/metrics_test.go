package server

import (
	"context"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/internal/config"
	"github.com/mortise-lock/mortise/ops/internal/loopback"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil/promlint"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/status"
)

var rewrite = flag.Bool("rewrite", false, "rewrite the tables in docs/reference/metrics.md")

// labels lists the permitted metric labels and the bound on each one's cardinality. Client-chosen values such
// as lock names must never be labels.
var labels = map[string]string{
	"caller_region": "the regions in the configurations of gateways, 64 at most; the rest is `other`",
	"reason": "the reasons of [access control](../operate/access.md#credentials), such as " +
		"`ACCESS_DENIED`; 8 at most",
	"limit":    "the scope and limit of a [quota](../operate/quotas.md), such as `client_rate`; 13 at most",
	"listener": "`grpc`, `http`, `metrics`, `pprof`, `internal` and `gossip`",
	"resource": "the [shared resources](../operate/security.md#shared-resources), such as `http_connections`",
	"scope":    "`client` or `prefix`",
	"subject":  "the [teams](../use/teams.md) that the policy and the quotas name, and `(other)`; or only `(all)`",
	"pattern":  "the patterns of [limits](../use/limits.md), 8,192 at most; hidden like `subject`",
	"team":     "the team whose file has the limit, or empty",
	"cause":    "`quota`, `capacity`, `denied` or `invalid`",
	"loss":     "`expired`, `forced`, `revoked` or `dropped`",
	"method":   "the methods of the gRPC services, such as `Acquire`",
	"code":     "the 17 codes of gRPC, such as `OK` and `Unavailable`",
	"file":     "`cert_file`, `ca_file` and `client_ca_file`",
	"setting":  "`tls` and `cluster_key_file`",
	"key_id":   "the IDs of the loaded cluster keys, 4 at most",
	"key_role": "`staged`, `primary` and `retired`",
	"result": "of a fast operation `ok`, `conflict` (held by another token, or free), `strict_only`, `rejected` or " +
		"`failed`; of a team's acquire one of [five](../use/teams.md#metrics)",
	"finding":      "the 18 [kinds](../operate/runbook.md) that concern servers, such as `node-down`",
	"severity":     "`critical` or `warning`",
	"cluster_name": "the one name of the cluster",
	"tier":         "`strict` or `fast`",
	"verb":         "`acquire`, `extend`, `release`, `describe` or `unknown`",
	"version":      "the one version of the process",
}

// startOne starts a single-node cluster with its gateway.
func startOne(t *testing.T) (*Server, *grpc.ClientConn) {
	t.Helper()
	at, err := loopback.Addrs(4)
	if err != nil {
		t.Fatal(err)
	}
	l, err := config.Load(config.Sources{Set: append(tlsSettings(t), "name=n1", "data_dir="+t.TempDir(),
		"cluster_key="+strings.Repeat("ab", 32),
		"listen="+at[0], "gossip.listen="+at[1], "gateway.grpc="+at[2], "gateway.http="+at[3])})
	if err != nil {
		t.Fatal(err)
	}
	s, err := Start(l, "v0.0.0-test", slog.New(slog.NewTextHandler(io.Discard, nil)))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		ctx, cancel := context.WithCancel(context.Background())
		cancel() // skip the graceful shutdown
		s.Stop(ctx)
	})
	creds := credentials.NewTLS(clientTLS(nodePair))
	dial := func(to string) *grpc.ClientConn {
		cc, err := grpc.NewClient("passthrough:///"+to, grpc.WithTransportCredentials(creds))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { cc.Close() })
		return cc
	}
	one := uint32(1)
	shards := uint32(2)
	until(t, "a cluster of one", func() bool {
		_, err = placementv1.NewPlacementServiceClient(dial(s.Address())).Init(t.Context(),
			&placementv1.InitRequest{Nodes: &one, Shards: &shards})
		return err == nil
	})
	until(t, "ready", s.Ready)
	return s, dial(at[2])
}

// until polls ok for up to 20 seconds.
func until(t testing.TB, condition string, ok func() bool) {
	t.Helper()
	tick := time.NewTicker(20 * time.Millisecond)
	defer tick.Stop()
	for end := time.Now().Add(20 * time.Second); !ok(); <-tick.C {
		if time.Now().After(end) {
			t.Fatalf("timed out waiting for %s", condition)
		}
	}
}

// use exercises the instrumented calls with a client and a lock derived from name.
func use(t *testing.T, cc *grpc.ClientConn, name string) {
	t.Helper()
	c, ctx := lockv1.NewLockServiceClient(cc), t.Context()
	s, err := c.OpenSession(ctx, &lockv1.OpenSessionRequest{Client: "client-" + name})
	if err != nil {
		t.Fatal(err)
	}
	g, err := c.Acquire(ctx, &lockv1.AcquireRequest{SessionId: s.SessionId, Name: "lock-" + name})
	if err != nil || !g.Granted {
		t.Fatalf("%v, %v", g, err)
	}
	if _, err := c.Describe(ctx, &lockv1.DescribeRequest{Name: "lock-" + name}); err != nil {
		t.Fatal(err)
	}
	if _, err := c.Release(ctx, &lockv1.ReleaseRequest{Name: "lock-" + name, Token: g.Token}); err != nil {
		t.Fatal(err)
	}
	if _, err := c.Release(ctx, &lockv1.ReleaseRequest{Name: "lock-" + name, Token: g.Token}); err == nil {
		t.Fatal("a second release of the same hold was not rejected")
	}
	if _, err := c.CloseSession(ctx, &lockv1.CloseSessionRequest{SessionId: s.SessionId}); err != nil {
		t.Fatal(err)
	}
}

// ours reports whether Mortise defines the metric.
func ours(name string) bool { return strings.HasPrefix(name, "mortise_") }

// standard reports whether the Go or process collector defines the metric.
func standard(name string) bool {
	return strings.HasPrefix(name, "go_") || strings.HasPrefix(name, "process_")
}

// described returns the help text and labels of every registered metric.
func described(t *testing.T, reg *prometheus.Registry) map[string]metric {
	t.Helper()
	descs := make(chan *prometheus.Desc, 1000)
	go func() { reg.Describe(descs); close(descs) }()
	form := regexp.MustCompile(
		`^Desc\{fqName: "([^"]*)", help: ("(?:[^"\\]|\\.)*"), (?:unit: "[^"]*", )?constLabels: \{(.*)\},` +
			` variableLabels: \{(.*)\}\}$`)
	out := map[string]metric{}
	for d := range descs {
		m := form.FindStringSubmatch(d.String())
		if m == nil {
			t.Fatalf("cannot parse descriptor %s", d)
		}
		help, err := strconv.Unquote(m[2])
		if err != nil {
			t.Fatal(err)
		}
		x := metric{help: help}
		for _, label := range strings.FieldsFunc(m[3]+","+m[4], func(r rune) bool { return r == ',' }) {
			name, _, _ := strings.Cut(label, "=") // a constant label has its value
			x.labels = append(x.labels, name)
		}
		out[m[1]] = x
	}
	return out
}

type metric struct {
	help, kind string
	labels     []string
}

// TestMetricsDocument compares docs/reference/metrics.md with everything that a node
// with its gateway registers.
func TestMetricsDocument(t *testing.T) {
	s, cc := startOne(t)
	use(t, cc, "x")
	useLimit(t, s, cc)
	awaitHealthMetrics(t, s)
	all := described(t, withTeams(s))
	families, err := withTeams(s).Gather()
	if err != nil {
		t.Fatal(err)
	}
	// These are the checks of a current promtool, which is stricter than the one that the end-to-end tests find.
	if problems, err := promlint.NewWithMetricFamilies(families).Lint(); err != nil || len(problems) > 0 {
		t.Errorf("promlint: %v, %v", problems, err)
	}
	for _, f := range families {
		m, ok := all[f.GetName()]
		if !ok {
			t.Errorf("%s is gathered but not described", f.GetName())
		}
		m.kind = strings.ToLower(f.GetType().String())
		all[f.GetName()] = m
		h := f.Metric[0].Histogram
		if h != nil && strings.HasPrefix(f.GetName(), "mortise_node_") && h.GetSampleSum() == 0 {
			t.Errorf("%s has no observations", f.GetName())
		}
	}
	var rows []string
	for name, m := range all {
		if standard(name) {
			continue
		}
		switch {
		case !ours(name):
			t.Errorf("%s lacks the prefix mortise_", name)
		case m.kind == "":
			t.Errorf("%s has no samples; the test must exercise it", name)
		case !strings.HasSuffix(m.help, "."):
			t.Errorf("%s: help %q must end with a period", name, m.help)
		case strings.HasSuffix(name, "_total") != (m.kind == "counter"):
			t.Errorf("%s is a %s; the suffix _total is for counters, and required for them", name, m.kind)
		}
		for _, l := range m.labels {
			if labels[l] == "" {
				t.Errorf("%s has label %s, which has no documented cardinality bound", name, l)
			}
		}
		rows = append(rows, fmt.Sprintf("| `%s` | %s | %s | %s |",
			name, m.kind, orNone(strings.Join(m.labels, ", ")), m.help))
	}
	slices.Sort(rows)
	table := "\n| name | type | labels | meaning |\n| --- | --- | --- | --- |\n" +
		strings.Join(rows, "\n") + "\n"
	var bounds []string
	for l, b := range labels {
		bounds = append(bounds, fmt.Sprintf("| `%s` | %s |", l, b))
	}
	slices.Sort(bounds)
	table += "\n| label | values |\n| --- | --- |\n" + strings.Join(bounds, "\n") + "\n\n"

	file := filepath.Join("..", "..", "..", "docs", "reference", "metrics.md")
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	const begin, end = "<!-- begin -->\n", "<!-- end -->\n"
	before, rest, ok1 := strings.Cut(string(text), begin)
	was, after, ok2 := strings.Cut(rest, end)
	if !ok1 || !ok2 {
		t.Fatalf("%s lacks the lines %s%s", file, begin, end)
	}
	if *rewrite {
		if err := os.WriteFile(file, []byte(before+begin+table+end+after), 0o644); err != nil {
			t.Fatal(err)
		}
		was = table
	}
	if was != table {
		t.Errorf("%s is not up to date; go test ./ops/internal/server -run TestMetricsDocument -rewrite. Want:\n%s",
			file, table)
	}
	for _, name := range regexp.MustCompile(`mortise_[a-z0-9_]+`).FindAllString(before+after, -1) {
		family := strings.TrimSuffix(strings.TrimSuffix(name, "_bucket"), "_sum")
		if _, ok := all[name]; !ok && name != "mortise_cluster" && all[family].kind != "histogram" {
			t.Errorf("%s names %s, which does not exist", file, name)
		}
	}
}

// A gateway's per-region acquire counts reach the node's metrics and ListPins.
func TestCallersAreCounted(t *testing.T) {
	s, cc := startOne(t)
	use(t, cc, "x")
	until(t, "a caller in region main", func() bool {
		r, err := placementv1.NewPlacementServiceClient(cc).ListPins(t.Context(), &placementv1.ListPinsRequest{})
		if err != nil || len(r.Callers) == 0 {
			return false
		}
		c := r.Callers[0]
		if c.Prefix != "" || c.Region != "main" || len(c.From) != 1 || c.From[0].Region != "main" ||
			c.From[0].Acquires == 0 || c.From[0].P50Us == 0 {
			t.Fatalf("callers: %v", c)
		}
		return true
	})
	families, err := s.registry.Gather()
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range families {
		if f.GetName() == "mortise_node_acquires_total" &&
			(f.Metric[0].Label[0].GetValue() != "main" || f.Metric[0].Counter.GetValue() != 1) {
			t.Errorf("got %v, want one acquire from region main", f.Metric)
		}
	}
}

func orNone(s string) string {
	if s == "" {
		return "none"
	}
	return s
}

// The number of series does not grow with the number of locks, sessions or clients. Periodic samplers add their series
// at some time after the start, but only once, whereas a label for a lock or a client adds series in every round.
func TestSeriesAreBounded(t *testing.T) {
	s, cc := startOne(t)
	const rounds, clients = 10, 100
	var added []string
	for round := range rounds {
		before := series(t, withTeams(s))
		for i := range clients {
			use(t, cc, fmt.Sprintf("%d-%d", round, i))
		}
		added = slices.DeleteFunc(series(t, withTeams(s)), func(x string) bool { return slices.Contains(before, x) })
		if len(added) == 0 {
			return
		}
	}
	t.Errorf("each of %d rounds added series; the last added:\n%s", rounds, strings.Join(added, "\n"))
}

// withTeams returns the metrics of a caller that may see the teams.
func withTeams(s *Server) *prometheus.Registry {
	reg := prometheus.NewRegistry()
	reg.MustRegister(s.registry, s.monitor.Teams())
	return reg
}

// series lists all series of this project, by name and labels.
func series(t *testing.T, reg *prometheus.Registry) (out []string) {
	t.Helper()
	families, err := reg.Gather()
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range families {
		if !ours(f.GetName()) {
			continue
		}
		for _, m := range f.Metric {
			name := f.GetName()
			for _, l := range m.Label {
				name += fmt.Sprintf(" %s=%q", l.GetName(), l.GetValue())
			}
			out = append(out, name)
		}
	}
	return out
}

// awaitHealthMetrics waits for the mortise_cluster_* series, which appear after the first health evaluation.
func awaitHealthMetrics(t *testing.T, s *Server) {
	t.Helper()
	until(t, "health metrics", func() bool { return slices.Contains(series(t, withTeams(s)), "mortise_cluster_state") })
}

// useLimit takes two permits under a setting, and waits until the metrics show them.
func useLimit(t *testing.T, s *Server, cc *grpc.ClientConn) {
	t.Helper()
	c, ctx := lockv1.NewLockServiceClient(cc), t.Context()
	change := &lockv1.SetLimitRequest{Name: "gpu/*", Limit: new(uint32(3)), Reason: "test"}
	until(t, "the limit to be stored", func() bool { // a ready gateway may not know the meta shard's leader yet
		_, err := c.SetLimit(ctx, change)
		if err != nil && status.Code(err) != codes.Unavailable {
			t.Fatal(err)
		}
		return err == nil
	})
	session, err := c.OpenSession(ctx, &lockv1.OpenSessionRequest{Client: "trainer", TtlMs: new(uint64(60_000))})
	if err != nil {
		t.Fatal(err)
	}
	g, err := c.Acquire(ctx, &lockv1.AcquireRequest{SessionId: session.SessionId, Name: "gpu/1",
		Mode: lockv1.Mode_MODE_COUNTED, Permits: new(uint32(2)), Limit: new(uint32(9))})
	if err != nil || !g.Granted {
		t.Fatalf("%v, %v", g, err)
	}
	want := map[string]float64{"permits": 3, "locks": 1, "permits_held": 2, "waiters": 0, "overridden_locks": 1}
	until(t, "the metrics of the limit", func() bool {
		families, err := withTeams(s).Gather()
		got := map[string]float64{}
		for _, f := range families {
			if name, ok := strings.CutPrefix(f.GetName(), "mortise_limit_"); ok {
				got[name] = f.Metric[0].Gauge.GetValue()
			}
		}
		return err == nil && maps.Equal(got, want)
	})
}
