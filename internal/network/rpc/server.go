package rpc

import (
	"crypto/tls"
	"time"

	"github.com/mortise-lock/mortise/proto/codec"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/keepalive"
)

// maxHeaderBytes bounds the metadata of a call. The default is 16 MiB.
const maxHeaderBytes = 64 << 10

// gatewayWriteBuffer fits a frame of about a hundred replies. gRPC pools these buffers, but a writer yields before it
// flushes, so a burst of replies takes one for each connection.
const gatewayWriteBuffer = 4 << 10

// pingAfter is the silence after which a server pings. The SDKs renew at least every 10 s, so a connection that carries
// renewals has no pings.
const pingAfter = 11 * time.Second

// PingTimeout is how long a server waits for the response to a ping, or for the acknowledgement of its data.
const PingTimeout = 5 * time.Second

// NewNodeServer returns the server for a node's internal listener. A nil config means plaintext.
func NewNodeServer(config *tls.Config, opts ...grpc.ServerOption) *grpc.Server {
	return newServer(config, append([]grpc.ServerOption{
		grpc.MaxRecvMsgSize(16 << 20), grpc.MaxConcurrentStreams(10_000),
		grpc.InitialWindowSize(nodeStreamWindow), grpc.InitialConnWindowSize(nodeConnWindow),
		grpc.WriteBufferSize(nodeWriteBuffer), grpc.ForceServerCodecV2(codec.Codec{}),
	}, opts...)...)
}

// NewGatewayServer returns the server for a gateway's client listener. The options must include those of
// connlimit.ClientOptions, which add TLS and bound its memory. Its Stop method waits for all handlers to return.
func NewGatewayServer(opts ...grpc.ServerOption) *grpc.Server {
	return newServer(nil, append([]grpc.ServerOption{
		grpc.MaxRecvMsgSize(1 << 20), grpc.MaxConcurrentStreams(100_000),
		grpc.InitialWindowSize(gatewayStreamWindow), grpc.InitialConnWindowSize(gatewayConnWindow),
		grpc.WriteBufferSize(gatewayWriteBuffer),
		grpc.WaitForHandlers(true), grpc.ForceServerCodecV2(boundedCodec{}),
	}, opts...)...)
}

func newServer(config *tls.Config, opts ...grpc.ServerOption) *grpc.Server {
	if config != nil {
		// TLS buffers whole records already. gRPC's own read buffer would add 32 KiB to every idle connection.
		opts = append([]grpc.ServerOption{grpc.Creds(credentials.NewTLS(config)), grpc.ReadBufferSize(0)}, opts...)
	}
	return grpc.NewServer(append(opts,
		grpc.ConnectionTimeout(10*time.Second), // by default a stalled handshake holds a descriptor for two minutes
		grpc.MaxHeaderListSize(maxHeaderBytes),
		// Pings detect a dead client host, whose waiting unary acquire would otherwise keep its session alive.
		grpc.KeepaliveParams(keepalive.ServerParameters{Time: pingAfter, Timeout: PingTimeout}),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{
			MinTime: 5 * time.Second, PermitWithoutStream: true,
		}),
	)...)
}
