// Package rpc creates the gRPC connections and servers of nodes, gateways and the CLI, so that TLS, name resolution,
// backoff, keepalive and flow control are configured in one place.
package rpc

import (
	"context"
	"crypto/tls"
	"net"
	"net/url"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"
)

const (
	// ConnectTimeout bounds one connection attempt, excluding name resolution. It allows for three cross-region RTTs
	// of 500 ms and one lost packet.
	ConnectTimeout = 3 * time.Second
	// MaxBackoff is the longest delay between connection attempts, before 20% jitter. With gRPC's default of two
	// minutes, a restarted node would appear down long after it is back.
	MaxBackoff = 500 * time.Millisecond
	// MaxMessageBytes bounds a message in either direction. Maps and load reports can exceed gRPC's default.
	MaxMessageBytes = 64 << 20

	// Flow-control windows are static because dynamic ones cost about one ping per small frame.
	nodeStreamWindow = 4 << 20
	nodeConnWindow   = 8 << 20
	nodeWriteBuffer  = 128 << 10
)

// NodeOptions are the settings that differ between callers of DialNode.
type NodeOptions struct {
	// TLS is nil for plaintext.
	TLS *tls.Config
	// AckTimeout closes the connection when sent data or a keepalive ping stays unacknowledged this long. TCP
	// retransmission alone can take as long again as a partition lasted to notice that it healed. Required.
	AckTimeout time.Duration
	// Dialer, if set, replaces TCP and name resolution.
	Dialer func(ctx context.Context, address string) (net.Conn, error)
}

// DialNode returns a connection to a node's internal listener (host:port). It connects on first use and reconnects
// until closed, resolving the host again after each failure. Proxy environment variables are ignored.
func DialNode(address string, o NodeOptions) (*grpc.ClientConn, error) {
	return newClient(address, o, net.DefaultResolver.LookupHost)
}

func newClient(address string, o NodeOptions, lookup lookupFunc) (*grpc.ClientConn, error) {
	creds := insecure.NewCredentials()
	if o.TLS != nil {
		creds = credentials.NewTLS(o.TLS)
	}
	route := grpc.WithResolvers(resolverBuilder{address, lookup})
	if o.Dialer != nil {
		route = grpc.WithContextDialer(o.Dialer)
	}
	return grpc.NewClient(scheme+":///"+address, route,
		grpc.WithTransportCredentials(creds),
		grpc.WithNoProxy(),
		grpc.WithDisableServiceConfig(),
		grpc.WithConnectParams(grpc.ConnectParams{
			MinConnectTimeout: ConnectTimeout,
			Backoff: backoff.Config{
				BaseDelay: 50 * time.Millisecond, Multiplier: 1.6, Jitter: 0.2, MaxDelay: MaxBackoff,
			},
		}),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second, Timeout: o.AckTimeout}),
		grpc.WithStaticStreamWindowSize(nodeStreamWindow), grpc.WithStaticConnWindowSize(nodeConnWindow),
		grpc.WithWriteBufferSize(nodeWriteBuffer),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(MaxMessageBytes), grpc.MaxCallSendMsgSize(MaxMessageBytes)),
	)
}

// DialGateway returns a plaintext connection to a gateway (host:port) for short-lived admin calls.
func DialGateway(endpoint string) (*grpc.ClientConn, error) {
	// With the DNS resolver gRPC races a host's addresses, so one that hangs does not block the call.
	return grpc.NewClient("dns:///"+url.PathEscape(endpoint), grpc.WithDisableServiceConfig(),
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(MaxMessageBytes)))
}
