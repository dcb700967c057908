// Package server assembles a running process from a configuration: a node with its gateway, or a standalone
// gateway.
package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"

	"github.com/mortise-lock/mortise/gateway"
	"github.com/mortise-lock/mortise/internal/network/connlimit"
	"github.com/mortise-lock/mortise/internal/observe/monitor"
	"github.com/mortise-lock/mortise/internal/observe/scrape"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/share"
	"github.com/mortise-lock/mortise/node/host"
	"github.com/mortise-lock/mortise/node/logstore/disk"
	"github.com/mortise-lock/mortise/ops/internal/config"
	"github.com/mortise-lock/mortise/ops/internal/gctuner"
	"github.com/mortise-lock/mortise/ops/internal/loopback"
	"github.com/mortise-lock/mortise/ops/internal/memory"
	"github.com/mortise-lock/mortise/ops/internal/servertls"
	"github.com/mortise-lock/mortise/sdk/redislock"
)

// Server is a running node, gateway or both.
type Server struct {
	log     *slog.Logger
	node    *host.Node // nil for a standalone gateway
	gateway *gateway.Gateway
	redis   *redislock.Backend // nil for the embedded backend
	http    []*http.Server     // metrics_listen and pprof_listen
	fatal   chan error
	served  chan error // results of the serving goroutines
	running int
	watcher *watcher
	memory  *memory.Monitor
	cpu     cpuMeter
	// registry backs /metrics, together with the monitor.
	registry *prometheus.Registry
	monitor  *monitor.Monitor
	logTail  logTail
	// sharedSettings follows the reloaded files.
	sharedSettings func() []*placementv1.SharedSetting
}

// Start starts the configured components. On success, all listeners are open.
func Start(c *config.Loaded, version string, log *slog.Logger) (*Server, error) {
	gctuner.Start()
	reg := prometheus.NewRegistry()
	s := &Server{fatal: make(chan error, 1), served: make(chan error, 3), registry: reg}
	s.log = slog.New(teeHandler{log.Handler(), slog.NewTextHandler(&s.logTail, nil)})
	reg.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	s.log.Info("starting mortise", "version", version, "mode", c.Mode, "name", c.Name, "pid", os.Getpid())
	s.watcher, s.cpu.at = newWatcher(s.log, reg), time.Now()
	deadline := time.Now().Add(busyTimeout)
	if err := awaitPorts(c, deadline); err != nil {
		return nil, err
	}
	limit, source := memory.Limit(c.MemoryLimitMiB, s.log)
	s.log.Info("memory limit", "mib", limit>>20, "source", source)
	s.memory = memory.Start(limit, s.log, reg)
	if err := s.start(c, version, reg, deadline); err != nil {
		s.abandon()
		return nil, err
	}
	return s, nil
}

// A killed process briefly keeps its ports and file locks, so startup retries them to allow an immediate
// restart.
const (
	busyTimeout       = 2 * time.Second
	busyRetryInterval = 50 * time.Millisecond
)

// PortError reports that a configured address cannot be bound.
type PortError struct {
	Setting, Address string
	Err              error
}

func (e *PortError) Error() string {
	if errors.Is(e.Err, syscall.EADDRINUSE) {
		return fmt.Sprintf("%s: %s is in use by another process; stop that process or choose another port",
			e.Setting, e.Address)
	}
	cause := e.Err
	if op, ok := errors.AsType[*net.OpError](e.Err); ok {
		cause = op.Err // OpError would repeat the address
	}
	return fmt.Sprintf("%s: cannot listen on %s: %v", e.Setting, e.Address, cause)
}

func (e *PortError) Unwrap() error { return e.Err }

// awaitPorts waits until all configured ports can be bound, or until deadline. Its error is a *PortError.
func awaitPorts(c *config.Loaded, deadline time.Time) error {
	type port struct {
		setting, address string
		udp              bool // in addition to TCP
	}
	ports := []port{{"metrics_listen", c.MetricsListen, false}, {"pprof_listen", c.PprofListen, false}}
	if c.Mode == config.ModeNode {
		ports = append(ports, port{"listen", c.Listen, false}, port{"gossip.listen", c.Gossip.Listen, true})
	}
	if c.Gateway.Enabled {
		ports = append(ports, port{"gateway.grpc", c.Gateway.GRPC, false}, port{"gateway.http", c.Gateway.HTTP, false})
	}
	for _, p := range ports {
		for p.address != "" {
			err := loopback.Check(p.address, p.udp)
			if err == nil {
				break
			}
			if !errors.Is(err, syscall.EADDRINUSE) || time.Now().After(deadline) {
				return &PortError{p.setting, p.address, err}
			}
			time.Sleep(busyRetryInterval)
		}
	}
	return nil
}

// openNode opens the node, retrying until deadline while its data directory is locked.
func openNode(h host.Config, deadline time.Time) (*host.Node, error) {
	for {
		n, err := host.Open(h)
		switch {
		case !errors.Is(err, disk.ErrInUse):
			return n, err
		case time.Now().After(deadline):
			// Omit the file lock's errno, which adds no information.
			return nil, fmt.Errorf("data_dir %s: %w; stop that process or give each node its own directory",
				h.DataDir, disk.ErrInUse)
		}
		time.Sleep(busyRetryInterval)
	}
}

func (s *Server) start(c *config.Loaded, version string, reg *prometheus.Registry, deadline time.Time) error {
	certs, err := s.openTLS(c.TLS)
	if err != nil {
		return err
	}
	keys := s.openKeys(c)
	s.sharedSettings = func() []*placementv1.SharedSetting { return sharedSettings(&c.Config, keys.Keys(), certs) }
	s.monitor = monitor.New(monitor.Config{
		Server: c.Name, HasShards: c.Mode == config.ModeNode, Logger: s.log, Registry: reg,
	})
	memoryLimit := cmp.Or(int64(s.memory.Status().LimitBytes), math.MaxInt64)
	conns, err := readConnLimits()
	if err != nil {
		return err
	}
	cores := cpuLimit(s.log)
	limits := gatewayLimits(c, memoryLimit, cores(), conns)
	if c.Gateway.Enabled && limits.Sessions > conns.sessions() {
		s.log.Warn("limits.sessions needs more file descriptors; raise ulimit -Hn, or a failover can close connections",
			"sessions", limits.Sessions, "supported", conns.sessions())
	}
	conns = conns.fitMemory(memoryLimit, limits)
	g := gateway.Config{
		TLS: certs.ClientListener(), NodeTLS: certs.PeerDialer(), OnNodeTLS: certs.TrackDialed,
		ClusterKeys: keys, Seeds: c.Gateway.Seeds, Name: c.Name, Region: c.Region,
		Listen: c.Gateway.GRPC, HTTPListen: c.Gateway.HTTP, Logger: s.log.With("part", "gateway"), Registry: reg,
		Limits: limits, OutOfMemory: s.memory.Critical, FreeMemory: s.memory.Free,
		Superusers: c.Auth.Superusers, Monitor: s.monitor, Gate: new(connlimit.Gate),
		IssuerTokenFile: c.Auth.IssuerTokenFile,
	}
	hosts := append([]string{c.Gateway.HTTP, c.Gateway.HTTPAdvertise, c.MetricsListen, c.PprofListen}, c.HTTPHosts...)
	g.MaxConns, g.MaxHTTPConns, g.HTTPHosts = conns.client, conns.client, hosts
	g.BufferBytes = bufferBytes(c.Limits.BufferMiB, memoryLimit)
	var resources []func() []share.Sample
	limiter := func(name string, maxConns int, gate *connlimit.Gate) *connlimit.Limiter {
		l := connlimit.New(connlimit.Config{
			Name: name, MaxConns: maxConns, BufferBytes: g.BufferBytes, Logger: s.log, Registry: reg,
			FreeMemory: g.FreeMemory, Gate: gate,
		})
		resources = append(resources, l.SampleResources)
		return l
	}
	if c.DataDir != "" {
		g.MapPath = filepath.Join(c.DataDir, host.GatewayMapFile)
	}
	var own atomic.Pointer[gateway.Gateway]
	var metrics http.Handler
	if c.Mode == config.ModeNode {
		h := host.Config{Name: c.Name, Region: c.Region, Zone: c.Zone, DataDir: c.DataDir, Listen: c.Listen,
			Advertise: c.Advertise, ServerTLS: certs.PeerListener(), ClientTLS: certs.PeerDialer(),
			OnClientTLS: certs.TrackDialed,
			Gossip: host.GossipConfig{
				Listen: c.Gossip.Listen, Advertise: c.Gossip.Advertise, Join: c.Gossip.Join, Keys: keys,
			},
			Unready: func() string {
				if g := own.Load(); g != nil {
					return g.Unready()
				}
				return ""
			},
			ClusterKeys: keys, Version: version, Logger: s.log.With("part", "node"),
			Registry: reg, Certificates: certs.Certificates, OnPolicy: certs.SetPolicy, Monitor: s.monitor,
			Memory: s.memory.Status, MemoryMeasured: s.memory.Measured(),
			Cores:      cores,
			LeaseFile:  c.LeasePath,
			DebugFiles: func() map[string][]byte { return s.debugFiles(c) },
			OnFatal: func(err error) {
				select {
				case s.fatal <- err:
				default:
				}
			}}
		h.Process, h.RegionIsDefault = s.processStatus, c.Origin["region"] == ""
		peers := new(connlimit.Gate) // so that a flood of clients does not delay the handshakes of servers, or gossip
		h.PeerLimiter = limiter("internal", conns.unverified, peers)
		h.GossipLimiter = limiter("gossip", conns.unverified, peers)
		if c.Gateway.Enabled {
			h.GatewayAddress, h.HTTPAddress = cmp.Or(c.Gateway.Advertise, c.Gateway.GRPC),
				cmp.Or(c.Gateway.HTTPAdvertise, c.Gateway.HTTP)
		} else if metrics, err = nodeMetrics(g, &h); err != nil {
			return err
		}
		if err := applyTestLimits(&h); err != nil {
			return err
		}
		s.node, err = openNode(h, deadline)
		if err != nil {
			return err
		}
		g.Seeds, g.Local = []string{s.node.Address()}, s.node
	} else {
		g.OnPolicy = certs.SetPolicy
		g.Describe = func(st *placementv1.GatewayStatus) {
			st.Version, st.Process, st.Certificates = version, s.processStatus(), certs.Certificates()
			st.Memory = s.memory.Status()
		}
	}
	if c.Gateway.Enabled {
		if len(c.RedisClient.Primaries) > 0 {
			s.redis, err = openRedis(c.RedisClient, g.Logger)
			if err != nil {
				return err
			}
			g.FastBackend = s.redis
		}
		s.gateway, err = gateway.New(g)
		if err != nil {
			return err
		}
		own.Store(s.gateway)
		metrics = s.gateway.Metrics()
		s.serve(func() error { return s.gateway.Serve(context.Background()) })
	}
	metricsConns := limiter("metrics", conns.admin, g.Gate)
	err = s.serveHTTP("metrics_listen", c.MetricsListen, certs.ClientListener(), metricsConns,
		hosts, s.probeHandler(metrics))
	if err != nil {
		return err
	}
	pprofConns := limiter("pprof", conns.admin, g.Gate)
	go s.monitor.Watch(s.watcher.ctx, resources...)
	return s.serveHTTP("pprof_listen", c.PprofListen, certs.PeerListener(), pprofConns, hosts, pprofHandler())
}

// openTLS loads and watches the TLS files. It returns nil for plaintext.
func (s *Server) openTLS(c config.TLS) (*servertls.Source, error) {
	if !c.Enabled() {
		return nil, nil
	}
	certs, err := servertls.Open(c.Files(), s.log)
	if err != nil {
		return nil, fmt.Errorf("tls: %w", err)
	}
	s.registry.MustRegister(scrape.Func(certs.Export))
	s.watcher.watch("tls", certs.Reload)
	return certs, nil
}

func (s *Server) serve(f func() error) {
	s.running++
	go func() { s.served <- f() }()
}

// Ready reports whether the node and the gateway, where present, are ready.
func (s *Server) Ready() bool {
	return (s.node == nil || s.node.Ready()) && (s.gateway == nil || s.gateway.Ready())
}

// MapGeneration returns the generation of the gateway's placement map. The server must have a gateway.
func (s *Server) MapGeneration() uint64 { return s.gateway.MapGeneration() }

// unready returns the reason why /readyz fails, or "".
func (s *Server) unready() string {
	if s.node != nil {
		if cause := s.node.Unready(); cause != "" {
			return cause
		}
	}
	if s.gateway != nil && !s.gateway.Serving() {
		return s.gateway.Unready()
	}
	return ""
}

// Address returns the node's internal address, or "" for a standalone gateway.
func (s *Server) Address() string {
	if s.node == nil {
		return ""
	}
	return s.node.Address()
}

// Wait returns nil when ctx is done, or an error when the node or a listener fails.
func (s *Server) Wait(ctx context.Context) error {
	select {
	case <-ctx.Done():
		return nil
	case err := <-s.fatal:
		s.disconnectClients()
		return err
	case err := <-s.served:
		s.running--
		if err == nil {
			err = errors.New("a listener stopped unexpectedly")
		}
		return err
	}
}

// AwaitDispensable keeps serving until the cluster can do without the server's node, if it has one, or until ctx is
// done. It fails like Wait. Otherwise the caller must call Stop next.
func (s *Server) AwaitDispensable(ctx context.Context) error {
	if s.node == nil {
		return nil
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		defer cancel()
		s.node.AwaitDispensable(ctx)
	}()
	return s.Wait(ctx)
}

// disconnectClients closes client connections immediately. A process with a thread stuck in disk I/O cannot exit, and
// would otherwise keep them open.
func (s *Server) disconnectClients() {
	_ = s.closeHTTP() // the fatal error takes precedence
	if s.gateway == nil {
		return
	}
	now, cancel := context.WithCancel(context.Background())
	cancel()
	_ = s.gateway.Shutdown(now) // reports only that clients were disconnected
	select {
	case <-s.gateway.Disconnected():
	case <-time.After(200 * time.Millisecond):
	}
}

// gatewayGrace is how long a stopping gateway waits for its last replies and HTTP requests.
const gatewayGrace = 2 * time.Second

// Stop shuts down gracefully: it drains the gateway's clients, transfers leaderships, and closes storage.
func (s *Server) Stop(ctx context.Context) error {
	defer s.watcher.stop()
	defer s.memory.Stop()
	var errs []error
	if s.gateway != nil {
		grace, cancel := context.WithTimeout(ctx, gatewayGrace)
		// Remaining clients are disconnected, and repeat their calls at another gateway.
		_ = s.gateway.Shutdown(grace)
		cancel()
	}
	if s.node != nil {
		errs = append(errs, s.node.Shutdown(ctx))
	}
	errs = append(errs, s.closeHTTP())
	for ; s.running > 0; s.running-- {
		errs = append(errs, <-s.served)
	}
	if s.redis != nil {
		errs = append(errs, s.redis.Close())
	}
	return errors.Join(errs...)
}

// abandon releases the resources of a failed Start.
func (s *Server) abandon() {
	s.memory.Stop()
	s.watcher.stop()
	_ = s.closeHTTP()
	if s.gateway != nil && s.running > 0 {
		ctx, cancel := context.WithCancel(context.Background())
		cancel()
		_ = s.gateway.Shutdown(ctx)
	}
	if s.node != nil {
		_ = s.node.Kill()
	}
	if s.redis != nil {
		_ = s.redis.Close()
	}
}
