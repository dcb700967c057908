package console

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mortise-lock/mortise/gateway/api"
	"github.com/mortise-lock/mortise/internal/network/clusterkey"
	"github.com/mortise-lock/mortise/internal/observe/health"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/policy"
	"github.com/mortise-lock/mortise/placement"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// service responds to the methods in the map, by name. Other calls block until their context ends.
type service struct {
	api.Service
	responses map[string]proto.Message
}

func (s service) Call(ctx context.Context, _ api.Caller, method api.Method, _ proto.Message) (api.Response, error) {
	if resp := s.responses[method.Name()]; resp != nil {
		return api.Response{Message: proto.Clone(resp)}, nil
	}
	<-ctx.Done()
	return api.Response{}, status.FromContextError(ctx.Err()).Err()
}

func get(t *testing.T, responses map[string]proto.Message, path string, refresh bool, options ...func(*Config)) string {
	t.Helper()
	cfg := Config{
		Service: service{responses: responses}, ClusterKeys: clusterkey.Fixed("key"), Logger: slog.Default(),
		Identify: func(context.Context, api.Caller) (*policy.Identity, error) { return policy.Unrestricted(""), nil },
		Unready:  func() string { return "" }, ClusterName: func() string { return "prod" },
		ReachesLeader: func() bool { return true },
	}
	for _, apply := range options {
		apply(&cfg)
	}
	h := New(cfg)
	w, r := httptest.NewRecorder(), httptest.NewRequest(http.MethodGet, path, nil)
	if refresh {
		r.Header.Set("HX-Request", "true")
	}
	h.ServeHTTP(w, r)
	if w.Code != http.StatusOK {
		t.Fatalf("%s: status %d: %s", path, w.Code, w.Body)
	}
	if body := w.Body.String(); !strings.Contains(body, "<title>prod · ") || !strings.Contains(body, ">prod</b>") {
		t.Errorf("%s does not name the cluster: %.1000s", path, body)
	}
	if strings.Contains(w.Body.String(), `="/`) {
		t.Errorf("%s has an absolute URL (U6): %s", path, w.Body)
	}
	return w.Body.String()
}

// TestUnresponsiveCluster checks U2.
func TestUnresponsiveCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for route := range pages {
			path, ok := strings.CutPrefix(strings.TrimSuffix(route, "{$}"), "GET ")
			if !ok {
				continue
			}
			start := time.Now()
			body := get(t, nil, path, false)
			if time.Since(start) != firstPaint || !strings.Contains(body, "data-pending") {
				t.Errorf("%s after %v: %s", path, time.Since(start), body)
			}
			if body := get(t, nil, path, true); !strings.Contains(body, "No response within") {
				t.Errorf("the refresh of %s does not explain the timeout: %s", path, body)
			}
		}
	})
}

// TestLargeClusterInTrouble checks U3, and renders the rows that a healthy cluster rarely has.
func TestLargeClusterInTrouble(t *testing.T) {
	var nodes []*placementv1.Node
	for i := range 90 {
		nodes = append(nodes, &placementv1.Node{
			Name: fmt.Sprint("n", i), Address: fmt.Sprintf("10.0.0.%d:7400", i), Region: "eu", Zone: fmt.Sprint(i % 3),
		})
	}
	m, err := placement.InitialMap(strings.Repeat("1", 32), nodes, 4096, 5)
	if err != nil {
		t.Fatal(err)
	}
	var reports []*placementv1.NodeStatus
	for _, n := range m.Nodes {
		s := &placementv1.NodeStatus{
			Node: n.Id, Reachable: n.Id%9 != 0, LowOnSpace: n.Id == 1, UptimeMs: 60_000,
			Process: &placementv1.ProcessStatus{CpuCores: 1.37, Cpus: 4, ResidentBytes: 3 << 30},
		}
		for _, to := range m.Nodes {
			l := &placementv1.Link{Node: to.Id, RttUs: 400}
			if n.Id == 88 && to.Id == 89 {
				l.Failure, l.SilentMs, l.Relay = placementv1.LinkFailure_LINK_FAILURE_UNREACHABLE, 9000, 1
			}
			if to != n && s.Reachable {
				s.Links = append(s.Links, l)
			}
		}
		reports = append(reports, s)
	}
	moves, plan := new(placementv1.PlacementStatusResponse), &placementv1.PlanBalanceResponse{Id: "7-1"}
	pins := new(placementv1.ListPinsResponse)
	for i := range uint32(1000) {
		change := &placementv1.PlannedChange{Shard: i, FromNodes: []uint64{1}, ToNodes: []uint64{2}, Reason: "skew"}
		plan.Changes, moves.Transfers = append(plan.Changes, change), append(moves.Transfers, change)
		moves.Operators = append(moves.Operators, &placementv1.OperatorStatus{
			Operator: &placementv1.Operator{Kind: placementv1.OperatorKind_OPERATOR_KIND_GROW}, CaughtUpPercent: 42,
		})
		moves.Migrations = append(moves.Migrations, &placementv1.MigrationStatus{
			Migration: &placementv1.Migration{Kind: placementv1.MigrationKind_MIGRATION_KIND_SPLIT}, NamesFound: 1234,
		})
		moves.Events = append(moves.Events, &placementv1.PlacementEvent{Shard: &i, Text: fmt.Sprint("event ", i)})
		pins.Pins = append(pins.Pins, &placementv1.PinStatus{
			Pin: &placementv1.Pin{Prefix: fmt.Sprint(i), Region: "eu"}, MisplacedShards: []uint32{1, 2},
		})
	}
	st := health.Evaluate(m, reports)
	for i := range 1000 {
		st.Gateways = append(st.Gateways, &placementv1.GatewayStatus{Name: fmt.Sprint("edge-", i), Embedded: i < 90})
	}
	st.Gateways[999].AgeMs = 60_000
	responses := map[string]proto.Message{
		"ClusterStatus": st, "GetMap": &placementv1.GetMapResponse{Map: m},
		"PlacementStatus": moves, "PlanBalance": plan, "ListPins": pins, "Loads": new(placementv1.LoadsResponse),
		"GetUsage": new(placementv1.GetUsageResponse), "GetHistory": new(placementv1.GetHistoryResponse),
	}
	for path, parts := range map[string][]string{
		"/ui/":               {"unavailable", "node-down", "disk-fault", "80 <small>/ 90"},
		"/ui/topology":       {">full<", "4,096 lock", ">grow<", "42%", ">split<", "event 999", "from 2 shards"},
		"/ui/topology?":      {"137%", "3 GiB", "edge-999", "860 more"},
		"/ui/links":          {"one way block", "via n0", "0.4 ms", "66 more"},
		"/ui/shards?page=99": {"no leader", "4051–4097 of 4,097"},
		"/ui/plan":           {"skew", "900 more", "balance apply 7-1"},
	} {
		body := get(t, responses, path, true)
		if len(body) > 128<<10 {
			t.Errorf("%s has %d bytes", path, len(body))
		}
		for _, part := range parts {
			if !strings.Contains(body, part) {
				t.Errorf("%s lacks %q", path, part)
			}
		}
	}
}

// statusWithout returns the status of one node with two lock shards, in which the given shards have no leader.
func statusWithout(t *testing.T, leaderless ...uint32) *placementv1.ClusterStatusResponse {
	nodes := []*placementv1.Node{{Name: "n1", Address: "10.0.0.1:7400", Region: "eu"}}
	m, err := placement.InitialMap(strings.Repeat("1", 32), nodes, 2, 0)
	if err != nil {
		t.Fatal(err)
	}
	report := &placementv1.NodeStatus{Node: m.Nodes[0].Id, Reachable: true}
	for _, s := range m.Shards {
		if r := s.Replicas[0]; !slices.Contains(leaderless, s.Id) {
			report.Replicas = append(report.Replicas, &placementv1.ReplicaStatus{
				Shard: s.Id, Replica: r.Id, Role: "LEADER",
				Voters: []*placementv1.VoterProgress{{Replica: r.Id, Node: r.Node, Active: true, Replicating: true}},
			})
		}
	}
	return health.Evaluate(m, []*placementv1.NodeStatus{report})
}

// TestPagesAgreeOnPartialOutage checks U7. The gateway is ready, as it is if the shard belongs to another region.
func TestPagesAgreeOnPartialOutage(t *testing.T) {
	responses := map[string]proto.Message{
		"ClusterStatus": statusWithout(t, 2), "List": &lockv1.ListResponse{UnreachableShards: []uint32{2}},
		"ListSessions": &lockv1.ListSessionsResponse{UnreachableShards: []uint32{2}},
	}
	paths := []string{"/ui/sessions?id=1", "/ui/node?name=n1", "/ui/locks?sort=age"}
	for route := range pages {
		if path, ok := strings.CutPrefix(strings.TrimSuffix(route, "{$}"), "GET "); ok {
			paths = append(paths, path)
		}
	}
	synctest.Test(t, func(t *testing.T) {
		for _, path := range paths {
			body := get(t, responses, path, true)
			if !strings.Contains(body, "Some locks are unavailable:</b> 1 of 3 shards have no leader: 2") {
				t.Errorf("%s does not report the outage", path)
			}
			for _, claim := range []string{"No strict lock", "No session", "for no lock", "0 held", "No recent"} {
				if strings.Contains(body, claim) {
					t.Errorf("%s claims %q", path, claim)
				}
			}
		}
	})
}

func TestPolicyShowsNoSecret(t *testing.T) {
	const hash = "sha256:5ec2e7"
	body := get(t, map[string]proto.Message{
		"ClusterStatus": statusWithout(t),
		"GetMap": &placementv1.GetMapResponse{Map: &placementv1.Map{Settings: &placementv1.Settings{
			Policy: &placementv1.Policy{
				Issuers: []*placementv1.Issuer{{Name: "sso", Url: "https://sso.example"}},
				Identities: []*placementv1.Identity{{
					Name: "payouts", Tokens: []*placementv1.StaticToken{{Hash: hash, Expires: "2031"}},
					Oidc: []*placementv1.ClaimMatch{{Issuer: "sso", Value: "ann"}}, Withdrawn: []string{"old/"},
				}},
				Revoked: &placementv1.Revoked{Tokens: []string{hash}, Certificates: []string{"laptop"}},
			},
		}}},
	}, "/ui/policy", true)
	for _, part := range []string{"sso.example", "payouts", "until 2031", "sub = ann", "old/", "laptop"} {
		if !strings.Contains(body, part) {
			t.Errorf("the page lacks %q", part)
		}
	}
	if strings.Contains(body, "5ec2e7") {
		t.Error("the page shows the hash of a token")
	}
}

func TestOutage(t *testing.T) {
	overview := func(leaderless []uint32, withHistory bool) string {
		responses := map[string]proto.Message{"ClusterStatus": statusWithout(t, leaderless...)}
		if withHistory {
			responses["GetHistory"] = &placementv1.GetHistoryResponse{
				Points: []*placementv1.HistoryPoint{{Holds: 62, FailureRate: 340}},
			}
		}
		return get(t, responses, Prefix, true, func(cfg *Config) {
			cfg.ReachesLeader = func() bool { return len(leaderless) < 3 }
			if len(leaderless) > 1 {
				cfg.Unready = func() string { return "no leader" }
			}
		})
	}
	const lastKnown = `62 <span class="badge warning">last known`
	synctest.Test(t, func(t *testing.T) {
		for i, c := range []struct {
			page string
			want []string
		}{
			{overview([]uint32{0}, true), []string{">62</p>"}},
			{overview([]uint32{0, 1}, true), []string{"Some locks are unavailable", lastKnown}},
			{overview([]uint32{0, 1, 2}, true), []string{
				"All strict locks are unavailable", lastKnown, ">340 <small>at running gateways",
			}},
			{overview([]uint32{0, 1, 2}, false), []string{"charts below show old data"}},
		} {
			for _, part := range c.want {
				if !strings.Contains(c.page, part) {
					t.Errorf("page %d lacks %q", i, part)
				}
			}
		}
	})
}

func TestCookie(t *testing.T) {
	const token = "mortise_secret"
	now, old := time.Unix(1_800_000_000, 0), clusterkey.Generate(clusterkey.Primary)
	cookie := sealToken(clusterkey.Keys{old}, token, now.Add(time.Hour))
	next := clusterkey.Generate(clusterkey.Primary)
	old.Role = clusterkey.Retired
	for _, c := range []struct {
		name, cookie string
		keys         clusterkey.Keys
		at           time.Time
		want         string
	}{
		{"during a key rotation", cookie, clusterkey.Keys{next, old}, now, token},
		{"after a key rotation", cookie, clusterkey.Keys{next}, now, ""},
		{"expired", cookie, clusterkey.Keys{old}, now.Add(time.Hour), ""},
		{"truncated", cookie[:len(cookie)-4], clusterkey.Keys{old}, now, ""},
		{"unencrypted", token, clusterkey.Keys{old}, now, ""},
	} {
		if got := openToken(c.keys, c.cookie, c.at); got != c.want {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
	}
	largest := sealToken(clusterkey.Keys{next}, strings.Repeat("x", maxTokenBytes), now)
	if size := len(cookieName) + len(largest); size > 4096 {
		t.Errorf("the largest cookie has %d bytes", size)
	}
}

func TestSignInRedirectsOnlyToPages(t *testing.T) {
	for target, want := range map[string]string{
		"lock?name=a%2Fb": "lock?name=a%2Fb", "./?period=1h": "./?period=1h", "": "./", "../locks": "./",
		"https://example.org/ui/locks": "./", "//example.org": "./", `\\example.org`: "./", "https:locks": "./",
	} {
		if got := pageOrOverview(target); got != want {
			t.Errorf("%q: got %q, want %q", target, got, want)
		}
	}
}

func TestOtherSitesMayOnlyLink(t *testing.T) {
	h := New(Config{
		Identify: func(context.Context, api.Caller) (*policy.Identity, error) { return new(policy.Identity), nil },
	})
	for headers, want := range map[string]int{
		"cross-site image": http.StatusForbidden, "same-site empty": http.StatusForbidden,
		"cross-site iframe": http.StatusForbidden, "cross-site document": http.StatusSeeOther,
		"same-origin empty": http.StatusSeeOther, "cross-site document plan": http.StatusForbidden,
	} {
		site, dest, _ := strings.Cut(headers, " ")
		dest, path, _ := strings.Cut(dest, " ")
		w, r := httptest.NewRecorder(), httptest.NewRequest(http.MethodGet, Prefix+path, nil)
		r.Header.Set("Sec-Fetch-Site", site)
		r.Header.Set("Sec-Fetch-Dest", dest)
		h.ServeHTTP(w, r)
		if w.Code != want {
			t.Errorf("%s: got status %d, want %d", headers, w.Code, want)
		}
	}
}

func TestTenantsShareGraphSlots(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := &Config{Service: service{responses: map[string]proto.Message{"List": new(lockv1.ListResponse)}}}
		slots := make(chan struct{}, 1)
		served := func(id *policy.Identity) bool {
			ctx, cancel := context.WithTimeout(t.Context(), callTimeout)
			defer cancel()
			v := &visit{cfg: cfg, ctx: ctx, identity: id, tenantGraphs: slots}
			return v.why(new(lockv1.DescribeResponse)).Problem == nil
		}
		tenant := new(policy.Identity)
		if !served(tenant) || len(slots) != 0 {
			t.Fatal("a tenant did not take and return a free slot")
		}
		slots <- struct{}{}
		if served(tenant) || !served(policy.Unrestricted("")) {
			t.Error("only a tenant must wait for a slot")
		}
	})
}

func TestBannerNamesNoNodeToTenants(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		page := get(t, nil, Prefix+"locks", true, func(cfg *Config) {
			cfg.Identify = func(context.Context, api.Caller) (*policy.Identity, error) {
				return new(policy.Identity), nil
			}
			cfg.Unready = func() string { return "no placement map from seed-1" }
		})
		if !strings.Contains(page, "locks are unavailable") || strings.Contains(page, "seed-1") {
			t.Errorf("the banner is missing, or names the seed:\n%s", page)
		}
	})
}

func TestPagesShowReservation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, holders := range [][]*lockv1.Holder{nil, {{Client: "worker", Token: 9}}} {
			l := &lockv1.DescribeResponse{Name: "x", Holders: holders,
				Reservation: &lockv1.Reservation{Handle: "mr1.eA", Client: "web", RemainingMs: 59_000, Token: 7,
					Value: "<b>frozen"}}
			responses := map[string]proto.Message{
				"Describe": l, "List": &lockv1.ListResponse{Locks: []*lockv1.DescribeResponse{l}},
			}
			for path, want := range map[string]string{
				"/ui/locks": "reserved by web, 59", "/ui/lock?name=x&why=1": "mr1.eA",
				"/ui/release?name=x&token=7": "reserved by web, 59", "/ui/lock?name=x": "&lt;b&gt;frozen",
			} {
				body := get(t, responses, path, true)
				if !strings.Contains(body, want) || holders != nil && !strings.Contains(body, "worker") {
					t.Errorf("%s lacks %q or the holder: %s", path, want, body)
				}
			}
		}
	})
}

func TestPolicyPageDoesNotGrowWithTeams(t *testing.T) {
	pageBytes := func(teams int) int {
		doc := new(placementv1.Policy)
		for i := range teams {
			doc.Identities = append(doc.Identities, &placementv1.Identity{Name: fmt.Sprint("team-", i)})
		}
		m := &placementv1.Map{Settings: &placementv1.Settings{Policy: doc}}
		return len(get(t, map[string]proto.Message{
			"ClusterStatus": statusWithout(t), "GetMap": &placementv1.GetMapResponse{Map: m},
		}, "/ui/policy", false))
	}
	if small, large := pageBytes(150), pageBytes(1500); large > 2*small {
		t.Errorf("the page has %d bytes with 150 teams, and %d with 1,500", small, large)
	}
}
