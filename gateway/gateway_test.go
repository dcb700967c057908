package gateway

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/coder/websocket"
	"github.com/mortise-lock/mortise/internal/network/clusterkey"
	"github.com/mortise-lock/mortise/internal/network/relay"
	"github.com/mortise-lock/mortise/internal/network/rpc"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"
)

// fakeNode is one node that leads one shard: exclusive locks without queues.
type fakeNode struct {
	nodev1.UnimplementedNodeServiceServer
	placementv1.UnimplementedPlacementServiceServer
	m  *placementv1.Map
	mu sync.Mutex

	locks map[string]uint64
	next  uint64
}

func (f *fakeNode) WatchMap(r *placementv1.WatchMapRequest, s placementv1.PlacementService_WatchMapServer) error {
	if err := s.Send(&placementv1.WatchMapResponse{Map: f.m}); err != nil {
		return err
	}
	<-s.Context().Done()
	return s.Context().Err()
}

func (f *fakeNode) ClusterStatus(
	context.Context, *placementv1.ClusterStatusRequest,
) (*placementv1.ClusterStatusResponse, error) {
	return &placementv1.ClusterStatusResponse{Map: f.m}, nil
}

func (f *fakeNode) Exchange(s nodev1.NodeService_ExchangeServer) error {
	if err := s.Send(&nodev1.ExchangeResponse{NodeTimeMs: 1,
		Leaders: []*nodev1.LeaderHint{{Shard: 1, Term: 6, Node: 1}}}); err != nil {
		return err
	}
	first := true
	for {
		in, err := s.Recv()
		if err != nil {
			return err
		}
		if first && in.ClusterId != f.m.ClusterId {
			return status.Error(codes.FailedPrecondition, "foreign cluster")
		}
		first = false
		out := &nodev1.ExchangeResponse{NodeTimeMs: 2, Pong: in.Ping}
		for _, q := range in.Requests {
			out.Responses = append(out.Responses, f.serve(q))
		}
		for _, r := range in.GetRenew().GetRenewals() {
			// All grants have the same tag.
			out.Renewed = append(out.Renewed, &nodev1.Renewed{Number: r.Number, Unchanged: []byte{1}})
		}
		if err := s.Send(out); err != nil {
			return err
		}
	}
}

func (f *fakeNode) serve(q *nodev1.Request) *nodev1.Response {
	f.mu.Lock()
	defer f.mu.Unlock()
	r := &nodev1.Response{Id: q.Id, Result: &nodev1.Response_Done{Done: &nodev1.Done{}}}
	switch op := q.Op.(type) {
	case *nodev1.Request_Acquire:
		a := &nodev1.AcquireResult{}
		if f.locks[op.Acquire.Name] != 0 {
			a.State = &nodev1.AcquireResult_Ended{Ended: &nodev1.Ended{Reason: nodev1.EndReason_END_REASON_BUSY,
				Holders: []*lockv1.Holder{{Client: "someone"}}}}
		} else {
			f.next++
			f.locks[op.Acquire.Name] = f.next
			a.State = &nodev1.AcquireResult_Granted{Granted: &nodev1.Granted{
				Token: f.next, LeaseMs: 10000, Shard: 1, Registration: 1, Epoch: 1,
			}}
		}
		r.Result = &nodev1.Response_Acquire{Acquire: a}
	case *nodev1.Request_Release:
		if f.locks[op.Release.Name] != op.Release.Token {
			r.Result = nil
			r.Failure = &lockv1.Failure{Code: int32(codes.FailedPrecondition), Message: "the token is not current",
				Detail: &lockv1.ErrorDetail{Reason: "TOKEN_NOT_CURRENT", Field: "token"}}
		} else {
			delete(f.locks, op.Release.Name)
		}
	case *nodev1.Request_ForceRelease: // echoes the actor
		released := []*lockv1.Holder{{Client: op.ForceRelease.Actor}}
		r.Result = &nodev1.Response_ForceRelease{ForceRelease: &lockv1.ForceReleaseResponse{Released: released}}
	case *nodev1.Request_Describe:
		d := &lockv1.DescribeResponse{}
		if t := f.locks[op.Describe.Name]; t != 0 {
			d.Holders = []*lockv1.Holder{{Client: "someone", Token: t}}
		}
		r.Result = &nodev1.Response_Describe{Describe: d}
	}
	return r
}

func (f *fakeNode) run(t testing.TB, lis net.Listener) {
	srv := grpc.NewServer(identifyAs(rpc.Identity{Cluster: f.m.ClusterId, Address: lis.Addr().String()}))
	nodev1.RegisterNodeServiceServer(srv, f)
	placementv1.RegisterPlacementServiceServer(srv, f)
	relay.NewPool(relay.Config{}).ServeProbes(srv)
	go srv.Serve(lis)
	t.Cleanup(srv.Stop)
}

func identifyAs(id rpc.Identity) grpc.ServerOption {
	return grpc.Creds(rpc.Identifying(insecure.NewCredentials(), func() rpc.Identity { return id },
		func(net.Addr, string) {}))
}

// start runs a fake node and a gateway over it.
func start(t testing.TB) (*Gateway, *fakeNode) {
	t.Helper()
	return startCluster(t, clusterA)
}

// startCluster runs a fake node and a gateway with the given cluster ID. It returns once the gateway is
// ready.
func startCluster(t testing.TB, clusterID string) (*Gateway, *fakeNode) {
	t.Helper()
	f, lis := newFakeNode(t, clusterID)
	f.run(t, lis)
	return serve(t, Config{ClusterKeys: clusterkey.Fixed("0123456789abcdef"), Seeds: []string{lis.Addr().String()},
		Listen: "127.0.0.1:0", HTTPListen: "127.0.0.1:0", MapPath: t.TempDir() + "/map"}), f
}

func newFakeNode(t testing.TB, clusterID string) (*fakeNode, net.Listener) {
	t.Helper()
	lis, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	f := &fakeNode{locks: map[string]uint64{}, next: 1000}
	f.m = &placementv1.Map{ClusterId: clusterID, Generation: 1,
		Nodes: []*placementv1.Node{{Id: 1, Name: "n1", Address: lis.Addr().String(), Region: "eu", Zone: "eu-a"}},
		Shards: []*placementv1.Shard{{Id: 0, Region: "eu", Replicas: []*placementv1.Replica{{Id: 1, Node: 1}}},
			{
				Id: 1, Region: "eu", Owns: []*placementv1.Selector{{HashLast: 1<<64 - 1}},
				Replicas: []*placementv1.Replica{{Id: 2, Node: 1}}, Generation: 1,
			}},
		Pins: []*placementv1.Pin{{Prefix: "", Region: "eu"}}, NextNodeId: 2, NextShardId: 2, NextReplicaId: 3}
	return f, lis
}

// serve runs a gateway, and returns it once it is ready.
func serve(t testing.TB, cfg Config) *Gateway {
	t.Helper()
	g, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- g.Serve(ctx) }()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Errorf("Serve: %v", err)
		}
	})
	awaitReady(t, g)
	return g
}

func dialGateway(t testing.TB, g *Gateway) *grpc.ClientConn {
	t.Helper()
	cc, err := grpc.NewClient(g.Addr().String(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { cc.Close() })
	return cc
}

func openCall() *lockv1.Call {
	return &lockv1.Call{Request: &lockv1.Call_Open{Open: &lockv1.OpenSessionRequest{Client: "c"}}}
}

func acquireCall(seq uint64, name string) *lockv1.Call {
	return &lockv1.Call{Id: seq, Request: &lockv1.Call_Acquire{Acquire: &lockv1.AcquireRequest{Seq: seq, Name: name}}}
}

// acquireOnStream opens a session and acquires a free lock, in one frame. It returns the fencing token.
func acquireOnStream(t *testing.T, st lockv1.LockService_SessionClient, name string) uint64 {
	t.Helper()
	// Recv reports the failure of Send.
	_ = st.Send(&lockv1.SessionRequest{Calls: []*lockv1.Call{openCall(), acquireCall(1, name)}})
	for {
		f, err := st.Recv()
		if err != nil {
			t.Fatal(err)
		}
		for _, r := range f.Replies {
			if r.GetAcquire().GetGranted() {
				return r.GetAcquire().Token
			} else if r.GetOpen() == nil {
				t.Fatalf("acquire: %v", r)
			}
		}
	}
}

func TestStreamAndHTTP(t *testing.T) {
	g, _ := start(t)
	cc := dialGateway(t, g)
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	st, err := lockv1.NewLockServiceClient(cc).Session(ctx)
	if err != nil {
		t.Fatal(err)
	}
	token := acquireOnStream(t, st, "x")
	// The same lock through HTTP.
	base := "http://" + g.HTTPAddr().String()
	post := func(path, body string) map[string]any {
		resp, err := http.Post(base+"/v1/LockService/"+path, "application/json", strings.NewReader(body))
		if err != nil {
			t.Fatal(err)
		}
		defer resp.Body.Close()
		b, _ := io.ReadAll(resp.Body)
		m := map[string]any{}
		if err := json.Unmarshal(b, &m); err != nil {
			t.Fatalf("%s: %s", path, b)
		}
		return m
	}
	s := post("OpenSession", `{"client":"curl","ttl_ms":10000}`)["session_id"].(string)
	if a := post("Acquire", fmt.Sprintf(`{"session_id":%q,"name":"x"}`, s)); a["granted"] != false ||
		a["holder"] != "someone" {
		t.Errorf("acquire: %v", a)
	}
	if a := post("Release", fmt.Sprintf(`{"name":"x","token":%d}`,
		token+1)); a["error"].(map[string]any)["field"] != "token" {
		t.Errorf("release: %v", a)
	}
	if a := post("Release", fmt.Sprintf(`{"name":"x","token":%d}`, token)); len(a) != 0 {
		t.Errorf("release: %v", a)
	}
	grant := post("Acquire", fmt.Sprintf(`{"session_id":%q,"name":"x","seq":1,"first_incomplete_seq":1}`, s))
	if grant["granted"] != true || grant["lease_for_ms"] != 10000.0 {
		t.Errorf("acquire: %v", grant)
	}
	renewal := post("KeepAlive", fmt.Sprintf(`{"session_id":%q,"tags":{%q:0}}`, s, grant["tag"]))
	if fmt.Sprint(renewal["renewed_tags"]) != fmt.Sprintf("[%s]", grant["tag"]) {
		t.Errorf("keep-alive: %v", renewal)
	}
	if h, err := healthpb.NewHealthClient(cc).Check(ctx, &healthpb.HealthCheckRequest{}); err != nil ||
		h.Status != healthpb.HealthCheckResponse_SERVING {
		t.Errorf("health: %v %v", h, err)
	}
	if r, err := placementv1.NewPlacementServiceClient(cc).ClusterStatus(ctx,
		&placementv1.ClusterStatusRequest{}); err != nil || r.Map == nil {
		t.Errorf("cluster status: %v %v", r, err)
	}
	for _, path := range []string{"/livez", "/readyz", "/metrics"} {
		if resp, err := http.Get(base + path); err != nil || resp.StatusCode != 200 {
			t.Errorf("%s: %v %v", path, resp, err)
		} else {
			resp.Body.Close()
		}
	}
	g.nodeMu.Lock()
	d := g.nodes[1].rtt.Load().stats()
	g.nodeMu.Unlock()
	if d.Min <= 0 || d.Smoothed < d.Min || d.Smoothed > 10*time.Second {
		t.Errorf("implausible RTT to the node: %+v", d)
	}
	if err := g.Shutdown(ctx); err != nil {
		t.Errorf("shutdown: %v", err)
	}
	if _, err := st.Recv(); reason.FromError(err) != reason.ShuttingDown {
		t.Errorf("the stream ended with %v, want SHUTTING_DOWN", err)
	}
}

// Whether the decoder or the core rejects a request, the error names the field and its rule.
func TestInvalidSessionCallsOverHTTP(t *testing.T) {
	g, _ := start(t)
	opened, err := lockv1.NewLockServiceClient(dialGateway(t, g)).
		OpenSession(t.Context(), &lockv1.OpenSessionRequest{Client: "c"})
	if err != nil {
		t.Fatal(err)
	}
	repeat := func(n int, format string) string {
		entries := make([]string, n)
		for i := range entries {
			entries[i] = fmt.Sprintf(format, i+1)
		}
		return strings.Join(entries, ",")
	}
	const requestID = `"request_id":"0123456789abcdef0123456789abcdef"`
	for _, tc := range []struct{ call, fields, field, rule string }{
		{"KeepAlive", `"tags":["AQEA"]`, "tags", "must be an object that maps each tag to a whole number"},
		{"KeepAlive", `"tags":{"garbage!":0}`, "tags", "must contain only unmodified tags"},
		{"KeepAlive", `"tags":{` + repeat(16_385, `"%d":0`) + `}`, "tags", "at most 16384 entries (has 16385)"},
		{"KeepAlive", `"holds":[` + repeat(32_769, `{"name":"x","token":%d}`) + `]`, "holds", "at most 32768 entries"},
		{"KeepAlive", `"checksum_below":9007199254740992`, "checksum_below", "must be 0 to 9007199254740991"},
		{"CloseSession", `"tags":{"AQEA":0}`, "tags", "must be an array of strings"},
		{"CloseSession", `"tags":["garbage!"]`, "tags", "must contain only unmodified tags"},
		{"CloseSession", `"tags":[` + repeat(16_385, `"%d"`) + `]`, "tags", "at most 16384 entries"},
		{"CloseSession", `"names":[` + repeat(16_385, `"%d"`) + `]`, "names", "at most 16384 entries"},
		{"Acquire", `"name":"x","seq":1,` + requestID, "request_id", "must not be set together with seq"},
		{"Acquire", `"name":"x","seq":1,"tier":"fast"`, "seq", "is for the strict tier only; use request_id"},
		{"Acquire", `"name":"x","seq":9007199254740992`, "seq", "must be 1 to 9007199254740991"},
		{"Acquire", `"name":"x","first_incomplete_seq":1`, "seq", "must be set when first_incomplete_seq is"},
		{"Acquire", `"name":"x","poll":true`, "request_id", "is required with poll, unless seq is set"},
		{"Release", `"name":"x","token":1,"seq":1,` + requestID, "request_id", "must not be set together with seq"},
		{"Cancel", `"name":"x"`, "request_id", "must be set, unless seq is"},
	} {
		body := fmt.Sprintf(`{"session_id":%q,%s}`, opened.SessionId, tc.fields)
		url := fmt.Sprintf("http://%s/v1/LockService/%s", g.HTTPAddr(), tc.call)
		resp, err := http.Post(url, "application/json", strings.NewReader(body))
		if err != nil {
			t.Fatal(err)
		}
		var got struct {
			Error struct{ Field, Message string }
		}
		err = json.NewDecoder(resp.Body).Decode(&got)
		resp.Body.Close()
		if err != nil || resp.StatusCode != http.StatusBadRequest || got.Error.Field != tc.field ||
			!strings.Contains(got.Error.Message, tc.rule) {
			t.Errorf("%s with %.60s: got %d %+v, %v; want 400 with %s %s",
				tc.call, tc.fields, resp.StatusCode, got.Error, err, tc.field, tc.rule)
		}
	}
}

// BenchmarkPairs measures acquire/release pairs against a fake node: the cost of the gateway and two gRPC
// hops.
func BenchmarkPairs(b *testing.B) {
	g, _ := start(b)
	cc := dialGateway(b, g)
	const workers = 64
	var wg sync.WaitGroup
	per := b.N/workers + 1
	b.ResetTimer()
	for c := range 8 {
		st, err := lockv1.NewLockServiceClient(cc).Session(b.Context())
		if err != nil {
			b.Fatal(err)
		}
		name := func(seq uint64) string { return fmt.Sprintf("bench/client-%d/lock-%030d", c, seq) }
		wg.Go(func() {
			calls, seq := []*lockv1.Call{openCall()}, uint64(0)
			acquire := func() {
				seq++
				calls = append(calls, acquireCall(seq, name(seq)))
			}
			for range workers / 8 {
				acquire()
			}
			for left := per * workers / 8; left > 0; {
				if len(calls) > 0 {
					st.Send(&lockv1.SessionRequest{Calls: calls})
					calls = nil
				}
				f, err := st.Recv()
				if err != nil {
					b.Error(err)
					return
				}
				for _, r := range f.Replies {
					if grant := r.GetAcquire(); grant != nil {
						release := &lockv1.ReleaseRequest{Seq: r.Id, Name: name(r.Id), Token: grant.Token}
						calls = append(calls, &lockv1.Call{Id: r.Id, Request: &lockv1.Call_Release{Release: release}})
					} else if r.GetRelease() != nil {
						left--
						acquire()
					}
				}
			}
		})
	}
	wg.Wait()
	b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "pairs/s")
}

func TestReadyzBeforeInit(t *testing.T) {
	g, err := New(Config{
		ClusterKeys: clusterkey.Fixed("0123456789abcdef"), Seeds: []string{"127.0.0.1:1"}, Listen: "127.0.0.1:0",
		HTTPListen: "127.0.0.1:0",
	})
	if err != nil {
		t.Fatal(err)
	}
	w := httptest.NewRecorder()
	g.handler.ServeHTTP(w, httptest.NewRequest("GET", "/readyz", nil))
	if w.Code != http.StatusServiceUnavailable || !strings.Contains(w.Body.String(), noMapText) ||
		g.Unready() != noMapText {
		t.Errorf("got status %d, body %q, Unready %q; want 503 and noMapText", w.Code, w.Body, g.Unready())
	}
	over, cancel := context.WithCancel(t.Context())
	cancel()
	if err := g.Serve(over); err != nil {
		t.Errorf("Serve: %v", err)
	}
}

func TestForceReleaseActorIsCaller(t *testing.T) {
	g, _ := start(t)
	resp, err := lockv1.NewLockServiceClient(dialGateway(t, g)).
		ForceRelease(t.Context(), &lockv1.ForceReleaseRequest{Name: "x", Reason: "test"})
	if err != nil || resp.Released[0].Client != "127.0.0.1" {
		t.Errorf("ForceRelease = %v, %v; want actor 127.0.0.1", resp, err)
	}
}

func TestShutdownClosesSockets(t *testing.T) {
	g, _ := start(t)
	url := fmt.Sprintf("ws://%s/v1/socket", g.HTTPAddr())
	conn, _, err := websocket.Dial(t.Context(), url, nil) //nolint:bodyclose // Dial closes it
	if err != nil {
		t.Fatal(err)
	}
	defer conn.CloseNow()
	if err := g.Shutdown(t.Context()); err != nil {
		t.Fatal(err)
	}
	if _, _, err := conn.Read(t.Context()); websocket.CloseStatus(err) != websocket.StatusGoingAway {
		t.Errorf("got %v, want the close status %v", err, websocket.StatusGoingAway)
	}
}
