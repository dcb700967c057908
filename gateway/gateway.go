package gateway

import (
	"cmp"
	"context"
	crand "crypto/rand"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/mortise-lock/mortise/gateway/api"
	"github.com/mortise-lock/mortise/gateway/console"
	"github.com/mortise-lock/mortise/gateway/core"
	"github.com/mortise-lock/mortise/gateway/httpjson"
	"github.com/mortise-lock/mortise/gateway/internal/access"
	"github.com/mortise-lock/mortise/gateway/internal/grpcapi"
	"github.com/mortise-lock/mortise/gateway/internal/quota"
	"github.com/mortise-lock/mortise/gateway/sessiontoken"
	"github.com/mortise-lock/mortise/internal/await"
	"github.com/mortise-lock/mortise/internal/network/clusterkey"
	"github.com/mortise-lock/mortise/internal/network/connlimit"
	"github.com/mortise-lock/mortise/internal/network/relay"
	clusterhealth "github.com/mortise-lock/mortise/internal/observe/health"
	"github.com/mortise-lock/mortise/internal/observe/monitor"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/share"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/proto/fast"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/reflection"
)

const (
	// These free the connections of slow and idle HTTP clients. The time to write a response includes the call, and so
	// exceeds the longest wait of an acquire.
	httpHeaderTimeout, httpReadTimeout = 10 * time.Second, 30 * time.Second
	httpWriteTimeout, httpIdleTimeout  = 2 * time.Minute, 2 * time.Minute
	// drainInterval is how often a shutdown checks for remaining clients. It is enough to send the queued frames.
	drainInterval = 50 * time.Millisecond
	// publishInterval is how often a busy loop copies its statistics, which would be too costly after every step.
	publishInterval = 200 * time.Millisecond
)

// Config configures a Gateway. The caller validates it.
type Config struct {
	// ClusterKeys sign session tokens. They are required, and must be compatible with those of the nodes.
	ClusterKeys *clusterkey.Ring
	// Seeds are internal addresses (host:port) of nodes from which to fetch the placement map. At least one
	// is required unless MapPath contains a map.
	Seeds []string
	// Name identifies the gateway to admins. It is optional.
	Name string
	// Describe, if set, adds the version, the process and the certificates to the status of a standalone gateway.
	Describe func(*placementv1.GatewayStatus)
	// Region is the gateway's region. Requests for its locks never wait for another region, and only its
	// shards determine readiness. If it is empty, all shards count as local.
	Region string
	// Listen and HTTPListen are the gRPC and HTTP/JSON addresses. An empty address disables the listener.
	// Port 0 selects a free port; see Addr and HTTPAddr.
	Listen     string
	HTTPListen string
	// MaxConns and MaxHTTPConns bound the open connections of the two listeners; 0 means unlimited.
	MaxConns, MaxHTTPConns int
	// BufferBytes is connlimit.Config.BufferBytes for each of them. The streams' unread replies get twice as much.
	BufferBytes int64
	// HTTPHosts are additional names accepted in the Host header; see httpjson.CheckHost.
	HTTPHosts []string
	// TLS secures both listeners; nil means plaintext.
	TLS *tls.Config
	// Superusers are the certificate SANs and token hashes that have all permissions regardless of the access policy.
	// If there are any, a cluster without a policy denies all other clients.
	Superusers []string
	// NodeTLS secures the connections to nodes; nil means plaintext.
	NodeTLS *tls.Config
	// OutOfMemory, if set, reports whether to reject new acquires. FreeMemory is that of connlimit.Config. Both must be
	// cheap and safe for concurrent use.
	OutOfMemory func() bool
	FreeMemory  func() int64
	// OnPolicy, if set, is called with the access policy, or nil, of each map that a node sends.
	OnPolicy func(*placementv1.Policy)
	// MapPath, if set, is the file in which the placement map is cached across restarts.
	MapPath string
	// Dial, if set, replaces TCP for connections to nodes.
	Dial func(ctx context.Context, address string) (net.Conn, error)
	// Local, if set, is the node that runs in the same process. Its connections take the place of NodeTLS and Dial.
	Local LocalNode
	// Logger and Registry are optional.
	Logger   *slog.Logger
	Registry *prometheus.Registry
	Limits   core.Limits
	// Monitor, if set, receives the teams' statistics and the samples of the shared resources.
	Monitor *monitor.Monitor
	// FastBackend, if set, stores fast locks instead of the shards' leaders. All gateways must use the same store.
	FastBackend fast.Backend
}

// Gateway is a stateless proxy between clients and shard leaders. Create it with New and call Serve once. It
// is safe for concurrent use.
type Gateway struct {
	cfg     Config
	log     *slog.Logger
	metrics *metrics
	tokens  *sessiontoken.Codec
	core    *core.Core // owned by the loop
	loop    *loop
	grants  *grantStats // owned by the loop
	server  *grpc.Server
	health  *health.Server
	lis     net.Listener
	httpLis net.Listener
	http    *http.Server
	handler *httpjson.Handler

	ctx    context.Context // cancelled to stop the background goroutines
	cancel context.CancelFunc
	work   sync.WaitGroup

	disconnected chan struct{}

	service api.Service // shared by the gRPC and HTTP servers
	guard   *access.Guard
	quotas  *quota.Enforcer
	lastID  atomic.Uint64 // allocates stream and call IDs
	clients clientTable
	calls   callTable

	fastNames *fastNames
	resources []func() []share.Sample

	started  time.Time
	stopping atomic.Bool

	ready atomic.Bool
	// serving is the result of the readiness probes.
	serving atomic.Bool
	// sessionLog is a sample of log, for the lines of new sessions.
	sessionLog *slog.Logger
	// readinessChanged wakes reportStatus.
	readinessChanged chan struct{}

	state atomic.Pointer[loopState]
	maps  mapCache
	conns *relay.Pool

	seedErrors seedErrors

	nodeMu sync.Mutex // guards the fields below
	nodes  map[uint64]*nodeConn
	// nodeDone holds the done channel of each node's latest connection.
	nodeDone map[uint64]chan struct{}
}

// New opens the listeners. Requests are not handled until Serve is called.
func New(cfg Config) (*Gateway, error) {
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	if cfg.Registry == nil {
		cfg.Registry = prometheus.NewRegistry()
	}
	if cfg.Monitor == nil {
		cfg.Monitor = monitor.New(monitor.Config{Server: cfg.Name, Logger: cfg.Logger})
	}
	cfg.Limits = cfg.Limits.WithDefaults()
	g := &Gateway{
		cfg: cfg, log: cfg.Logger, nodes: map[uint64]*nodeConn{}, nodeDone: map[uint64]chan struct{}{},
		disconnected: make(chan struct{}), tokens: sessiontoken.New(cfg.ClusterKeys), started: time.Now(),
		readinessChanged: make(chan struct{}, 1),
	}
	g.sessionLog = connlimit.SampleLogAt(g.log, sessionLogRate, sessionLogBurst)
	g.ctx, g.cancel = context.WithCancel(context.Background())
	g.core = core.New(core.Config{
		Tokens: g.tokens,
		Random: secureRandom(),
		Limits: cfg.Limits,
		Region: cfg.Region,

		ExternalFast: cfg.FastBackend != nil,
	})
	g.loop, g.fastNames = newLoop(g), newFastNames()
	g.clients.backlogs.Capacity = 2 * cmp.Or(cfg.BufferBytes, connlimit.DefaultBufferBytes)
	g.maps.changed = make(chan struct{})
	g.conns = newPool(g)
	g.state.Store(&loopState{})
	g.metrics = newMetrics(g, cfg.Registry)
	g.quotas = quota.NewEnforcer(quota.Config{
		Tokens: g.tokens, Conn: g.connTo, Registry: cfg.Registry, OutOfMemory: cfg.OutOfMemory,
	})
	g.grants = newGrantStats(g.metrics.tiers.strictGrants)
	var err error
	g.service, g.guard, err = newService(g)
	if err != nil {
		return nil, fmt.Errorf("gateway: superusers: %w", err)
	}
	limiter := func(name string, maxConns int) *connlimit.Limiter {
		return connlimit.New(connlimit.Config{
			Name: name, MaxConns: maxConns, BufferBytes: cfg.BufferBytes, Logger: g.log, Registry: cfg.Registry,
			FreeMemory: cfg.FreeMemory,
			// This also covers the calls on their way to and from the core. One account's share exceeds the core's
			// limit, because the core can tell the clients behind one address apart.
			MaxCalls: cfg.Limits.Calls * 3 / 2,
		})
	}
	grpcConns, httpConns := limiter("grpc", cfg.MaxConns), limiter("http", cfg.MaxHTTPConns)
	g.resources = append(g.resources, g.sampleResources, grpcConns.SampleResources, httpConns.SampleResources)
	if cfg.Listen != "" {
		g.lis, err = grpcConns.Listen(cfg.Listen)
		if err != nil {
			return nil, fmt.Errorf("gateway: listen for gRPC: %w", err)
		}
	}
	if cfg.HTTPListen != "" {
		g.httpLis, err = httpConns.Listen(cfg.HTTPListen)
		if err != nil {
			if g.lis != nil {
				g.lis.Close()
			}
			return nil, fmt.Errorf("gateway: listen for HTTP: %w", err)
		}
		if cfg.TLS != nil {
			g.httpLis = tls.NewListener(g.httpLis, cfg.TLS)
		}
	}
	guard := clusterGuard{g.clusterID}
	g.server = grpcapi.NewServer(g.service, g.authenticateGRPC, append([]grpc.ServerOption{
		grpc.ChainUnaryInterceptor(guard.unary), grpc.ChainStreamInterceptor(guard.stream),
	}, connlimit.ClientOptions(cfg.TLS)...)...)
	g.health = health.NewServer()
	g.health.SetServingStatus("", healthpb.HealthCheckResponse_NOT_SERVING)
	g.health.SetServingStatus(clusterhealth.AllShardsService, healthpb.HealthCheckResponse_NOT_SERVING)
	healthpb.RegisterHealthServer(g.server, g.health)
	reflection.Register(g.server)
	g.handler = g.httpHandler()
	g.http = &http.Server{
		Handler:           httpjson.CheckHost(g.handler, g.HTTPAddr(), cfg.HTTPHosts),
		ReadHeaderTimeout: httpHeaderTimeout,
		ReadTimeout:       httpReadTimeout,
		WriteTimeout:      httpWriteTimeout,
		IdleTimeout:       httpIdleTimeout,
		ErrorLog:          httpjson.ErrorLog(g.log),
		MaxHeaderBytes:    64 << 10,
	}
	connlimit.ConfigureHTTP(g.http)
	return g, nil
}

// authenticateGRPC checks the cluster ID first, since the wrong cluster explains an unknown credential.
func (g *Gateway) authenticateGRPC(ctx context.Context, method api.Method) error {
	expected := metadata.ValueFromIncomingContext(ctx, lockv1.ClusterIDHeader)
	if _, err := (clusterGuard{g.clusterID}).check(expected); err != nil {
		return err
	}
	return g.guard.Authenticate(ctx, api.GRPCCaller(ctx), method)
}

// Addr returns the gRPC listener's address, or nil if it is disabled.
func (g *Gateway) Addr() net.Addr {
	if g.lis == nil {
		return nil
	}
	return g.lis.Addr()
}

// HTTPAddr returns the HTTP listener's address, or nil if it is disabled.
func (g *Gateway) HTTPAddr() net.Addr {
	if g.httpLis == nil {
		return nil
	}
	return g.httpLis.Addr()
}

// Ready reports whether the gateway has a placement map and can reach the leader of every shard in its
// region.
func (g *Gateway) Ready() bool { return g.ready.Load() }

// Serving reports whether the gateway can reach the leader of any shard. The readiness probes use it instead of Ready,
// because one shard without a leader would otherwise take all gateways out of their load balancer.
func (g *Gateway) Serving() bool { return g.serving.Load() && !g.stopping.Load() }

// MapGeneration returns the generation of the gateway's placement map, or 0 if it has none.
func (g *Gateway) MapGeneration() uint64 { return g.generation() }

const noMapText = "this gateway has no placement map yet; if the cluster is new, " + clusterhealth.AwaitsInit

// Unready returns why the gateway is not ready, or "" if it is.
func (g *Gateway) Unready() string {
	switch {
	case g.Ready():
		return ""
	case g.hasWrongKey():
		return wrongKeyText
	case g.generation() == 0:
		return cmp.Or(g.refusal(), noMapText)
	case g.state.Load().led == 0:
		return cmp.Or(g.refusal(), "the gateway reaches no shard's leader")
	}
	return "the gateway cannot reach the leader of every shard in its region"
}

// httpHandler serves the HTTP/JSON API, the console, /livez, /readyz and /metrics.
func (g *Gateway) httpHandler() *httpjson.Handler {
	return httpjson.New(httpjson.Config{
		Service:      g.service,
		Registry:     g.cfg.Registry,
		Authenticate: g.guard.Authenticate,
		Console: console.New(console.Config{
			Service: g.service, Identify: g.guard.Identify, Unready: g.Unready, ClusterKeys: g.cfg.ClusterKeys,
			Logger: g.log, ClusterName: func() string { m, _ := g.maps.get(); return placement.ClusterName(m) },
			ReachesLeader: func() bool { return g.state.Load().led > 0 },
		}),
		Cluster:          clusterGuard{g.clusterID}.check,
		Metrics:          connlimit.Buffered(g.cfg.Monitor.Handler(g.cfg.Registry)),
		AuthorizeMetrics: g.guard.AuthorizeMetrics,
		Ready: func() (bool, string) {
			if g.hasWrongKey() {
				return false, wrongKeyText
			}
			if reason := g.refusal(); reason != "" && !g.Ready() {
				return false, reason
			}
			if g.generation() == 0 {
				return false, noMapText
			}
			if g.Ready() {
				return true, ""
			}
			st := g.state.Load()
			return g.Serving(), fmt.Sprintf(
				"%d of %d shards have a leader that this gateway reaches; map generation %d",
				st.led, st.shards, g.generation())
		},
	})
}

// Serve handles requests until ctx is done, Shutdown completes, a listener fails, or the cluster is at a version that
// this build does not support. It returns after the background goroutines have stopped.
func (g *Gateway) Serve(ctx context.Context) error {
	stop := make(chan struct{})
	loopDone := make(chan struct{})
	go func() { defer close(loopDone); g.loop.run(stop) }()
	errs := make(chan error, 3)
	g.work.Go(func() {
		if err := g.followMap(); err != nil {
			errs <- err
		}
	})
	g.work.Go(func() { g.quotas.Run(g.ctx) })
	if g.cfg.Local == nil {
		defer g.conns.Close()
		g.work.Go(func() { g.conns.Run(g.ctx) })
	}
	g.work.Go(func() { g.cfg.Monitor.Watch(g.ctx, g.resources...) })
	g.work.Go(g.reportStatus)
	g.work.Go(func() { g.clients.disconnectSlowReaders(g.ctx) })
	if g.lis != nil {
		go func() { errs <- g.server.Serve(g.lis) }()
	}
	if g.httpLis != nil {
		go func() {
			if err := g.http.Serve(g.httpLis); !errors.Is(err, http.ErrServerClosed) {
				errs <- err
			}
		}()
	}
	var err error
	select {
	case <-ctx.Done():
	case <-g.ctx.Done():
	case err = <-errs:
		if errors.Is(err, grpc.ErrServerStopped) {
			err = nil
		}
	}
	g.cancel()
	g.server.Stop()
	g.http.Close()
	g.handler.Close()
	close(g.disconnected)
	g.work.Wait()
	close(stop)
	<-loopDone
	return err
}

// Disconnected returns a channel that is closed once Serve has closed the listeners and client connections.
func (g *Gateway) Disconnected() <-chan struct{} { return g.disconnected }

// Shutdown ends all session streams, waits until their replies have been written and the HTTP requests and the calls of
// sockets have finished or ctx is done, and then stops Serve.
func (g *Gateway) Shutdown(ctx context.Context) error {
	g.health.Shutdown()
	g.ready.Store(false)
	g.loop.post(core.Input{Kind: core.Shutdown})
	g.stopping.Store(true)
	if g.cfg.Local == nil { // so that the cluster does not report it as down
		farewell, cancel := context.WithTimeout(ctx, statusTimeout)
		g.sendStatus(farewell)
		cancel()
	}
	var err error
	// Wait at least once, so that the cancels of waiting acquires can reach the nodes.
	for first := true; (first || g.clients.count() > 0) && err == nil; first = false {
		select {
		case <-ctx.Done():
			err = ctx.Err()
		case <-g.ctx.Done():
			err = g.ctx.Err()
		case <-time.After(drainInterval):
		}
	}
	if err == nil {
		sockets := make(chan error, 1)
		go func() { sockets <- g.handler.Shutdown(ctx) }()
		err = cmp.Or(g.http.Shutdown(ctx), <-sockets)
	}
	g.cancel()
	return err
}

// loopState is a snapshot of the core's statistics for other goroutines.
type loopState struct {
	core.Stats
	shards, led    int
	sessions       int
	sessionLimit   int
	routingVersion uint64
	at             time.Time
}

// dispatch executes the core's output. Only the loop calls it.
func (g *Gateway) dispatch(out *core.Output, now core.Time) {
	if len(out.Nodes) > 0 || len(out.DropNodes) > 0 {
		g.nodeMu.Lock()
		for i := range out.Nodes {
			if nc := g.nodes[out.Nodes[i].Node]; nc != nil {
				g.core.Requeue(nc.out.put(&out.Nodes[i], g.grants.takeReport(nc.id, now)), now)
			}
		}
		for _, id := range out.DropNodes {
			if nc := g.nodes[id]; nc != nil {
				nc.reset()
			}
		}
		g.nodeMu.Unlock()
	}
	for i := range out.Streams {
		g.clients.deliver(g, &out.Streams[i])
	}
	for i := range out.Results {
		g.calls.deliver(&out.Results[i])
	}
	for _, call := range out.Fast {
		g.runFast(call)
	}
	if out.WantMap {
		g.maps.refresh(out.MapAt)
	}
	if st := g.state.Load(); st.routingVersion != g.core.RoutingVersion() || time.Since(st.at) > publishInterval {
		g.publish()
	}
}

// publish updates the loopState snapshot and the readiness status.
func (g *Gateway) publish() {
	ok, shards, led := g.core.Ready()
	serving := led > 0 && !g.hasWrongKey() && g.guard.HasSettings()
	ok = ok && serving
	sessions, limit := g.core.Sessions()
	g.state.Store(&loopState{
		Stats: g.core.Stats(), shards: shards, led: led, routingVersion: g.core.RoutingVersion(), at: time.Now(),
		sessions: sessions, sessionLimit: limit,
	})
	if g.ctx.Err() == nil && g.serving.Swap(serving) != serving {
		g.setHealth(serving, "", lockv1.LockService_ServiceDesc.ServiceName)
	}
	if g.ctx.Err() == nil && g.ready.Swap(ok) != ok {
		g.setHealth(ok, clusterhealth.AllShardsService)
		await.Notify(g.readinessChanged)
		g.log.Info("gateway readiness changed",
			"ready", ok, "shards", shards, "led", led, "map_generation", g.generation())
	}
}

// setHealth sets the status of the given names in the gRPC health service.
func (g *Gateway) setHealth(ok bool, services ...string) {
	s := healthpb.HealthCheckResponse_NOT_SERVING
	if ok {
		s = healthpb.HealthCheckResponse_SERVING
	}
	for _, name := range services {
		g.health.SetServingStatus(name, s)
	}
}

// secureRandom returns a cryptographically secure generator. It is not safe for concurrent use.
func secureRandom() func() uint64 {
	var seed [32]byte
	crand.Read(seed[:]) // never fails
	return rand.NewChaCha8(seed).Uint64
}
