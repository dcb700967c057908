// Package grpcapi is the gateway's gRPC server. It passes every method of LockService and PlacementService to
// an api.Service, so a new RPC cannot bypass the middleware.
package grpcapi

import (
	"context"
	"slices"

	"github.com/mortise-lock/mortise/gateway/api"
	"github.com/mortise-lock/mortise/internal/network/connlimit"
	"github.com/mortise-lock/mortise/internal/network/rpc"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// NewServer returns a gRPC server backed by an api.Service. It calls authenticate on the headers of a unary call, and
// reads the request only if that succeeds; the service gets a stream before any message is read. The interceptors among
// the options run first. gRPC services registered later, such as health checks, bypass the api.Service.
func NewServer(
	service api.Service, authenticate func(context.Context, api.Method) error, opts ...grpc.ServerOption,
) *grpc.Server {
	a := adapter{service}
	server := rpc.NewGatewayServer(
		append(opts, grpc.ChainUnaryInterceptor(a.unary), grpc.ChainStreamInterceptor(a.stream))...)
	// The stubs are registered only for request decoding and reflection. The adapter intercepts all calls to
	// them.
	server.RegisterService(withCheck(lockv1.LockService_ServiceDesc, authenticate),
		lockv1.UnimplementedLockServiceServer{})
	server.RegisterService(withCheck(placementv1.PlacementService_ServiceDesc, authenticate),
		placementv1.UnimplementedPlacementServiceServer{})
	return server
}

// withCheck returns a service whose unary handlers start with check. An interceptor would run only after the request
// has arrived, and a tap handle must not block.
func withCheck(desc grpc.ServiceDesc, check func(context.Context, api.Method) error) *grpc.ServiceDesc {
	desc.Methods = slices.Clone(desc.Methods)
	for i, m := range desc.Methods {
		method := api.Method("/" + desc.ServiceName + "/" + m.MethodName)
		desc.Methods[i].Handler = func(
			srv any, ctx context.Context, read func(any) error, interceptor grpc.UnaryServerInterceptor,
		) (any, error) {
			if err := check(ctx, method); err != nil {
				return nil, err
			}
			return m.Handler(srv, ctx, connlimit.MeterRequest(ctx, read), interceptor)
		}
	}
	return &desc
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
