package mortise

import (
	"context"
	"net/url"
	"sync"

	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/proto/rpc"
	"github.com/mortise-lock/mortise/sdk/internal/compat"
	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"
)

// pool keeps one connection per endpoint, shared by sessions and unary calls. A replaced connection stays
// open until its last user returns it.
type pool struct {
	cfg         Config
	cluster     clusterBinding
	resolvers   []*hostResolver // by endpoint; nil for an IP address
	lookups     sync.WaitGroup
	stopLookups context.CancelFunc

	mu    sync.Mutex
	conns []*conn // by endpoint; nil: none
	// slow holds, for each endpoint, a connection that was replaced while still connecting. Sessions redial
	// quickly to recover from packet loss. Keeping the old attempt lets a handshake succeed even if it
	// outlasts the dial timeout.
	slow   []*conn
	closed bool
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
			compat.Go(&p.lookups, func() { r.run(ctx) })
		}
	}
	return p
}

// conn is a reference-counted connection. pool.mu guards its mutable fields.
type conn struct {
	endpoint int
	cc       *grpc.ClientConn
	users    int
	retired  bool
	// abandoned is set if its last user gave up before the handshake completed.
	abandoned bool
}

// is reports whether c exists and is in the given state.
func (c *conn) is(state connectivity.State) bool { return c != nil && c.cc.GetState() == state }

func (p *pool) options() []grpc.DialOption {
	opts := append(rpc.SDKDialOptions(p.cfg.TLS), grpc.WithChainUnaryInterceptor(p.cluster.intercept))
	if p.cfg.Credentials != nil {
		opts = append(opts, grpc.WithPerRPCCredentials(p.cfg.Credentials))
	}
	return append(opts, p.cfg.DialOptions...)
}

// get returns a connection to an endpoint, which the caller must hand back to pool.put. If forceNew is set,
// the pooled connection is presumed dead and replaced, unless its handshake completed after its last user
// gave up.
func (p *pool) get(endpoint int, forceNew bool) (*conn, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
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
	case forceNew && (*cur).is(connectivity.Connecting) && !(*slow).is(connectivity.Connecting):
		p.retire(slow)
		*cur, *slow = nil, *cur
	case (*cur).is(connectivity.Ready) && (*cur).abandoned:
		// The handshake finished after its dial timed out, so this connection is as good as new. Replacing it
		// would add handshakes just when they are slow.
	case forceNew, (*cur).is(connectivity.TransientFailure):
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

// retire clears an element of p.conns or p.slow. The connection is closed once it has no users. It requires
// mu.
func (p *pool) retire(slot **conn) {
	if c := *slot; c != nil {
		*slot, c.retired = nil, true
		p.closeIfUnused(c)
	}
}

// put returns a connection after a call that ended with err.
func (p *pool) put(c *conn, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	retire := false
	switch f := failureOf(err); reason.Of(f) {
	case reason.WrongCluster, reason.CredentialMissing, reason.CredentialInvalid, reason.CredentialExpired,
		reason.CredentialRevoked:
		retire = true // the address or the client certificate may be outdated
	case reason.Overloaded: // the connection would cost the gateway memory and pings, and time out before the retry
		retire = c.users == 1 && f.Detail.RetryAfterMs > uint64(rpc.SDKIdleTimeout.Milliseconds())
	}
	if retire && p.conns[c.endpoint] == c {
		p.retire(&p.conns[c.endpoint])
	}
	c.users--
	c.abandoned = !c.is(connectivity.Ready)
	p.closeIfUnused(c)
}

// closeSpares closes the connections that have no users. It is called when a new session has found a gateway, so that
// the attempts at other gateways end.
func (p *pool) closeSpares() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, conns := range [][]*conn{p.conns, p.slow} {
		for i, c := range conns {
			if c != nil && c.users == 0 {
				p.retire(&conns[i])
			}
		}
	}
}

// closeIfUnused closes a retired connection that has no users. It requires mu.
func (p *pool) closeIfUnused(c *conn) {
	if c.users == 0 && c.retired {
		c.cc.Close()
	}
}

func (p *pool) close() {
	p.stopLookups()
	p.lookups.Wait()
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closed = true
	for i := range p.conns {
		p.retire(&p.conns[i])
		p.retire(&p.slow[i])
	}
}
