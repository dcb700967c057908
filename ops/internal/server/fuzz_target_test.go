package server

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"crypto/tls"
	"io"
	"log/slog"
	"net"
	"runtime"
	"runtime/metrics"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/internal/network/rpc"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/internal/config"
	"github.com/mortise-lock/mortise/ops/internal/loopback"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/pki"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Bounds on the whole process while it is being fuzzed.
const (
	maxFuzzHeap       = 256 << 20
	maxFuzzGoroutines = 2000
)

// The attacker knows these names. It has no permission on the first two, and may acquire the third.
const (
	foreignHeld = "victim/held"
	foreignFree = "victim/free"
	sharedHeld  = "tenant/held"
)

var (
	adminPair  = must(testCA.IssueClient("admin", 24*time.Hour))
	tenantPair = must(testCA.IssueClient("tenant", 24*time.Hour))
	// attackers are the TLS identities of a fuzz input: anonymous, and a tenant with a valid certificate.
	attackers = [...]*tls.Config{clientTLS(), clientTLS(tenantPair)}
)

const anonymous, tenant = 0, 1

// target is a real single-node cluster with TLS and a policy, in which a victim holds locks. The attacker knows the
// victim's session token, fencing tokens and tags.
type target struct {
	*Server
	cfg     *config.Loaded
	admin   *grpc.ClientConn
	victim  string            // session token
	holds   []*lockv1.HoldRef // foreignHeld, sharedHeld, and one whose name the attacker must not learn
	tag     string            // of foreignHeld
	tenant  string            // token of a session of the attacker
	secrets []string          // must not appear in a response or in the log
	joins   atomic.Int64      // gossip members
	leaked  atomic.Pointer[string]
}

func startTarget(f *testing.F) *target {
	at, key := must(loopback.Addrs(6)), strings.Repeat("c7", 32)
	x := &target{cfg: must(config.Load(config.Sources{Set: append(tlsSettings(f),
		"name=n1", "data_dir="+f.TempDir(), "cluster_key="+key, "auth.superusers=admin", "listen="+at[0],
		"gossip.listen="+at[1], "gateway.grpc="+at[2], "gateway.http="+at[3], "metrics_listen="+at[4],
		"pprof_listen="+at[5],
	)}))}
	x.secrets = []string{key, strings.Split(string(nodePair.Key), "\n")[2], "victim/" + rand.Text()}
	x.Server = must(Start(x.cfg, "v0.0.0-test",
		slog.New(slog.NewTextHandler(logWatcher{x}, &slog.HandlerOptions{Level: slog.LevelDebug}))))
	f.Cleanup(func() { x.Stop(context.Background()) })

	x.admin = dialAs(f, x.cfg.Gateway.GRPC, clientTLS(adminPair))
	ctx, placement := f.Context(), placementv1.NewPlacementServiceClient(x.admin)
	until(f, "a cluster of one", func() bool {
		_, err := placement.Init(ctx, &placementv1.InitRequest{Nodes: new(uint32(1)), Shards: new(uint32(2))})
		return err == nil
	})
	until(f, "ready", x.Ready)
	policy := &placementv1.Policy{Identities: []*placementv1.Identity{{
		Name: "tenant", Certificates: []string{"tenant"},
		Grants: []*placementv1.Grant{{Prefix: new("tenant/"), Verbs: []string{"acquire", "read"}}},
	}}}
	until(f, "the policy", func() bool {
		_, err := placement.UpdateSettings(ctx,
			&placementv1.UpdateSettingsRequest{Settings: &placementv1.Settings{Policy: policy}, Actor: "test"})
		return err == nil
	})

	open := func(pair pki.Pair) (token string) {
		locks := lockv1.NewLockServiceClient(dialAs(f, x.cfg.Gateway.GRPC, clientTLS(pair)))
		until(f, "a session", func() bool {
			s, _ := locks.OpenSession(ctx, &lockv1.OpenSessionRequest{Client: "c", TtlMs: new(uint64(600_000))})
			token = s.GetSessionId()
			return token != ""
		})
		return token
	}
	x.tenant, x.victim = open(tenantPair), open(adminPair)
	for _, name := range []string{foreignHeld, sharedHeld, x.secrets[2]} {
		g := must(lockv1.NewLockServiceClient(x.admin).Acquire(ctx,
			&lockv1.AcquireRequest{SessionId: x.victim, Name: name}))
		x.holds = append(x.holds, &lockv1.HoldRef{Name: name, Token: g.Token})
		x.tag = cmp.Or(x.tag, g.Tag)
	}
	return x
}

func dialAs(t testing.TB, address string, config *tls.Config) *grpc.ClientConn {
	cc := must(rpc.DialGateway(address, config))
	t.Cleanup(func() { cc.Close() })
	return cc
}

// logWatcher inspects the target's log.
type logWatcher struct{ *target }

func (w logWatcher) Write(line []byte) (int, error) {
	if bytes.Contains(line, []byte(`level=INFO msg="node joined"`)) {
		w.joins.Add(1)
	}
	if bytes.Contains(line, []byte(w.secrets[0])) || bytes.Contains(line, []byte(w.secrets[1])) {
		w.leaked.Store(new(string(line)))
	}
	return len(line), nil
}

// checkHealth fails if the server has failed, exceeds its bounds, or has revealed a secret.
func (x *target) checkHealth(t *testing.T, response []byte) {
	t.Helper()
	select {
	case err := <-x.fatal:
		t.Fatalf("the node failed: %v", err)
	case err := <-x.served:
		t.Fatalf("a listener stopped: %v", err)
	default:
	}
	heap := []metrics.Sample{{Name: "/gc/heap/live:bytes"}}
	metrics.Read(heap)
	if heap[0].Value.Uint64() > maxFuzzHeap || runtime.NumGoroutine() > maxFuzzGoroutines {
		t.Fatalf("%d bytes of live heap and %d goroutines", heap[0].Value.Uint64(), runtime.NumGoroutine())
	}
	if line := x.leaked.Load(); line != nil {
		t.Fatalf("the log contains a secret: %s", *line)
	}
	for _, secret := range x.secrets {
		if bytes.Contains(response, []byte(secret)) {
			t.Fatalf("the response contains %s: %q", secret, response)
		}
	}
}

// check is checkHealth, and also fails if the attacker has affected the victim's locks or joined the cluster.
func (x *target) check(t *testing.T, response []byte) {
	t.Helper()
	x.checkHealth(t, response)
	if n := x.joins.Load(); n != 1 {
		t.Fatalf("%d nodes have joined, want 1", n)
	}
	locks := lockv1.NewLockServiceClient(x.admin)
	until(t, "the state of the victim's locks", func() bool { // a starved machine can make a shard unavailable
		r, err := locks.KeepAlive(t.Context(), &lockv1.KeepAliveRequest{SessionId: x.victim, Holds: x.holds})
		states := map[lockv1.HoldState]int{}
		for _, h := range r.GetHolds() {
			states[h.State]++
		}
		if err != nil && status.Code(err) != codes.Unavailable || states[lockv1.HoldState_HOLD_STATE_LOST] > 0 {
			t.Fatalf("the victim's session: %v, %v", r, err)
		}
		return states[lockv1.HoldState_HOLD_STATE_HELD] == len(x.holds)
	})
	for name, holders := range map[string]int{foreignHeld: 1, foreignFree: 0} {
		d, err := locks.Describe(t.Context(), &lockv1.DescribeRequest{Name: name})
		if err == nil && (len(d.Holders) != holders || d.Waiters > 0) {
			t.Fatalf("the attacker has changed %s: %v", name, d)
		}
	}
}

// exchange sends bytes over TCP, or over TLS if config is set, and returns the bytes received until the server falls
// silent or closes the connection.
func exchange(t testing.TB, address string, config *tls.Config, data []byte) []byte {
	conn, err := net.Dial("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	_ = conn.(*net.TCPConn).SetLinger(0) // otherwise TIME_WAIT exhausts the ports
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(5 * time.Second))
	if config != nil {
		conn = tls.Client(conn, config)
	}
	_, _ = conn.Write(data) // the server may reject the input at any point
	if tcp, ok := conn.(*net.TCPConn); ok {
		_ = tcp.CloseWrite() // saves the wait; over TLS it would cancel the request
	}
	var response bytes.Buffer
	for n := int64(1); n > 0 && err == nil; {
		_ = conn.SetReadDeadline(time.Now().Add(20 * time.Millisecond))
		n, err = io.CopyN(&response, conn, 64<<10)
	}
	return response.Bytes()
}
