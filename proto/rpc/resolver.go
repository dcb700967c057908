package rpc

import (
	"context"
	"net"
	"time"

	"google.golang.org/grpc/resolver"
)

const (
	// scheme names gRPC's no-op resolver, which resolverBuilder overrides per connection.
	scheme = "passthrough"
	// minLookupInterval limits the DNS traffic of a connection whose node is down.
	minLookupInterval = time.Second
)

type lookupFunc func(ctx context.Context, host string) ([]string, error)

// resolverBuilder resolves one host:port. Neither built-in resolver fits. "dns" waits at least 30 s between
// lookups, so leases would expire before a node's new IP address is found. "passthrough" cannot reconnect
// while DNS is slow or down.
type resolverBuilder struct {
	address string
	lookup  lookupFunc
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
	r := &hostResolver{host: host, port: port, lookup: b.lookup, cc: cc, cancel: cancel, stale: make(chan struct{}, 1)}
	go r.run(ctx)
	return r, nil
}

type hostResolver struct {
	host, port string
	lookup     lookupFunc
	cc         resolver.ClientConn
	cancel     context.CancelFunc
	stale      chan struct{}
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
		}
	}
}

func (r *hostResolver) resolve(ctx context.Context) {
	ips, err := r.lookup(ctx, r.host)
	if err != nil {
		r.cc.ReportError(err) // gRPC keeps using the previous addresses
		r.ResolveNow(resolver.ResolveNowOptions{})
		return
	}
	var state resolver.State
	for _, ip := range ips {
		state.Addresses = append(state.Addresses, resolver.Address{Addr: net.JoinHostPort(ip, r.port)})
	}
	_ = r.cc.UpdateState(state) // rejects only an empty list, for which lookup returns an error
}
