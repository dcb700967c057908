// Package rpc creates the gRPC connections and servers of nodes, gateways and the CLI, so that TLS, name
// resolution, backoff, keepalive and flow control are configured in one place.
package rpc

import (
	"context"
	"crypto/tls"
	"net"
	"net/netip"
	"net/url"
	"time"

	"github.com/mortise-lock/mortise/proto/codec"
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

	gatewayStreamWindow = 1 << 20
	gatewayConnWindow   = 4 << 20
)

// NodeOptions are the settings that differ between callers of DialNode.
type NodeOptions struct {
	// TLS is nil for plaintext.
	TLS *tls.Config
	// OnTLS, if set, receives each socket whose TLS handshake has succeeded.
	OnTLS TLSObserver
	// AckTimeout closes the connection when sent data or a keepalive ping stays unacknowledged this long.
	// Without it, TCP's exponential backoff could stall the connection long after a partition has healed.
	// Required.
	AckTimeout time.Duration
	// Verify, if set, decides whether the node that has answered is the right one. If not, the attempt fails.
	Verify func(Identity) error
	// KnownHosts, if set, returns IP addresses at which the node with the given host name and port has been seen. They
	// are tried after those from DNS, and only with Verify.
	KnownHosts func(address string) []string
	// Refresh, if not 0, is how often the host name is resolved even while the connection works. The connection is
	// replaced once the name no longer lists its IP address. It suits a name that stands for any of several nodes.
	Refresh time.Duration
	// OnConnect, if set, receives each socket whose handshake has succeeded. Closing the socket fails the calls on it,
	// and the next call connects again.
	OnConnect func(net.Conn)
	// Dialer, if set, replaces TCP, name resolution and Verify.
	Dialer func(ctx context.Context, address string) (net.Conn, error)
}

// A TLSObserver can close the socket later, once it no longer trusts the peer's certificate.
type TLSObserver func(net.Conn, tls.ConnectionState)

// HasHostName reports whether address (host:port) needs name resolution.
func HasHostName(address string) bool {
	_, err := netip.ParseAddrPort(address)
	return err != nil
}

// DialNode returns a connection to a node's internal listener (host:port). It connects on first use and reconnects
// until closed, resolving the host again after each failure. Proxy environment variables are ignored.
func DialNode(address string, o NodeOptions) (*grpc.ClientConn, error) {
	return newClient(address, o, net.DefaultResolver.LookupHost)
}

func newClient(address string, o NodeOptions, lookup lookupFunc) (*grpc.ClientConn, error) {
	creds, hosts := credentialsOf(o.TLS), resolverBuilder{address: address, lookup: lookup, refresh: o.Refresh}
	if o.Verify != nil && o.Dialer == nil {
		creds = verifying{creds, o.Verify}
		if HasHostName(address) {
			hosts.known = o.KnownHosts
		}
	}
	if o.OnConnect != nil || o.OnTLS != nil {
		creds = observing{creds, o.OnConnect, o.OnTLS}
	}
	route := grpc.WithResolvers(hosts)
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
		grpc.WithInitialWindowSize(nodeStreamWindow), grpc.WithInitialConnWindowSize(nodeConnWindow),
		grpc.WithWriteBufferSize(nodeWriteBuffer),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(MaxMessageBytes), grpc.MaxCallSendMsgSize(MaxMessageBytes)),
		grpc.WithDefaultCallOptions(grpc.ForceCodecV2(codec.Codec{})),
	)
}

// observing implements NodeOptions.OnConnect and OnTLS.
type observing struct {
	credentials.TransportCredentials
	connected func(net.Conn)
	secured   TLSObserver
}

func (o observing) ClientHandshake(
	ctx context.Context, authority string, raw net.Conn,
) (net.Conn, credentials.AuthInfo, error) {
	c, info, err := o.TransportCredentials.ClientHandshake(ctx, authority, raw)
	if err == nil && o.connected != nil {
		o.connected(raw)
	}
	if secure, ok := info.(credentials.TLSInfo); ok && err == nil && o.secured != nil {
		o.secured(raw, secure.State)
	}
	return c, info, err
}

func (o observing) Clone() credentials.TransportCredentials {
	return observing{o.TransportCredentials.Clone(), o.connected, o.secured}
}

// DialGateway returns a connection to a gateway (host:port) for short-lived admin calls. A nil config means plaintext.
func DialGateway(endpoint string, config *tls.Config, opts ...grpc.DialOption) (*grpc.ClientConn, error) {
	// With the DNS resolver gRPC races a host's addresses, so one that hangs does not block the call.
	return grpc.NewClient("dns:///"+url.PathEscape(endpoint), append([]grpc.DialOption{
		grpc.WithDisableServiceConfig(), withTLS(config),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(MaxMessageBytes)),
	}, opts...)...)
}

func withTLS(config *tls.Config) grpc.DialOption {
	return grpc.WithTransportCredentials(credentialsOf(config))
}

func credentialsOf(config *tls.Config) credentials.TransportCredentials {
	if config == nil {
		return insecure.NewCredentials()
	}
	return credentials.NewTLS(config)
}
