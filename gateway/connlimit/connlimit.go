// Package connlimit bounds the open connections of a listener, so that clients cannot exhaust the file descriptors
// that storage, peers and probes need. At the limit, the connections that have been idle longest are closed. If all
// have a request in flight, new connections are closed instead, so that their clients fail over without a timeout.
//
// Connections are not wrapped: gRPC sets TCP_USER_TIMEOUT and releases idle read buffers only for a *net.TCPConn.
// Closed connections are therefore found by an amortized sweep.
package connlimit

import (
	"context"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
)

const (
	// flushGrace delays the eviction of a gRPC connection after a handler returns, because the response is
	// written asynchronously.
	flushGrace = time.Second
	// handshakeGrace is how long a new connection is exempt from eviction while it has sent no request. It
	// applies only if the listener has few idle connections.
	handshakeGrace = time.Second
	// sweepCost is a generous estimate of the time to scan one connection. After a scan that frees nothing,
	// new connections are rejected without a scan for sweepCost times the limit.
	sweepCost    = time.Microsecond
	warnInterval = time.Minute
	// maxServiceStreams bounds the health watches and reflection streams of one connection.
	maxServiceStreams = 16
	// serviceCallRate and serviceCallBurst bound the health and reflection calls of one connection. They need no
	// credential, and gRPC keeps each response until the client reads it.
	serviceCallRate, serviceCallBurst = 10, 100
)

// Limiter limits one listener. The server must report requests through ConnState or ServerOptions. Safe for
// concurrent use.
type Limiter struct {
	limit  int
	log    *slog.Logger
	unread unreadResponses

	mu sync.Mutex
	// conns is keyed by the pointer that RemoteAddr returns, which TLS, net/http and gRPC all pass through.
	conns     map[net.Addr]*conn
	sweepSize int // len(conns) at which the next sweep is due; at most limit
	fullUntil time.Time
	warned    time.Time
}

type conn struct {
	tcp            *net.TCPConn
	inFlight       int
	serviceStreams int
	serviceCalls   *rate.Limiter // nil until the first
	used           bool          // a request has arrived
	idleSince      time.Time     // in the future during flushGrace
	overdueBytes   atomic.Int64  // see unreadResponses
}

func (c *conn) closed() bool {
	raw, err := c.tcp.SyscallConn()
	return err != nil || raw.Control(func(uintptr) {}) != nil
}

// New returns a Limiter for at most limit connections; 0 means unlimited.
func New(limit int, log *slog.Logger) *Limiter {
	return &Limiter{
		limit: limit, log: log, unread: unreadResponses{timeout: readTimeout}, conns: map[net.Addr]*conn{},
	}
}

// Listen opens the TCP listener at address (host:port). Errors are those of net.Listen.
func (l *Limiter) Listen(address string) (net.Listener, error) {
	lis, err := net.Listen("tcp", address)
	if err != nil || l.limit == 0 {
		return lis, err
	}
	return &listener{lis, l}, nil
}

type listener struct {
	net.Listener
	limiter *Limiter
}

func (l *listener) Accept() (net.Conn, error) {
	for {
		c, err := l.Listener.Accept()
		if err != nil || l.limiter.admit(c.(*net.TCPConn)) {
			return c, err
		}
		_ = c.Close()
	}
}

func (l *Limiter) admit(tcp *net.TCPConn) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	if now.Before(l.fullUntil) {
		return false
	}
	if len(l.conns) >= l.sweepSize {
		maps.DeleteFunc(l.conns, func(_ net.Addr, c *conn) bool { return c.closed() })
		l.sweepSize = min(2*len(l.conns)+64, l.limit)
	}
	if len(l.conns) >= l.limit {
		if now.Sub(l.warned) >= warnInterval {
			l.warned = now
			l.log.Warn("connection limit reached; closing idle or new connections; raise ulimit -n",
				"listener", tcp.LocalAddr().String(), "limit", l.limit)
		}
		if !l.evict(now) {
			l.fullUntil = now.Add(time.Duration(l.limit) * sweepCost)
			return false
		}
	}
	l.conns[tcp.RemoteAddr()] = &conn{tcp: tcp, idleSince: now}
	return true
}

// evict closes the longest-idle connections, in a batch to amortize the scan. It reports whether any was idle.
func (l *Limiter) evict(now time.Time) bool {
	var idle []*conn
	for _, c := range l.conns {
		if c.inFlight == 0 && !c.idleSince.After(now) {
			idle = append(idle, c)
		}
	}
	// With few idle connections, new ones would evict each other before any completes its handshake, so they
	// get a grace period. With many, older ones are evicted first anyway, and a grace period would let a
	// flood of idle sockets block health probes.
	if len(idle) <= l.limit/16 {
		idle = slices.DeleteFunc(idle, func(c *conn) bool { return !c.used && now.Sub(c.idleSince) < handshakeGrace })
	}
	slices.SortFunc(idle, func(a, b *conn) int { return a.idleSince.Compare(b.idleSince) })
	for _, c := range idle[:min(len(idle), l.limit/64+1)] {
		_ = c.tcp.Close()
		delete(l.conns, c.tcp.RemoteAddr())
	}
	return len(idle) > 0
}

// addInFlight adjusts a connection's request count and protects it from eviction for the grace period.
func (l *Limiter) addInFlight(remote net.Addr, delta int, grace time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if c := l.conns[remote]; c != nil {
		c.inFlight = max(c.inFlight+delta, 0) // net/http does not report the start of a pipelined request
		c.used, c.idleSince = true, time.Now().Add(grace)
	}
}

// ConnState is the hook for http.Server.ConnState.
func (l *Limiter) ConnState(c net.Conn, state http.ConnState) {
	switch state {
	case http.StateActive:
		l.addInFlight(c.RemoteAddr(), 1, 0)
	case http.StateIdle:
		l.addInFlight(c.RemoteAddr(), -1, 0)
	}
}

// ServerOptions returns the interceptors that report a gRPC server's calls and streams. The server must come from
// rpc.NewGatewayServer, and earlier interceptors must not inspect responses.
func (l *Limiter) ServerOptions() []grpc.ServerOption {
	add := func(ctx context.Context, delta int) {
		if p, ok := peer.FromContext(ctx); ok {
			l.addInFlight(p.Addr, delta, flushGrace)
		}
	}
	unary := func(ctx context.Context, req any, info *grpc.UnaryServerInfo, h grpc.UnaryHandler) (any, error) {
		if isService(info.FullMethod) && !l.allowServiceCall(ctx) {
			return nil, errServiceCallRate
		}
		add(ctx, 1)
		defer add(ctx, -1)
		resp, err := h(ctx, req)
		if err == nil {
			resp = l.watcher(ctx)(resp)
		}
		return resp, err
	}
	stream := func(srv any, s grpc.ServerStream, info *grpc.StreamServerInfo, h grpc.StreamHandler) error {
		s = watchedStream{s, l.watcher(s.Context())}
		if isService(info.FullMethod) {
			return l.serviceStream(srv, s, h)
		}
		add(s.Context(), 1)
		defer add(s.Context(), -1)
		return h(srv, s)
	}
	return []grpc.ServerOption{grpc.ChainUnaryInterceptor(unary), grpc.ChainStreamInterceptor(stream)}
}

// isService reports whether a method belongs to one of gRPC's own services.
func isService(method string) bool { return strings.HasPrefix(method, "/grpc.") }

// An error has no message body, so gRPC sends it regardless of flow control.
var errServiceCallRate = status.Errorf(codes.ResourceExhausted,
	"a connection may make at most %d health and reflection calls per second", serviceCallRate)

func (l *Limiter) allowServiceCall(ctx context.Context) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	p, ok := peer.FromContext(ctx)
	if !ok || l.conns[p.Addr] == nil {
		return true
	}
	c := l.conns[p.Addr]
	if c.serviceCalls == nil {
		c.serviceCalls = rate.NewLimiter(serviceCallRate, serviceCallBurst)
	}
	return c.serviceCalls.Allow()
}

// serviceStream runs a stream of one of gRPC's own services. These need no credentials and never end, and no other
// limit counts them, so they do not protect their connection from eviction.
func (l *Limiter) serviceStream(srv any, s grpc.ServerStream, h grpc.StreamHandler) error {
	if !l.allowServiceCall(s.Context()) {
		return errServiceCallRate
	}
	add := func(delta int) (open int) {
		l.mu.Lock()
		defer l.mu.Unlock()
		if p, ok := peer.FromContext(s.Context()); ok && l.conns[p.Addr] != nil {
			l.conns[p.Addr].serviceStreams += delta
			open = l.conns[p.Addr].serviceStreams
		}
		return open
	}
	defer add(-1)
	if add(1) > maxServiceStreams {
		return status.Errorf(codes.ResourceExhausted, "a connection may have at most %d health and reflection streams",
			maxServiceStreams)
	}
	return h(srv, s)
}
