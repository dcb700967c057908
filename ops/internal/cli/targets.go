package cli

import (
	"context"
	"iter"
	"net"
	"net/netip"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/resolver/manual"
)

// lookupTimeout bounds the search for the gateways behind a host name. After it, the name counts as one gateway.
const lookupTimeout = time.Second

// lookupIP is replaced in tests.
var lookupIP = net.DefaultResolver.LookupNetIP

// A target is the destination of one attempt at a call.
type target struct {
	endpoint string
	// addresses, if set, are raced in this order instead of those from DNS.
	addresses []resolver.Address
	last      bool // no attempt follows
}

func (t target) dialOptions() []grpc.DialOption {
	if t.addresses == nil {
		return nil
	}
	r := manual.NewBuilderWithScheme("dns")
	r.InitialState(resolver.State{Addresses: t.addresses})
	return []grpc.DialOption{grpc.WithResolvers(r)}
}

// DisableFailover limits each call to one attempt at the first endpoint.
func (a *App) DisableFailover() { a.Endpoints, a.noFailover = a.Endpoints[:1], true }

// targets yields one target per gateway. gRPC skips an address that does not connect, but would stay with a gateway
// that connects and cannot serve, so each address of a host name comes first in one target.
func (a *App) targets(ctx context.Context) iter.Seq[target] {
	return func(yield func(target) bool) {
		for i, endpoint := range a.Endpoints {
			orders := [][]resolver.Address{nil}
			if !a.noFailover {
				orders = addressOrders(ctx, endpoint)
			}
			for j, addresses := range orders {
				if !yield(target{endpoint, addresses, i == len(a.Endpoints)-1 && j == len(orders)-1}) {
					return
				}
			}
		}
	}
}

// addressOrders returns a rotation of the endpoint's addresses for each of its gateways, or one nil if it does not have
// several. Only one IP version counts, because a gateway can have an address of each.
func addressOrders(ctx context.Context, endpoint string) (orders [][]resolver.Address) {
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	host, port, _ := net.SplitHostPort(endpoint)
	ips, _ := lookupIP(ctx, "ip", host) // gRPC repeats a failed lookup, and reports its error
	var all []resolver.Address
	for _, ip := range ips {
		all = append(all, resolver.Address{Addr: net.JoinHostPort(ip.Unmap().String(), port)})
	}
	is4 := func(ip netip.Addr) bool { return ip.Unmap().Is4() }
	for i, ip := range ips {
		if is4(ip) == is4(ips[0]) && !slices.Contains(ips[:i], ip) {
			orders = append(orders, slices.Concat(all[i:], all[:i]))
		}
	}
	if len(orders) < 2 {
		return [][]resolver.Address{nil}
	}
	return orders
}
