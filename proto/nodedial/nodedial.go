// Package nodedial opens gRPC connections to a node's internal listener. Nodes and gateways use it for all internal
// traffic, so that name resolution, backoff, keepalive and flow control are configured in one place.
package nodedial

import (
	"context"
	"crypto/tls"
	"net"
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
)

// Options are the settings that differ between callers.
type Options struct {
	// TLS is nil for plaintext.
	TLS *tls.Config
	// AckTimeout closes the connection when sent data or a keepalive ping stays unacknowledged this long. TCP
	// retransmission alone can take as long again as a partition lasted to notice that it healed. Required.
	AckTimeout time.Duration
	// Dialer, if set, replaces TCP and name resolution.
	Dialer func(ctx context.Context, address string) (net.Conn, error)
}

// New returns a connection to address (host:port). It connects on first use and reconnects until closed, resolving
// the host again after each failure. Proxy environment variables are ignored.
func New(address string, o Options) (*grpc.ClientConn, error) {
	return newClient(address, o, net.DefaultResolver.LookupHost)
}

func newClient(address string, o Options, lookup lookupFunc) (*grpc.ClientConn, error) {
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
		// Dynamic windows would cost about one ping per small frame.
		grpc.WithStaticStreamWindowSize(4<<20), grpc.WithStaticConnWindowSize(8<<20),
		grpc.WithWriteBufferSize(128<<10),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(MaxMessageBytes), grpc.MaxCallSendMsgSize(MaxMessageBytes)),
	)
}
