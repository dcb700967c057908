package rpc

import (
	"crypto/tls"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// maxHeaderBytes bounds the metadata of a call. The default is 16 MiB.
const maxHeaderBytes = 64 << 10

// maxHeaders bounds the metadata values of a client's call. HPACK repeats a header in one byte, whereas each value
// takes at least 16 bytes for as long as gRPC keeps the call.
const maxHeaders = 128

func checkHeaderCount(md metadata.MD) error {
	n := 0
	for _, values := range md {
		n += len(values)
	}
	if n > maxHeaders {
		return status.Errorf(codes.ResourceExhausted, "a call must have at most %d headers", maxHeaders)
	}
	return nil
}

// NewNodeServer returns the server for a node's internal listener. A nil config means plaintext.
func NewNodeServer(config *tls.Config, opts ...grpc.ServerOption) *grpc.Server {
	return newServer(config, append([]grpc.ServerOption{
		grpc.MaxRecvMsgSize(16 << 20), grpc.MaxConcurrentStreams(10_000),
		grpc.StaticStreamWindowSize(nodeStreamWindow), grpc.StaticConnWindowSize(nodeConnWindow),
		grpc.WriteBufferSize(nodeWriteBuffer), grpc.ForceServerCodecV2(newFrameCodec()),
	}, opts...)...)
}

// NewGatewayServer returns the server for a gateway's client listener. A nil config means plaintext. Its Stop method
// waits for all handlers to return.
func NewGatewayServer(config *tls.Config, interceptors ...grpc.ServerOption) *grpc.Server {
	return newServer(config, slices.Concat([]grpc.ServerOption{
		grpc.MaxRecvMsgSize(1 << 20), grpc.MaxConcurrentStreams(100_000),
		grpc.StaticStreamWindowSize(gatewayStreamWindow), grpc.StaticConnWindowSize(gatewayConnWindow),
		grpc.WaitForHandlers(true), grpc.ForceServerCodecV2(boundedCodec{newFrameCodec()}),
	}, new(requestTimer).options(), interceptors)...)
}

func newServer(config *tls.Config, opts ...grpc.ServerOption) *grpc.Server {
	if config != nil {
		// TLS buffers whole records already. gRPC's own read buffer would add 32 KiB to every idle connection.
		opts = append(opts, grpc.Creds(credentials.NewTLS(config)), grpc.ReadBufferSize(0))
	}
	return grpc.NewServer(append(opts,
		grpc.ConnectionTimeout(10*time.Second), // by default a stalled handshake holds a descriptor for two minutes
		grpc.MaxHeaderListSize(maxHeaderBytes),
		// Pings detect a dead client host, whose waiting unary acquire would otherwise keep its session alive.
		grpc.KeepaliveParams(keepalive.ServerParameters{Time: 10 * time.Second, Timeout: 5 * time.Second}),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{
			MinTime: 5 * time.Second, PermitWithoutStream: true,
		}),
	)...)
}
