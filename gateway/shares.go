package gateway

import (
	"context"
	"net"
	"net/http"
	"net/netip"
	"sync"

	"github.com/mortise-lock/mortise/gateway/core"
	"google.golang.org/grpc/peer"
)

// DefaultAddressShare is the share of streams and of calls, in percent, that
// one client address may use.
const DefaultAddressShare = 50

// shares counts what each client address uses, so that one host, however many
// connections it opens, leaves room for the others. A proxy counts as one
// client.
type shares struct {
	streams, calls int // what one address may use

	mu sync.Mutex
	by map[netip.Addr]*use
}

// use is what one address has open.
type use struct{ streams, calls int }

func newShares(l core.Limits, percent int) *shares {
	part := func(n int) int { return max(n*percent/100, 1) }
	return &shares{streams: part(l.Streams), calls: part(l.Calls), by: map[netip.Addr]*use{}}
}

// stream and call take one; done gives it back, and is never nil.
func (s *shares) stream(ctx context.Context) (done func(), err error) {
	return s.take(ctx, "streams_per_address", s.streams, func(u *use) *int { return &u.streams })
}

func (s *shares) call(ctx context.Context, request any) (done func(), err error) {
	return s.take(ctx, "calls_per_address", core.CallLimit(request, s.calls), func(u *use) *int { return &u.calls })
}

func (s *shares) take(ctx context.Context, limit string, most int, count func(*use) *int) (func(), error) {
	addr, ok := addressOf(ctx)
	if !ok {
		return func() {}, nil // in this process
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	u := s.by[addr]
	if u == nil {
		u = &use{}
		s.by[addr] = u
	}
	n := count(u)
	if *n >= most {
		return func() {}, statusOf(core.LimitReached(limit, most))
	}
	*n++
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if *n--; *u == (use{}) {
			delete(s.by, addr)
		}
	}, nil
}

// addressOf is the host that a call comes from.
func addressOf(ctx context.Context) (netip.Addr, bool) {
	p, ok := peer.FromContext(ctx)
	if !ok {
		return netip.Addr{}, false
	}
	tcp, ok := p.Addr.(*net.TCPAddr)
	if !ok {
		return netip.Addr{}, false
	}
	addr, ok := netip.AddrFromSlice(tcp.IP)
	return addr.Unmap(), ok
}

// withPeer tells handlers of HTTP calls where they come from, as gRPC does.
func withPeer(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if at, err := netip.ParseAddrPort(r.RemoteAddr); err == nil {
			r = r.WithContext(peer.NewContext(r.Context(), &peer.Peer{Addr: net.TCPAddrFromAddrPort(at)}))
		}
		next.ServeHTTP(w, r)
	})
}
