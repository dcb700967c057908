package api

import (
	"context"
	"net"
	"net/http"
	"net/netip"

	"google.golang.org/grpc/peer"
)

// Caller identifies the client of a request. Clients are not authenticated, so the identity is the peer's address.
type Caller struct {
	// Addr is the peer's IP address. It is the zero value if the request did not arrive over TCP.
	Addr netip.Addr
}

// GRPCCaller returns the caller of the gRPC request that ctx belongs to.
func GRPCCaller(ctx context.Context) Caller {
	if p, ok := peer.FromContext(ctx); ok {
		if tcp, ok := p.Addr.(*net.TCPAddr); ok {
			return callerAt(tcp.AddrPort())
		}
	}
	return Caller{}
}

// HTTPCaller returns the caller of an HTTP request. Forwarding headers are ignored, since clients can forge them.
func HTTPCaller(r *http.Request) Caller {
	remote, _ := netip.ParseAddrPort(r.RemoteAddr) // the zero value on error
	return callerAt(remote)
}

func callerAt(remote netip.AddrPort) Caller { return Caller{Addr: remote.Addr().Unmap().WithZone("")} }

// String returns the identity that is recorded as the actor of a forced release or revocation. It is never empty.
func (c Caller) String() string {
	if !c.Addr.IsValid() {
		return "local"
	}
	return c.Addr.String()
}
