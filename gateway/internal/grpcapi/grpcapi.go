// Package grpcapi is the gateway's gRPC edge. It passes every method of LockService and PlacementService to an
// api.Service, so a new RPC cannot bypass the middleware.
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

// NewServer returns a server for service. A nil config means plaintext. The given interceptors run first. Services
// registered later, such as health checks, do not pass through service.
func NewServer(service api.Service, config *tls.Config, interceptors ...grpc.ServerOption) *grpc.Server {
	e := edge{service}
	server := rpc.NewGatewayServer(config,
		append(interceptors, grpc.ChainUnaryInterceptor(e.unary), grpc.ChainStreamInterceptor(e.stream))...)
	// Registration provides request decoding and reflection. The edge intercepts calls before they reach the stubs.
	lockv1.RegisterLockServiceServer(server, lockv1.UnimplementedLockServiceServer{})
	placementv1.RegisterPlacementServiceServer(server, placementv1.UnimplementedPlacementServiceServer{})
	return server
}

type edge struct{ service api.Service }

func (e edge) unary(ctx context.Context, req any, info *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
	method := api.Method(info.FullMethod)
	if method.ResponseType() == nil {
		return next(ctx, req)
	}
	resp, err := e.service.Call(ctx, api.GRPCCaller(ctx), method, req.(proto.Message))
	if err == nil && ctx.Err() != nil {
		resp.Discard()
		return nil, status.FromContextError(ctx.Err()).Err()
	}
	return resp.Message, err
}

func (e edge) stream(srv any, stream grpc.ServerStream, info *grpc.StreamServerInfo, next grpc.StreamHandler) error {
	method := api.Method(info.FullMethod)
	if method.ResponseType() == nil {
		return next(srv, stream)
	}
	return e.service.Stream(api.GRPCCaller(stream.Context()), method, stream)
}
