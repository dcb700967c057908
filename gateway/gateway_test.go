package gateway

import (
	"context"
	"encoding/json"
	"errors"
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
	"github.com/mortise-lock/mortise/gateway/api"
	"github.com/mortise-lock/mortise/gateway/internal/fakenode"
	"github.com/mortise-lock/mortise/internal/network/clusterkey"
	"github.com/mortise-lock/mortise/internal/observe/health"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// start runs a fake node and a gateway over it. It returns once the gateway is ready.
func start(t testing.TB) (*Gateway, *fakenode.Node) {
	t.Helper()
	node, lis := fakenode.Listen(t, fakenode.ClusterID)
	node.Run(t, lis)
	return serve(t, testConfig(t, lis)), node
}

func testConfig(t testing.TB, seed net.Listener) Config {
	return Config{
		ClusterKeys: clusterkey.Fixed("0123456789abcdef"), Seeds: []string{seed.Addr().String()},
		Listen: "127.0.0.1:0", HTTPListen: "127.0.0.1:0", MapPath: t.TempDir() + "/map",
	}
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

func awaitReady(t testing.TB, g *Gateway) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	cc := dialGateway(t, g)
	defer cc.Close()
	request := &healthpb.HealthCheckRequest{Service: health.AllShardsService}
	watch, err := healthpb.NewHealthClient(cc).Watch(ctx, request)
	for err == nil && !g.Ready() {
		_, err = watch.Recv()
	}
	if err != nil {
		t.Fatal(err)
	}
}

func callOf(id uint64, req proto.Message) *lockv1.Call {
	c := lockv1.NewCall(req)
	c.Id = id
	return c
}

// roundTrip sends a call on a stream without other calls, and returns the reply.
func roundTrip(t testing.TB, st lockv1.LockService_StreamClient, req proto.Message) *lockv1.Reply {
	t.Helper()
	_ = st.Send(&lockv1.StreamRequest{Calls: []*lockv1.Call{callOf(1, req)}}) // Recv reports a failure
	f, err := st.Recv()
	if err != nil {
		t.Fatal(err)
	}
	return f.Replies[0]
}

func openOnStream(t testing.TB, st lockv1.LockService_StreamClient) string {
	t.Helper()
	return roundTrip(t, st, &lockv1.OpenSessionRequest{Client: "c"}).GetOpen().GetSessionId()
}

// acquireOnStream opens a session and acquires a free lock. It returns the fencing token.
func acquireOnStream(t *testing.T, st lockv1.LockService_StreamClient, name string) uint64 {
	t.Helper()
	r := roundTrip(t, st, &lockv1.AcquireRequest{SessionId: openOnStream(t, st), Seq: 1, Name: name})
	if !r.GetAcquire().GetGranted() {
		t.Fatalf("acquire: %v", r)
	}
	return r.GetAcquire().Token
}

func TestStreamAndHTTP(t *testing.T) {
	g, _ := start(t)
	cc := dialGateway(t, g)
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	st, err := lockv1.NewLockServiceClient(cc).Stream(ctx)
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
	if err := g.Shutdown(ctx); err != nil {
		t.Errorf("shutdown: %v", err)
	}
	if _, err := st.Recv(); reason.FromError(err) != reason.ShuttingDown {
		t.Errorf("the stream ended with %v, want SHUTTING_DOWN", err)
	}
}

func TestRebuiltClusterRejectsOldSession(t *testing.T) {
	old, _ := start(t)
	node, lis := fakenode.Listen(t, strings.Repeat("f", 32))
	node.Run(t, lis)
	rebuilt := serve(t, testConfig(t, lis)) // with the same key
	s, err := lockv1.NewLockServiceClient(dialGateway(t, old)).
		OpenSession(t.Context(), &lockv1.OpenSessionRequest{Client: "c"})
	if err != nil {
		t.Fatal(err)
	}
	r, err := lockv1.NewLockServiceClient(dialGateway(t, rebuilt)).
		KeepAlive(t.Context(), &lockv1.KeepAliveRequest{SessionId: s.SessionId})
	if status.Code(err) != codes.InvalidArgument || !strings.Contains(err.Error(), fakenode.ClusterID) {
		t.Fatalf("KeepAlive = %v, %v; want a rejection that names the old cluster", r, err)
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
		st, err := lockv1.NewLockServiceClient(cc).Stream(b.Context())
		if err != nil {
			b.Fatal(err)
		}
		name := func(seq uint64) string { return fmt.Sprintf("bench/client-%d/lock-%030d", c, seq) }
		session := openOnStream(b, st)
		wg.Go(func() {
			calls, seq := []*lockv1.Call(nil), uint64(0)
			acquire := func() {
				seq++
				req := &lockv1.AcquireRequest{SessionId: session, Seq: seq, Name: name(seq)}
				calls = append(calls, callOf(seq, req))
			}
			for range workers / 8 {
				acquire()
			}
			for left := per * workers / 8; left > 0; {
				if len(calls) > 0 {
					st.Send(&lockv1.StreamRequest{Calls: calls})
					calls = nil
				}
				f, err := st.Recv()
				if err != nil {
					b.Error(err)
					return
				}
				for _, r := range f.Replies {
					if grant := r.GetAcquire(); grant != nil {
						release := &lockv1.ReleaseRequest{
							SessionId: session, Seq: r.Id, Name: name(r.Id), Token: grant.Token,
						}
						calls = append(calls, callOf(r.Id, release))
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
	if w.Code != http.StatusServiceUnavailable || !strings.Contains(w.Body.String(), api.NoMapText) ||
		g.Unready() != api.NoMapText {
		t.Errorf("got status %d, body %q, Unready %q; want 503 and NoMapText", w.Code, w.Body, g.Unready())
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

func TestShutdownFinishesUnaryCall(t *testing.T) {
	g, node := start(t)
	locks, released, stopped := lockv1.NewLockServiceClient(dialGateway(t, g)), make(chan error, 1), make(chan error, 1)
	go func() {
		_, err := locks.Release(t.Context(), &lockv1.ReleaseRequest{Name: fakenode.Wait, Token: 1})
		released <- err
	}()
	for tick := time.Tick(time.Millisecond); node.Waiting() == 0 && len(released) == 0; {
		<-tick
	}
	go func() { stopped <- g.Shutdown(t.Context()) }()
	select {
	case err := <-stopped:
		t.Fatalf("Shutdown returned %v during a call", err)
	case <-time.After(4 * drainInterval):
	}
	node.Proceed()
	if err := errors.Join(<-released, <-stopped); err != nil {
		t.Error(err)
	}
}
