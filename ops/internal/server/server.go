// Package server makes a running process out of a configuration: a node with
// its gateway, or a gateway alone. It holds no decisions of its own.
package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/mortise-lock/mortise/gateway"
	"github.com/mortise-lock/mortise/gateway/core"
	"github.com/mortise-lock/mortise/node/host"
	"github.com/mortise-lock/mortise/node/logstore/disk"
	"github.com/mortise-lock/mortise/ops/internal/config"
	"github.com/mortise-lock/mortise/ops/internal/gctuner"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
)

// Server is a started process's worth of service.
type Server struct {
	log     *slog.Logger
	node    *host.Node // nil for a gateway alone
	gateway *gateway.Gateway
	http    []*http.Server // metrics_listen and pprof_listen
	fatal   chan error
	served  chan error // ends of listeners
	running int
	// registry has everything that /metrics shows.
	registry *prometheus.Registry
}

// Start starts everything that the configuration names. When it returns
// without an error all listeners are open.
func Start(c *config.Loaded, version string, log *slog.Logger) (*Server, error) {
	gctuner.Start()
	reg := prometheus.NewRegistry()
	s := &Server{log: log, fatal: make(chan error, 1), served: make(chan error, 3), registry: reg}
	reg.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	patience := time.Now().Add(busyPatience)
	if err := awaitPorts(c, patience); err != nil {
		return nil, err
	}
	if err := s.start(c, version, reg, patience); err != nil {
		s.abandon()
		return nil, err
	}
	return s, nil
}

// A process that was killed holds its files and ports until the kernel has
// taken it apart, a moment after it counts as dead. Whoever starts the next one
// at once must not fail for it.
const (
	busyPatience = 2 * time.Second
	busyPause    = 50 * time.Millisecond
)

// PortError: a listener's address can't be had.
type PortError struct {
	Setting, Address string
	Err              error
}

func (e *PortError) Error() string {
	if errors.Is(e.Err, syscall.EADDRINUSE) {
		return fmt.Sprintf("%s: %s is in use by another process; stop that one, if it is this very server, or set another port", e.Setting, e.Address)
	}
	why := e.Err
	if op, ok := errors.AsType[*net.OpError](e.Err); ok {
		why = op.Err // the rest repeats the address
	}
	return fmt.Sprintf("%s: can't listen on %s: %v", e.Setting, e.Address, why)
}

func (e *PortError) Unwrap() error { return e.Err }

// awaitPorts waits until the ports of the configuration are free, before
// anything is opened. Its error is a *PortError.
func awaitPorts(c *config.Loaded, patience time.Time) error {
	type port struct {
		setting, address string
		udp              bool // too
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
			err := tryPort(p.address, p.udp)
			if err == nil {
				break
			}
			if !errors.Is(err, syscall.EADDRINUSE) || time.Now().After(patience) {
				return &PortError{p.setting, p.address, err}
			}
			time.Sleep(busyPause)
		}
	}
	return nil
}

func tryPort(address string, udp bool) error {
	l, err := net.Listen("tcp", address)
	if err != nil {
		return err
	}
	defer l.Close()
	if !udp {
		return nil
	}
	u, err := net.ListenPacket("udp", address)
	if err != nil {
		return err
	}
	return u.Close()
}

// openNode opens the node, whose directory may be held for a moment longer.
func openNode(h host.Config, patience time.Time) (*host.Node, error) {
	for {
		n, err := host.Open(h)
		switch {
		case !errors.Is(err, disk.ErrInUse):
			return n, err
		case time.Now().After(patience):
			// How the lock was rejected tells nobody more.
			return nil, fmt.Errorf("data_dir %s: %w; stop that one, or give each node a directory of its own", h.DataDir, disk.ErrInUse)
		}
		time.Sleep(busyPause)
	}
}

func (s *Server) start(c *config.Loaded, version string, reg *prometheus.Registry, patience time.Time) error {
	g := gateway.Config{ClusterKey: c.Key, KeyCheck: c.KeyCheck(), Seeds: c.Gateway.Seeds, Region: c.Region, Listen: c.Gateway.GRPC, HTTPListen: c.Gateway.HTTP,
		Logger: s.log.With("part", "gateway"), Registry: reg,
		Limits:       core.Limits{Streams: c.Limits.Streams, StreamOps: c.Limits.StreamOps, Calls: c.Limits.Calls, UnarySessions: c.Limits.UnarySessions, Ops: c.Limits.Ops},
		AddressShare: c.Limits.AddressShare}
	conns, err := readConnLimits()
	if err != nil {
		return err
	}
	hosts := append([]string{c.Gateway.HTTP, c.Gateway.HTTPAdvertise, c.MetricsListen, c.PprofListen}, c.HTTPHosts...)
	g.MaxConns, g.MaxHTTPConns, g.HTTPHosts = conns.grpc, conns.http, hosts
	if c.DataDir != "" {
		g.MapPath = filepath.Join(c.DataDir, "gateway-map")
	}
	var own atomic.Pointer[gateway.Gateway]
	if c.Mode == config.ModeNode {
		h := host.Config{Name: c.Name, Region: c.Region, Zone: c.Zone, DataDir: c.DataDir, Listen: c.Listen, Advertise: c.Advertise,
			Gossip: host.GossipConfig{Listen: c.Gossip.Listen, Advertise: c.Gossip.Advertise, Join: c.Gossip.Join, Key: c.Key},
			Unready: func() string {
				if g := own.Load(); g != nil {
					return g.Unready()
				}
				return ""
			},
			KeyCheck: c.KeyCheck(), TokenFloor: c.TokenFloor, Version: version, Logger: s.log.With("part", "node"), Registry: reg,
			OnFatal: func(err error) {
				select {
				case s.fatal <- err:
				default:
				}
			}}
		if c.Gateway.Enabled {
			h.GatewayAddress, h.HTTPAddress = cmp.Or(c.Gateway.Advertise, c.Gateway.GRPC), cmp.Or(c.Gateway.HTTPAdvertise, c.Gateway.HTTP)
		}
		if s.node, err = openNode(h, patience); err != nil {
			return err
		}
		g.Seeds = []string{s.node.Address()}
	}
	if c.Gateway.Enabled {
		if s.gateway, err = gateway.New(g); err != nil {
			return err
		}
		own.Store(s.gateway)
		s.serve(func() error { return s.gateway.Serve(context.Background()) })
	}
	if err := s.serveHTTP("metrics_listen", c.MetricsListen, conns.admin, hosts, s.probeHandler()); err != nil {
		return err
	}
	return s.serveHTTP("pprof_listen", c.PprofListen, conns.admin, hosts, pprofHandler())
}

func (s *Server) serve(f func() error) {
	s.running++
	go func() { s.served <- f() }()
}

// Ready: everything that runs here can serve.
func (s *Server) Ready() bool {
	return (s.node == nil || s.node.Ready()) && (s.gateway == nil || s.gateway.Ready())
}

// unready says why Ready is false.
func (s *Server) unready() string {
	if s.node != nil {
		if why := s.node.Unready(); why != "" {
			return why
		}
	}
	if s.gateway != nil {
		return s.gateway.Unready()
	}
	return ""
}

// Address is the internal address of the node; empty without one.
func (s *Server) Address() string {
	if s.node == nil {
		return ""
	}
	return s.node.Address()
}

// Wait returns when ctx ends (nil) or when the process can't go on.
func (s *Server) Wait(ctx context.Context) error {
	select {
	case <-ctx.Done():
		return nil
	case err := <-s.fatal:
		s.cut()
		return err
	case err := <-s.served:
		s.running--
		if err == nil {
			err = errors.New("a listener ended")
		}
		return err
	}
}

// cut lets clients go at once. A process with a thread that is stuck in a write
// to a dead disk does not go away, and neither would its connections.
func (s *Server) cut() {
	_ = s.closeHTTP() // it is over either way
	if s.gateway == nil {
		return
	}
	now, cancel := context.WithCancel(context.Background())
	cancel()
	_ = s.gateway.Shutdown(now) // says only that clients were cut, which is meant
	select {
	case <-s.gateway.Cut():
	case <-time.After(200 * time.Millisecond):
	}
}

// gatewayGrace is how long clients get to go elsewhere before their streams
// are cut.
const gatewayGrace = 2 * time.Second

// Stop ends everything in order: clients are asked to go elsewhere, then
// leaderships are handed over, then files are closed.
func (s *Server) Stop(ctx context.Context) error {
	var errs []error
	if s.gateway != nil {
		grace, cancel := context.WithTimeout(ctx, gatewayGrace)
		// Clients that stay are cut: their sessions resume elsewhere.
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
	return errors.Join(errs...)
}

// abandon frees what a failed Start took.
func (s *Server) abandon() {
	_ = s.closeHTTP()
	if s.gateway != nil && s.running > 0 {
		ctx, cancel := context.WithCancel(context.Background())
		cancel()
		_ = s.gateway.Shutdown(ctx)
	}
	if s.node != nil {
		_ = s.node.Kill()
	}
}
