// Package grpcapi is the gateway's gRPC server. It passes every method of LockService and PlacementService to
// an api.Service, so a new RPC cannot bypass the middleware.
package grpcapi

import (
	"context"
	"crypto/tls"

	"github.com/mortise-lock/mortise/gateway/api"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/proto/rpc"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// NewServer returns a gRPC server backed by an api.Service. A nil config means plaintext. The given
// interceptors run first. gRPC services registered later, such as health checks, bypass the api.Service.
func NewServer(service api.Service, config *tls.Config, interceptors ...grpc.ServerOption) *grpc.Server {
	a := adapter{service}
	server := rpc.NewGatewayServer(config,
		append(interceptors, grpc.ChainUnaryInterceptor(a.unary), grpc.ChainStreamInterceptor(a.stream))...)
	// The stubs are registered only for request decoding and reflection. The adapter intercepts all calls to
	// them.
	lockv1.RegisterLockServiceServer(server, lockv1.UnimplementedLockServiceServer{})
	placementv1.RegisterPlacementServiceServer(server, placementv1.UnimplementedPlacementServiceServer{})
	return server
}

// adapter provides the gRPC interceptors that divert calls to an api.Service.
type adapter struct{ service api.Service }

func (a adapter) unary(ctx context.Context, req any, info *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
	method := api.Method(info.FullMethod)
	if method.ResponseType() == nil {
		return next(ctx, req)
	}
	resp, err := a.service.Call(ctx, api.GRPCCaller(ctx), method, req.(proto.Message))
	if err == nil && ctx.Err() != nil {
		resp.Discard()
		return nil, status.FromContextError(ctx.Err()).Err()
	}
	return resp.Message, err
}

func (a adapter) stream(srv any, stream grpc.ServerStream, info *grpc.StreamServerInfo, next grpc.StreamHandler) error {
	method := api.Method(info.FullMethod)
	if method.ResponseType() == nil {
		return next(srv, stream)
	}
	return a.service.Stream(api.GRPCCaller(stream.Context()), method, stream)
}
