package mortise

import (
	"crypto/tls"
	"time"

	"github.com/mortise-lock/mortise/proto/wire"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"
)

const (
	// connIdleTimeout closes a connection that has no calls, as after a failover.
	connIdleTimeout = 30 * time.Second
	// maxResponseBytes is the most that a gateway sends in one message.
	maxResponseBytes = 64 << 20

	// Flow-control windows are static because dynamic ones cost about one ping per small frame.
	streamWindow = 1 << 20
	connWindow   = 4 << 20
)

// dialOptions returns the options for long-lived connections to gateways. A nil config means plaintext.
func dialOptions(config *tls.Config) []grpc.DialOption {
	creds := insecure.NewCredentials()
	if config != nil {
		creds = credentials.NewTLS(config)
	}
	return []grpc.DialOption{
		grpc.WithTransportCredentials(creds),
		// The SDK replaces a failed connection when it needs one. Redials by gRPC would only add handshakes.
		grpc.WithConnectParams(grpc.ConnectParams{
			MinConnectTimeout: 20 * time.Second,
			Backoff:           backoff.Config{BaseDelay: 20 * time.Second, Multiplier: 1, MaxDelay: 20 * time.Second},
		}),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 30 * time.Second, Timeout: 10 * time.Second}),
		grpc.WithIdleTimeout(connIdleTimeout),
		grpc.WithDisableServiceConfig(),
		grpc.WithInitialWindowSize(streamWindow), grpc.WithInitialConnWindowSize(connWindow),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(maxResponseBytes)),
		grpc.WithDefaultCallOptions(grpc.ForceCodecV2(wire.NewCodec())),
		grpc.WithDisableRetry(), // the SDK has its own retry logic
	}
}
