package gateway

import (
	"cmp"
	"crypto/tls"
	"fmt"
	"net"
	"net/http"
	"time"

	"github.com/mortise-lock/mortise/gateway/console"
	"github.com/mortise-lock/mortise/gateway/httpjson"
	"github.com/mortise-lock/mortise/gateway/internal/grpcapi"
	"github.com/mortise-lock/mortise/internal/network/connlimit"
	"github.com/mortise-lock/mortise/placement"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/reflection"
)

// These free the connections of slow and idle HTTP clients. The time to write a response includes the call, and so
// exceeds the longest wait of an acquire.
const (
	httpHeaderTimeout, httpReadTimeout = 10 * time.Second, 30 * time.Second
	httpWriteTimeout, httpIdleTimeout  = 2 * time.Minute, 2 * time.Minute
)

// listen opens the listeners that the Config enables.
func (g *Gateway) listen() (err error) {
	cfg, gate := &g.cfg, cmp.Or(g.cfg.Gate, new(connlimit.Gate))
	limiter := func(name string, maxConns int) *connlimit.Limiter {
		return connlimit.New(connlimit.Config{
			Name: name, MaxConns: maxConns, BufferBytes: cfg.BufferBytes, Logger: cfg.Logger, Registry: cfg.Registry,
			FreeMemory: cfg.FreeMemory, Gate: gate,
		})
	}
	g.grpcConns, g.httpConns = limiter("grpc", cfg.MaxConns), limiter("http", cfg.MaxHTTPConns)
	if cfg.Listen != "" {
		g.lis, err = g.grpcConns.Listen(cfg.Listen)
		if err != nil {
			return fmt.Errorf("gateway: listen for gRPC: %w", err)
		}
	}
	if cfg.HTTPListen != "" {
		g.httpLis, err = g.httpConns.Listen(cfg.HTTPListen)
		if err != nil {
			if g.lis != nil {
				g.lis.Close()
			}
			return fmt.Errorf("gateway: listen for HTTP: %w", err)
		}
		if cfg.TLS != nil {
			g.httpLis = tls.NewListener(g.httpLis, cfg.TLS)
		}
	}
	return nil
}

// newServers creates the gRPC and HTTP servers, which share one api.Service.
func (g *Gateway) newServers() {
	cfg := &g.cfg
	g.server = grpcapi.NewServer(grpcapi.Config{
		Service: g.service, Authenticate: g.service.Authenticate, ClusterID: g.cluster.ID,
	}, connlimit.ClientOptions(cfg.TLS)...)
	healthpb.RegisterHealthServer(g.server, g.health)
	reflection.Register(g.server)

	g.metrics = newMetricsHandler(cfg, g.guard)
	g.handler = httpjson.New(httpjson.Config{
		Service: g.service, Authenticate: g.service.Authenticate, ClusterID: g.cluster.ID, Registry: cfg.Registry,
		Console: console.New(console.Config{
			Service: g.service, Identify: g.guard.Identify, Unready: g.Unready, ClusterKeys: cfg.ClusterKeys,
			Logger: cfg.Logger, ClusterName: func() string { return placement.ClusterName(g.cluster.Map()) },
			ReachesLeader: g.reachesLeader,
		}),
		Metrics:          g.metrics,
		AuthorizeMetrics: g.guard.AuthorizeMetrics,
		Ready:            g.probe,
	})
	g.http = &http.Server{
		Handler:           httpjson.CheckHost(g.handler, g.HTTPAddr(), cfg.HTTPHosts),
		ReadHeaderTimeout: httpHeaderTimeout,
		ReadTimeout:       httpReadTimeout,
		WriteTimeout:      httpWriteTimeout,
		IdleTimeout:       httpIdleTimeout,
		ErrorLog:          httpjson.ErrorLog(cfg.Logger),
		MaxHeaderBytes:    64 << 10,
	}
	connlimit.ConfigureHTTP(g.http)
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
