package mortise

import (
	"context"
	"net/url"
	"sync"
	"time"

	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"
)

// maxServerFrame bounds a message from a gateway.
const maxServerFrame = 64 << 20

// pool has one connection per gateway, shared by sessions and unary calls. A
// connection that may be dead is replaced; its users leave it at their own
// time.
type pool struct {
	cfg         Config
	cluster     clusterBinding
	resolvers   []*hostResolver // by endpoint; nil for an IP address
	lookups     sync.WaitGroup
	stopLookups context.CancelFunc

	mu    sync.Mutex
	conns []*conn // by endpoint; nil: none
	// slow has, by endpoint, a connection that was replaced while still connecting. Sessions redial
	// quickly to recover from packet loss; this lets a slow handshake finish nevertheless.
	slow []*conn
	over bool
}

func newPool(cfg Config) *pool {
	ctx, cancel := context.WithCancel(context.Background())
	n := len(cfg.Endpoints)
	p := &pool{cfg: cfg, stopLookups: cancel, conns: make([]*conn, n), slow: make([]*conn, n)}
	if cfg.ClusterID != "" {
		p.cluster.id.Store(&cfg.ClusterID)
	}
	for _, endpoint := range cfg.Endpoints {
		r := newHostResolver(endpoint, cfg.lookup)
		p.resolvers = append(p.resolvers, r)
		if r != nil {
			p.lookups.Go(func() { r.run(ctx) })
		}
	}
	return p
}

// conn is a counted connection; its fields are under pool.mu.
type conn struct {
	endpoint int
	cc       *grpc.ClientConn
	users    int
	stale    bool
	// abandoned is set if its last user gave up before the handshake completed.
	abandoned bool
}

// is reports whether c exists and is in the given state.
func (c *conn) is(state connectivity.State) bool { return c != nil && c.cc.GetState() == state }

func (p *pool) options() []grpc.DialOption {
	creds := insecure.NewCredentials()
	if p.cfg.TLS != nil {
		creds = credentials.NewTLS(p.cfg.TLS.Clone())
	}
	opts := []grpc.DialOption{
		grpc.WithTransportCredentials(creds),
		grpc.WithChainUnaryInterceptor(p.cluster.intercept),
		grpc.WithConnectParams(grpc.ConnectParams{MinConnectTimeout: 20 * time.Second,
			Backoff: backoff.Config{BaseDelay: 25 * time.Millisecond, Multiplier: 1.6, Jitter: 0.2, MaxDelay: time.Second}}),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 30 * time.Second, Timeout: 10 * time.Second}),
		// After a failover, unused connections would otherwise stay open or keep redialing.
		grpc.WithIdleTimeout(30 * time.Second),
		grpc.WithDisableServiceConfig(),
		// Static: else gRPC pings about each time that something comes, to estimate what
		// the connection carries.
		grpc.WithStaticStreamWindowSize(1 << 20), grpc.WithStaticConnWindowSize(4 << 20),
		// Lists of what a session has may be long.
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(maxServerFrame)),
		grpc.WithDisableRetry(), // this package retries, and knows what is safe
	}
	if p.cfg.Credentials != nil {
		opts = append(opts, grpc.WithPerRPCCredentials(p.cfg.Credentials))
	}
	return append(opts, p.cfg.DialOptions...)
}

// get returns a connection to an endpoint; with fresh, one that nobody used
// before.
func (p *pool) get(endpoint int, fresh bool) (*conn, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.over {
		return nil, ErrSessionEnded
	}
	cur, slow := &p.conns[endpoint], &p.slow[endpoint]
	if (*cur).is(connectivity.Ready) {
		p.retire(slow)
	}
	switch {
	case (*slow).is(connectivity.Ready):
		p.retire(cur)
		*cur, *slow = *slow, nil
	case fresh && (*cur).is(connectivity.Connecting) && !(*slow).is(connectivity.Connecting):
		p.retire(slow)
		*cur, *slow = nil, *cur
	case (*cur).is(connectivity.Ready) && (*cur).abandoned:
		// It is as good as new. Replacing it would make slow handshakes cause more handshakes.
	case fresh:
		p.retire(cur)
	}
	c := *cur
	if c == nil {
		cc, err := p.newClient(endpoint)
		if err != nil {
			return nil, err
		}
		c = &conn{endpoint: endpoint, cc: cc}
		p.conns[endpoint] = c
	}
	if c.cc.GetState() == connectivity.TransientFailure {
		c.cc.ResetConnectBackoff()
	}
	c.users++
	c.abandoned = false
	return c, nil
}

func (p *pool) newClient(endpoint int) (*grpc.ClientConn, error) {
	target, opts := url.URL{Scheme: "passthrough", Path: "/" + p.cfg.Endpoints[endpoint]}, p.options()
	if r := p.resolvers[endpoint]; r != nil {
		target.Scheme, opts = r.Scheme(), append(opts, grpc.WithResolvers(r))
	}
	return grpc.NewClient(target.String(), opts...)
}

// retire empties a slot of conns or slow; its connection closes with its last user. It requires mu.
func (p *pool) retire(slot **conn) {
	if c := *slot; c != nil {
		*slot, c.stale = nil, true
		p.closeIfUnused(c)
	}
}

// put returns a connection after a call that ended with err.
func (p *pool) put(c *conn, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.conns[c.endpoint] == c && failureOf(err).GetDetail().GetReason() == reason.WrongCluster {
		p.retire(&p.conns[c.endpoint]) // the address may be outdated
	}
	c.users--
	c.abandoned = !c.is(connectivity.Ready)
	p.closeIfUnused(c)
}

// closeIfUnused closes a stale connection that has no user; under mu.
func (p *pool) closeIfUnused(c *conn) {
	if c.users == 0 && c.stale {
		c.cc.Close()
	}
}

func (p *pool) close() {
	p.stopLookups()
	p.lookups.Wait()
	p.mu.Lock()
	defer p.mu.Unlock()
	p.over = true
	for i := range p.conns {
		p.retire(&p.conns[i])
		p.retire(&p.slow[i])
	}
}
