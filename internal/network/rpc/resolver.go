package rpc

import (
	"context"
	"net"
	"slices"
	"time"

	"google.golang.org/grpc/resolver"

	"github.com/mortise-lock/mortise/internal/await"
)

const (
	// scheme names gRPC's no-op resolver, which resolverBuilder overrides per connection.
	scheme = "passthrough"
	// minLookupInterval limits the DNS traffic of a connection whose node is down.
	minLookupInterval = time.Second
	// lookupWait is how long a lookup may delay the use of the known addresses.
	lookupWait = time.Second
)

type lookupFunc func(ctx context.Context, host string) ([]string, error)

// resolverBuilder resolves one host:port. Neither built-in resolver fits. "dns" waits at least 30 s between
// lookups, so leases would expire before a node's new IP address is found. "passthrough" cannot reconnect
// while DNS is slow or down.
type resolverBuilder struct {
	address string
	lookup  lookupFunc
	known   func(address string) []string // may be nil
	refresh time.Duration
}

func (resolverBuilder) Scheme() string { return scheme }

func (b resolverBuilder) Build(
	_ resolver.Target, cc resolver.ClientConn, _ resolver.BuildOptions,
) (resolver.Resolver, error) {
	host, port, err := net.SplitHostPort(b.address)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(context.Background())
	r := &hostResolver{
		resolverBuilder: b, host: host, port: port, cc: cc, cancel: cancel, stale: make(chan struct{}, 1),
	}
	go r.run(ctx)
	return r, nil
}

type hostResolver struct {
	resolverBuilder
	host, port string
	cc         resolver.ClientConn
	cancel     context.CancelFunc
	stale      chan struct{}

	// The remaining fields belong to run.
	resolved []string          // by the last successful lookup
	pending  chan lookupResult // nil unless a lookup is running
}

type lookupResult struct {
	ips []string
	err error
}

// ResolveNow is called by gRPC whenever a connection breaks or an attempt fails.
func (r *hostResolver) ResolveNow(resolver.ResolveNowOptions) {
	select {
	case r.stale <- struct{}{}:
	default:
	}
}

func (r *hostResolver) Close() { r.cancel() }

func (r *hostResolver) run(ctx context.Context) {
	for {
		var refresh <-chan time.Time
		if r.refresh > 0 {
			refresh = await.Next(r.refresh)
		}
		r.resolve(ctx)
		select {
		case <-ctx.Done():
			return
		case <-time.After(minLookupInterval):
		}
		select {
		case <-ctx.Done():
			return
		case <-r.stale:
		case <-refresh:
		}
	}
}

// resolve passes the addresses from DNS and the known ones to gRPC. Unless the lookup succeeds in time, it
// asks for another round. A slow lookup continues in the background.
func (r *hostResolver) resolve(ctx context.Context) {
	if r.pending == nil {
		results := make(chan lookupResult, 1)
		r.pending = results
		go func() {
			ips, err := r.lookup(ctx, r.host)
			results <- lookupResult{ips, err}
		}()
	}
	select {
	case result := <-r.pending:
		r.pending = nil
		if result.err == nil {
			r.resolved = result.ips
			break
		}
		if len(r.hosts()) == 0 {
			r.cc.ReportError(result.err)
		}
		r.ResolveNow(resolver.ResolveNowOptions{})
	case <-time.After(lookupWait):
		r.ResolveNow(resolver.ResolveNowOptions{})
	}
	var state resolver.State
	for _, ip := range r.hosts() {
		state.Addresses = append(state.Addresses, resolver.Address{Addr: net.JoinHostPort(ip, r.port)})
	}
	if len(state.Addresses) > 0 {
		_ = r.cc.UpdateState(state) // rejects only an empty list, and removes duplicates
	}
}

func (r *hostResolver) hosts() []string {
	if r.known == nil {
		return r.resolved
	}
	return slices.Concat(r.resolved, r.known(r.address))
}
