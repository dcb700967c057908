package mortise

import (
	"context"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/resolver"
)

const (
	lookupTimeout     = 30 * time.Second
	minLookupInterval = time.Second
	// firstLookupWait is how long a connection waits for the first lookup before it dials the host name.
	firstLookupWait = 250 * time.Millisecond
)

// hostResolver is the gRPC resolver for all connections to one endpoint. Given every address of the
// host, gRPC races them up to the HTTP/2 handshake, so an unresponsive address costs only 250 ms.
//
// Unlike gRPC's DNS resolver it outlives a connection: a new connection starts with the cached
// addresses while a lookup refreshes them, so slow or failing DNS does not delay a failover.
type hostResolver struct {
	endpoint string
	lookup   func(ctx context.Context, host string) ([]string, error)
	refresh  chan struct{} // capacity 1

	mu       sync.Mutex
	addrs    []string // host:port, sorted; from the last successful lookup
	started  bool     // the first lookup finished, or firstLookupWait passed
	offset   int      // rotates addrs, so that each connection starts at a different address
	watchers map[*addressWatcher]struct{}
}

// newHostResolver returns nil if the endpoint's host is an IP address.
func newHostResolver(endpoint string, lookup func(context.Context, string) ([]string, error)) *hostResolver {
	if _, err := netip.ParseAddrPort(endpoint); err == nil {
		return nil
	}
	return &hostResolver{endpoint: endpoint, lookup: lookup, refresh: make(chan struct{}, 1),
		offset: rand.IntN(1 << 20), watchers: map[*addressWatcher]struct{}{}}
}

// run looks the host up once, ahead of any failover to it, and then on demand until ctx ends.
func (r *hostResolver) run(ctx context.Context) {
	defer time.AfterFunc(firstLookupWait, func() { r.update(nil) }).Stop()
	host, port, _ := net.SplitHostPort(r.endpoint)
	for {
		limited, cancel := context.WithTimeout(ctx, lookupTimeout)
		ips, _ := r.lookup(limited, host) // on failure gRPC dials the host name itself, which reports the DNS error
		cancel()
		var addrs []string
		for _, ip := range ips {
			addrs = append(addrs, net.JoinHostPort(ip, port))
		}
		slices.Sort(addrs)
		r.update(addrs)
		sleep(ctx, minLookupInterval)
		select {
		case <-r.refresh:
		case <-ctx.Done():
			return
		}
	}
}

// update publishes the result of a lookup. An empty result keeps the cached addresses.
func (r *hostResolver) update(addrs []string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.started && (len(addrs) == 0 || slices.Equal(addrs, r.addrs)) {
		return
	}
	r.started, r.addrs = true, addrs
	for w := range r.watchers {
		w.publish()
	}
}

// Scheme implements resolver.Builder.
func (r *hostResolver) Scheme() string { return "mortise" }

// Build implements resolver.Builder. Each connection starts at another address, since it usually
// replaces one that stopped responding.
func (r *hostResolver) Build(_ resolver.Target, cc resolver.ClientConn, _ resolver.BuildOptions,
) (resolver.Resolver, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.offset++
	w := &addressWatcher{r: r, cc: cc, offset: r.offset}
	r.watchers[w] = struct{}{}
	if r.started {
		w.publish()
		w.ResolveNow(resolver.ResolveNowOptions{})
	}
	return w, nil
}

// addressWatcher is one connection's subscription to a hostResolver.
type addressWatcher struct {
	r      *hostResolver
	cc     resolver.ClientConn
	offset int
}

// publish passes the cached addresses to gRPC. The unresolved host name comes last, for proxies and custom
// dialers that resolve names themselves. It requires hostResolver.mu.
func (w *addressWatcher) publish() {
	var list []resolver.Address
	for i := range w.r.addrs {
		list = append(list, resolver.Address{Addr: w.r.addrs[(w.offset+i)%len(w.r.addrs)]})
	}
	list = append(list, resolver.Address{Addr: w.r.endpoint})
	_ = w.cc.UpdateState(resolver.State{Addresses: list}) // rejects only an empty list
}

// ResolveNow implements resolver.Resolver.
func (w *addressWatcher) ResolveNow(resolver.ResolveNowOptions) {
	select {
	case w.r.refresh <- struct{}{}:
	default:
	}
}

// Close implements resolver.Resolver.
func (w *addressWatcher) Close() {
	w.r.mu.Lock()
	defer w.r.mu.Unlock()
	delete(w.r.watchers, w)
}
