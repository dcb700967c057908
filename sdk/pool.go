package mortise

import (
	"context"
	"net/url"
	"sync"

	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/sdk/core"
	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"
)

// pool keeps one connection per gateway, as counted by core.Gateways, shared by the streams of all sessions. A
// replaced connection stays open until its last user returns it.
type pool struct {
	cfg         Config
	cluster     clusterBinding
	resolvers   []*hostResolver // by endpoint; nil for an IP address
	lookups     sync.WaitGroup
	stopLookups context.CancelFunc

	mu     sync.Mutex
	conns  []*conn // by gateway; nil: none
	closed bool
}

func newPool(cfg Config) *pool {
	ctx, cancel := context.WithCancel(context.Background())
	p := &pool{cfg: cfg, stopLookups: cancel, conns: make([]*conn, core.Gateways(len(cfg.Endpoints)))}
	if cfg.ClusterID != "" {
		p.cluster.id.Store(&cfg.ClusterID)
	}
	for _, endpoint := range cfg.Endpoints {
		r := newHostResolver(parseEndpoint(endpoint).addr, cfg.lookup)
		p.resolvers = append(p.resolvers, r)
		if r != nil {
			p.lookups.Go(func() { r.run(ctx) })
		}
	}
	return p
}

// conn is a reference-counted connection. pool.mu guards its mutable fields.
type conn struct {
	gateway int
	cc      *grpc.ClientConn
	users   int
}

// get returns a connection to a gateway. The caller must hand it back to pool.put.
func (p *pool) get(gateway int) (*conn, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return nil, ErrSessionEnded
	}
	// After a failure, gRPC would apply its own backoff.
	if c := p.conns[gateway]; c != nil && c.cc.GetState() == connectivity.TransientFailure {
		p.retire(c)
	}
	if p.conns[gateway] == nil {
		cc, err := p.newClient(gateway % len(p.cfg.Endpoints))
		if err != nil {
			return nil, err
		}
		p.conns[gateway] = &conn{gateway: gateway, cc: cc}
	}
	c := p.conns[gateway]
	c.users++
	return c, nil
}

func (p *pool) newClient(endpoint int) (*grpc.ClientConn, error) {
	e := parseEndpoint(p.cfg.Endpoints[endpoint])
	target, opts := url.URL{Scheme: "passthrough", Path: "/" + e.addr}, dialOptions(&p.cfg)
	if r := p.resolvers[endpoint]; r != nil {
		target.Scheme, target.Path, opts = r.Scheme(), "/"+e.authority, append(opts, grpc.WithResolvers(r))
	}
	return grpc.NewClient(target.String(), opts...)
}

// retire removes a connection from the pool. It is closed once it has no users. It requires mu.
func (p *pool) retire(c *conn) {
	if p.conns[c.gateway] == c {
		p.conns[c.gateway] = nil
	}
	if c.users == 0 {
		c.cc.Close()
	}
}

// discard keeps a connection of the caller, which may be nil, from being handed out again. Unless the caller has found
// it silent, a connection with other users stays in the pool, because those notice whether it works.
func (p *pool) discard(c *conn, silent bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if c != nil && p.conns[c.gateway] == c && (silent || c.users == 1) {
		p.retire(c)
	}
}

// put returns a connection after a stream that ended with err.
func (p *pool) put(c *conn, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	c.users--
	retire := p.conns[c.gateway] != c
	switch reason.Of(failureOf(err)) {
	case reason.WrongCluster, reason.CredentialMissing, reason.CredentialInvalid, reason.CredentialExpired,
		reason.CredentialRevoked:
		retire = true // the address or the client certificate may be outdated
	case reason.Overloaded:
		retire = true // a gateway verifies only the first JWT of a connection ahead of a flood of forged tokens
	}
	if retire {
		p.retire(c)
	}
}

func (p *pool) close() {
	p.stopLookups()
	p.lookups.Wait()
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closed = true
	for _, c := range p.conns {
		if c != nil {
			p.retire(c)
		}
	}
}
