package mortise

import (
	"slices"
	"time"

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
	// bufferBytes fits a frame of about a hundred calls. gRPC's default is four times as much.
	bufferBytes = 8 << 10

	// Flow-control windows are static because dynamic ones cost about one ping per small frame.
	streamWindow = 1 << 20
	connWindow   = 4 << 20
)

var commonDialOptions = []grpc.DialOption{
	// The SDK replaces a failed connection when it needs one. Redials by gRPC would only add handshakes.
	grpc.WithConnectParams(grpc.ConnectParams{
		MinConnectTimeout: 20 * time.Second,
		Backoff:           backoff.Config{BaseDelay: 20 * time.Second, Multiplier: 1, MaxDelay: 20 * time.Second},
	}),
	// gRPC pings only after this much silence, so a connection that carries renewals has no pings.
	grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 30 * time.Second, Timeout: 10 * time.Second}),
	grpc.WithIdleTimeout(connIdleTimeout),
	grpc.WithDisableServiceConfig(),
	grpc.WithInitialWindowSize(streamWindow), grpc.WithInitialConnWindowSize(connWindow),
	grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(maxResponseBytes)),
	grpc.WithDisableRetry(), // the SDK has its own retry logic
	grpc.WithWriteBufferSize(bufferBytes),
}

// dialOptions returns the options for long-lived connections to gateways.
func dialOptions(cfg *Config) []grpc.DialOption {
	creds, readBuffer := insecure.NewCredentials(), bufferBytes
	if cfg.TLS != nil {
		creds, readBuffer = credentials.NewTLS(cfg.TLS), 0 // TLS has a buffer
	}
	opts := append(slices.Clip(commonDialOptions), grpc.WithTransportCredentials(creds),
		grpc.WithReadBufferSize(readBuffer))
	if cfg.Credentials != nil {
		token := clientCredentials{cfg.Credentials, cfg.AllowPlaintextToken, cfg.Logger}
		opts = append(opts, grpc.WithPerRPCCredentials(token))
	}
	return append(opts, cfg.DialOptions...)
}
